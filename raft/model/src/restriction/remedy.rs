//! Advice for a user whose request was refused by a restriction, one of the `restricted.*` keys of a project. The
//! advice says who can allow the request, and with which key.
//!
//! The API appends these texts to a refusal. Apply does not use them, because all members must compute the same
//! refusal, even if they run releases in which the texts differ.

use crate::keys::{self, project};

/// Returns the advice on how to lift the restriction with this key.
pub fn remedy(key: &str) -> String {
    if key == project::RESTRICTED_DEVICES_NIC_FILTERING.name() {
        return format!("an administrator can set {key}=optional on the project");
    }
    // The default value of a key shows which values the key accepts.
    match keys::find(project::TABLE, key).map(|entry| entry.default) {
        Some("allow" | "block" | "unprivileged") => format!("an administrator can set {key}=allow on the project"),
        Some("managed") => format!(
            "an administrator can set {key} on the project: to managed for the cluster's resources, or to allow for \
             those of a host too"
        ),
        Some(_) | None => format!("an administrator can change {key} on the project"),
    }
}

/// Returns the [`remedy`] for a command that apply has refused, if the `field` that the refusal names is a
/// `restricted.*` key.
pub fn remedy_for_field(field: &str) -> Option<String> {
    let is_restriction = field.split_once('.').is_some_and(|(head, _)| head == project::RESTRICTED.name());
    // A refusal that names `restricted.networks.reachable` means that the value of this key is invalid. It does not
    // come from a restriction that could be lifted.
    (is_restriction && field != project::RESTRICTED_NETWORKS_REACHABLE.name()).then(|| remedy(field))
}
