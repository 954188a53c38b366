//! Refuses settings that would not take effect as written. They may come from the instance and from its profiles. Each
//! such setting is a `Fault`: the path of the field and the error message.
//!
//! Only settings that a user has just written are refused. Copies, imports and restores keep their settings, and an
//! existing fault blocks no other change. Failover is the exception: a moved or copied instance never keeps failover
//! enabled if it would have no data to start from.

use basalt_model::device::{self, Device};
use basalt_model::instance::{Config, Instance, Kind, Spec};
use basalt_model::keys::disk::PROPAGATION;
use basalt_model::keys::instance::{
    REPLICATION_FAILOVER, REPLICATION_TARGETS, SECURITY_IDMAP_BASE, SECURITY_IDMAP_ISOLATED, SECURITY_IDMAP_SIZE,
};
use basalt_model::keys::nic::{SECURITY_IPV4_FILTERING, SECURITY_IPV6_FILTERING, SECURITY_MAC_FILTERING};
use basalt_model::keys::project::RESTRICTED_DEVICES_NIC_FILTERING;
use basalt_model::microvm::Fault;
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, ProjectName, restriction};
use basalt_types::Map;

use super::vm::refuse_new_fault;
use crate::error::Error;

/// Checks an instance, ignoring faults that `current_spec` already has.
pub fn check(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_spec: Option<&Spec>,
) -> Result<(), Error> {
    let new_faults = faults(state, project, spec);
    if new_faults.is_empty() {
        return Ok(());
    }
    refuse_new_fault(
        &current_spec.map(|current_spec| faults(state, project, current_spec)).unwrap_or_default(),
        new_faults,
    )
}

/// Checks the instances that use `current_profile`, which is about to become `new_profile`.
pub fn check_profile_users(
    state: &ClusterState,
    current_profile: &Profile,
    new_profile: &Profile,
) -> Result<(), Error> {
    let mut new_state = state.clone();
    new_state.profiles.insert((current_profile.project.clone(), current_profile.name.clone()), new_profile.clone());
    for instance in state.instances_using_profile(&current_profile.project, &current_profile.name) {
        let new_faults = faults(&new_state, &instance.project, &instance.spec);
        if !new_faults.is_empty() {
            refuse_new_fault(&faults(state, &instance.project, &instance.spec), new_faults)?;
        }
    }
    Ok(())
}

/// Checks that an instance with failover has standby copies or a shared pool to start from, unless `previous_instance`
/// already lacked both.
pub fn check_failover(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    previous_instance: Option<&Instance>,
) -> Result<(), Error> {
    if previous_instance.is_some_and(|previous_instance| {
        failover_fault(state, &previous_instance.project, &previous_instance.spec).is_some()
    }) {
        return Ok(());
    }
    failover_fault(state, project, spec).map_or(Ok(()), |(field, why)| Err(Error::invalid(field, why)))
}

/// Turns failover off in the spec of a copied instance that has neither standby copies nor a shared pool, and so no
/// data to start from. Returns a description of the dropped setting.
pub fn drop_unusable_failover(state: &ClusterState, project: &ProjectName, spec: &mut Spec) -> Option<String> {
    failover_fault(state, project, spec)?;
    spec.config.remove(REPLICATION_FAILOVER.name());
    // A profile may enable failover too, and must then be overridden.
    if REPLICATION_FAILOVER.of(&state.expanded_config(project, spec)) {
        spec.config.insert(REPLICATION_FAILOVER.to_string(), "false".into());
    }
    Some(format!("{REPLICATION_FAILOVER}, which needs {REPLICATION_TARGETS} or a shared pool"))
}

