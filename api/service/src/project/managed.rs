//! The configuration that a project manager may give a project. It operates all restricted projects, so whatever lets
//! one of them reach the host or the default project would make it an administrator.

use basalt_model::keys::{self, project};
use basalt_types::Map;

use crate::error::Error;

/// Restrictions whose values all keep the project confined. Any other, including a future one, can only be tightened.
const SAFE_RESTRICTIONS: [&str; 12] = [
    project::RESTRICTED_BACKUPS.name(),
    project::RESTRICTED_BACKUPS_TARGETS.name(),
    project::RESTRICTED_CLUSTER_GROUPS.name(),
    project::RESTRICTED_CLUSTER_TARGET.name(),
    project::RESTRICTED_CONTAINERS_NESTING.name(),
    project::RESTRICTED_DEVICES_DISK_LIMIT.name(),
    project::RESTRICTED_DEVICES_NIC_LIMIT.name(),
    project::RESTRICTED_NETWORKS_SUBNETS.name(),
    project::RESTRICTED_NETWORKS_UPLINKS.name(),
    project::RESTRICTED_NETWORKS_ZONES.name(),
    project::RESTRICTED_REPLICATION.name(),
    project::RESTRICTED_SNAPSHOTS.name(),
];

/// Values of the other restrictions that grant no additional access.
const RESTRICTIVE_VALUES: [&str; 5] = ["block", "mac", "managed", "required", "unprivileged"];

/// Checks a change from the `current` configuration, which is empty for a new project.
pub(super) fn check(requested: &Map, current: &Map) -> Result<(), Error> {
    let restricted = project::RESTRICTED;
    if !restricted.of(requested) {
        return Err(Error::Forbidden(format!(
            "a project manager can only have restricted projects: set {restricted}=true"
        )));
    }
    let sharing_keys = [project::FEATURES_IMAGES, project::FEATURES_PROFILES, project::FEATURES_STORAGE_VOLUMES];
    if let Some(key) = sharing_keys.iter().find(|key| (current.is_empty() || key.of(current)) && !key.of(requested)) {
        return Err(Error::Forbidden(format!("{key}=false opens the default project: ask an administrator to set it")));
    }
    let is_restriction = |key: &str| key.split_once('.').is_some_and(|(head, _)| head == restricted.name());
    let is_loosened = |key: &&String| {
        let default = keys::find(project::TABLE, key).map_or("", |entry| entry.default);
        let value = requested.get(*key).map_or(default, String::as_str);
        requested.get(*key) != current.get(*key) && !RESTRICTIVE_VALUES.contains(&value)
    };
    // If any interface is allowed, the list of networks is the only limit on those of the host.
    let networks = (project::RESTRICTED_DEVICES_NIC.of(requested) != "allow")
        .then_some(project::RESTRICTED_NETWORKS_ACCESS.name());
    let is_safe = |key: &str| SAFE_RESTRICTIONS.contains(&key) || networks == Some(key);
    let guarded = requested.keys().chain(current.keys()).filter(|key| is_restriction(key) && !is_safe(key));
    match guarded.into_iter().find(is_loosened) {
        Some(key) => {
            Err(Error::Forbidden(format!("{key} can open the host to the project: ask an administrator to change it")))
        }
        None => Ok(()),
    }
}
