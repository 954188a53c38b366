//! Advice for a user whose request a restriction refuses: who can allow the request, and with which key.
//!
//! Apply does not use these texts, because all members must compute the same refusal. The API adds them.

use crate::keys::{self, project};

/// Returns the advice on how to lift the restriction with this key.
pub fn remedy(key: &str) -> String {
    if key == project::RESTRICTED_DEVICES_NIC_FILTERING.name() {
        return format!("an administrator can set {key}=optional on the project");
    }
    match keys::find(project::TABLE, key).map(|entry| entry.default) {
        Some("allow" | "block" | "unprivileged") => format!("an administrator can set {key}=allow on the project"),
        Some("managed") => format!(
            "an administrator can set {key} on the project: to managed for the cluster's resources, or to allow for \
             those of a host too"
        ),
        Some(_) | None => format!("an administrator can change {key} on the project"),
    }
}

/// Returns the [`remedy`] for a refusal of apply, if its field is a restriction.
pub fn remedy_for_field(field: &str) -> Option<String> {
    let is_restriction = field.split_once('.').is_some_and(|(head, _)| head == project::RESTRICTED.name());
    // For that key, apply only validates the value, so a refusal is not a restriction that could be lifted.
    (is_restriction && field != project::RESTRICTED_NETWORKS_REACHABLE.name()).then(|| remedy(field))
}
