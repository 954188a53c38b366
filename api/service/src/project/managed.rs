//! Checks the configuration that a project manager may give a project. A project manager is a user who may create and
//! control all restricted projects, but is not an administrator. Any setting that lets such a project reach the host or
//! the default project would give the manager the power of an administrator.

use basalt_model::keys::{self, project};
use basalt_types::Map;

use crate::error::Error;

/// Restrictions (`restricted.*` keys) that keep the project confined, whatever their value. Every other restriction,
/// including any that is added in the future, may only be tightened by a project manager.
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

/// Checks a change from `current_config`, which is empty for a new project, to `requested_config`.
pub(super) fn check_manager_config(requested_config: &Map, current_config: &Map) -> Result<(), Error> {
    let restricted_key = project::RESTRICTED;
    if !restricted_key.of(requested_config) {
        return Err(Error::Forbidden(format!(
            "a project manager can only have restricted projects: set {restricted_key}=true"
        )));
    }
    // Without these features, the project shares the images, profiles or volumes of the default project.
    let own_object_keys = [project::FEATURES_IMAGES, project::FEATURES_PROFILES, project::FEATURES_STORAGE_VOLUMES];
    if let Some(key) = own_object_keys
        .iter()
        .find(|key| (current_config.is_empty() || key.of(current_config)) && !key.of(requested_config))
    {
        return Err(Error::Forbidden(format!("{key}=false opens the default project: ask an administrator to set it")));
    }
    let is_restriction = |key: &str| key.split_once('.').is_some_and(|(prefix, _)| prefix == restricted_key.name());
    let is_loosened = |key: &&String| {
        let default = keys::find(project::TABLE, key).map_or("", |entry| entry.default);
        let value = requested_config.get(*key).map_or(default, String::as_str);
        requested_config.get(*key) != current_config.get(*key) && !RESTRICTIVE_VALUES.contains(&value)
    };
    // With `restricted.devices.nic=allow`, only the list in `restricted.networks.access` keeps the project away from
    // the host's network interfaces, so the manager must not change that list.
    let safe_networks_key = (project::RESTRICTED_DEVICES_NIC.of(requested_config) != "allow")
        .then_some(project::RESTRICTED_NETWORKS_ACCESS.name());
    let is_safe = |key: &str| SAFE_RESTRICTIONS.contains(&key) || safe_networks_key == Some(key);
    let guarded_keys =
        requested_config.keys().chain(current_config.keys()).filter(|key| is_restriction(key) && !is_safe(key));
    match guarded_keys.into_iter().find(is_loosened) {
        Some(key) => {
            Err(Error::Forbidden(format!("{key} can open the host to the project: ask an administrator to change it")))
        }
        None => Ok(()),
    }
}
