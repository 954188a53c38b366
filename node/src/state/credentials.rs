//! Disables the credentials in a state that is restored from a backup. Any of them may have been revoked since the
//! backup, so none works until an administrator enables it again.

use std::collections::BTreeSet;

use basalt_model::access::{Credential, Identity, IdentityId, Method};
use basalt_model::{ClusterState, Generation, Timestamp};

/// Disables all identities. Returns those that were enabled, each with its name.
pub(super) fn disable_all_identities(state: &mut ClusterState, now: Timestamp) -> Vec<(IdentityId, String)> {
    // A trusted certificate may have no identity record. Give it one, because only that record can mark it as disabled.
    for certificate in state.certificates.values() {
        let id = IdentityId::new(Method::Tls, &certificate.fingerprint);
        let record = state.access.identities.get(&id).cloned().unwrap_or_else(|| Identity {
            id: id.clone(),
            name: String::new(),
            groups: BTreeSet::new(),
            disabled: false,
            created_at: now,
            generation: Generation(1),
            credential: Credential::Tls,
        });
        state.access.identities.insert(id, Identity { name: certificate.name.clone(), ..record });
    }
    let enabled_identities = state.access.identities.values().filter(|identity| !identity.disabled);
    let enabled_identities: Vec<_> =
        enabled_identities.map(|identity| (identity.id.clone(), identity.name.clone())).collect();
    for (id, _) in &enabled_identities {
        if let Some(identity) = state.access.identities.get_mut(id) {
            identity.disabled = true;
        }
    }
    enabled_identities
}

/// Returns the lines that tell the operator how to enable these identities, each given with its name. Empty if there
/// are none.
pub(super) fn enabling_advice(disabled_identities: &[(IdentityId, String)]) -> String {
    if disabled_identities.is_empty() {
        return String::new();
    }
    let commands =
        disabled_identities.iter().map(|(id, name)| format!("\n  basalt auth identity enable {id}  # {name:?}"));
    format!(
        "\nAll certificates, users and API tokens are disabled, as they may have been revoked since. On this host, \
         enable those that should still have the rights that they had then:{}",
        commands.collect::<String>()
    )
}