fn failover_fault(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Option<Fault> {
    let config = state.expanded_config(project, spec);
    let is_shared = || state.root_pool(project, spec).is_some_and(|pool| state.is_shared_pool(&pool));
    // `REPLICATION_TARGETS` is the number of standby copies.
    if !REPLICATION_FAILOVER.of(&config) || REPLICATION_TARGETS.of(&config) > 0 || is_shared() {
        return None;
    }
    let why = format!(
        "needs a copy on another member, except in a shared pool: set {REPLICATION_TARGETS} too, or turn both off together"
    );
    Some((format!("config.{REPLICATION_FAILOVER}"), why))
}

fn faults(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Vec<Fault> {
    let config = state.expanded_config(project, spec);
    let mut faults = Vec::from_iter(failover_fault(state, project, spec));
    if spec.kind == Kind::Container {
        // The keys of the container that its project forbids.
        let forbidden_settings = state.forbidden_container_keys(project, &config);
        faults.extend(forbidden_settings.into_iter().map(|(key, why)| (format!("config.{key}"), why)));
        faults.extend(unused_id_range(&spec.config, &config));
    }
    for (name, expanded_device) in state.expanded_devices(project, spec) {
        let filter_fault =
            spec.devices.get(&name).and_then(|local_device| imposed_filter(local_device, &expanded_device));
        let fault = filter_fault.or_else(|| unsafe_propagation(&expanded_device));
        faults.extend(fault.map(|(key, why)| (format!("devices.{name}.{key}"), why)));
    }
    faults
}

/// Finds a key that chooses the user and group IDs of a container without `security.idmap.isolated`. The key has no
/// effect, because such containers all share one range of IDs.
fn unused_id_range(local_config: &Config, expanded_config: &Config) -> Option<Fault> {
    if SECURITY_IDMAP_ISOLATED.of(expanded_config) {
        return None;
    }
    let key = [SECURITY_IDMAP_BASE.name(), SECURITY_IDMAP_SIZE.name()]
        .into_iter()
        .find(|key| local_config.contains_key(*key))?;
    Some((format!("config.{key}"), format!("has no effect with {SECURITY_IDMAP_ISOLATED}=false: unset one of them")))
}

/// Finds a traffic filter that a device turns off but its project enforces. `local_device` is the device as the user
/// wrote it, and `expanded_device` includes the filters that the project enforces. Returns the key and the error
/// message.
fn imposed_filter(local_device: &Map, expanded_device: &Map) -> Option<(&'static str, String)> {
    let effectively_disabled_filters = filters_turned_off(expanded_device);
    let key = filters_turned_off(local_device).into_iter().find(|key| !effectively_disabled_filters.contains(key))?;
    let remedy = restriction::remedy(RESTRICTED_DEVICES_NIC_FILTERING.name());
    Some((key, format!("the project requires this filter: unset the key, or {remedy}")))
}

fn filters_turned_off(properties: &Map) -> Vec<&'static str> {
    let filters = [
        (SECURITY_MAC_FILTERING.name(), SECURITY_MAC_FILTERING.of(properties) == Some(true)),
        (SECURITY_IPV4_FILTERING.name(), SECURITY_IPV4_FILTERING.of(properties)),
        (SECURITY_IPV6_FILTERING.name(), SECURITY_IPV6_FILTERING.of(properties)),
    ];
    filters.into_iter().filter(|(key, is_on)| properties.contains_key(*key) && !is_on).map(|(key, _)| key).collect()
}

/// Finds mount propagation on a disk with restrictive mount options: later mounts of the host would appear without
/// those restrictions. Returns the key and the error message.
fn unsafe_propagation(properties: &Map) -> Option<(&'static str, String)> {
    if !matches!(PROPAGATION.text(properties)?, "slave" | "rslave" | "shared" | "rshared") {
        return None;
    }
    let Ok(Device::Mount(mount)) = device::parse(properties) else { return None };
    let is_restricted = mount.readonly || mount.options.flags.iter().any(|flag| flag.restricts());
    let why = "later mounts of the host would lack readonly and raw.mount.options: unset it, and add them as disks";
    is_restricted.then(|| (PROPAGATION.name(), why.to_owned()))
}
