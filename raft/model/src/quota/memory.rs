//! Charges the saved memory of virtual machines to the disk quota of their project.
//!
//! The size is recorded when the save is requested, and the agent writes no more than that. A later change of the
//! configuration therefore does not lower the amount that is charged to the quota.

use crate::ClusterState;
use crate::instance::{Config, DEFAULT_VM_MEMORY, Instance, Kind, Memory, Spec};
use crate::keys::disk::SIZE_STATE;
use crate::keys::instance::{LIMITS_MEMORY, VOLATILE_LAST_STATE_MEMORY_SIZE as RECORDED_SIZE};
use crate::level::LEVEL_10;
use crate::limit;

/// Room for the state of devices, which is saved with the memory.
const DEVICE_STATE_SIZE: u64 = 32 << 20;

/// Returns the root disk's `size.state`, which limits the size of saved memory. Without that key, returns the
/// uncompressed size of the memory and the device state.
fn declared_size(state: &ClusterState, instance: &Instance, spec: &Spec) -> u64 {
    let memory = match LIMITS_MEMORY.read(state.config_value(&instance.project, spec, LIMITS_MEMORY.name())) {
        Some(limit::Memory::Bytes(bytes)) => bytes,
        Some(limit::Memory::Percent(_)) | None => DEFAULT_VM_MEMORY,
    };
    configured_state_size(state, instance, spec).unwrap_or(memory.saturating_add(DEVICE_STATE_SIZE))
}

fn configured_state_size(state: &ClusterState, instance: &Instance, spec: &Spec) -> Option<u64> {
    SIZE_STATE.of(&state.root_device(&instance.project, spec)?.1)
}

fn has_quota(state: &ClusterState, instance: &Instance) -> bool {
    let pool = state.root_pool(&instance.project, &instance.spec);
    let project_and_pool = state.projects.get(&instance.project).zip(pool);
    state.feature_level >= LEVEL_10
        && project_and_pool.is_some_and(|(project, pool)| super::has_disk_quota(project, &pool))
}

/// Records the size of the memory that is about to be saved, in the `config` of the instance or of its new snapshot.
pub(crate) fn record_size(state: &ClusterState, instance: &Instance, config: &mut Config) {
    if has_quota(state, instance) {
        // A repeated request must not lower the recorded size of memory that is already saved, or is being saved.
        let recorded_size = RECORDED_SIZE.of(config).unwrap_or(0);
        config.insert(
            RECORDED_SIZE.to_string(),
            declared_size(state, instance, &instance.spec).max(recorded_size).to_string(),
        );
    } else if state.feature_level >= LEVEL_10 {
        config.remove(RECORDED_SIZE.name());
    }
}

/// Returns the instance's configuration with the size of saved memory corrected, or `None` if it needs no change. The
/// size is missing if the host saved the memory without a request, and obsolete if the memory is gone.
pub(crate) fn config_with_corrected_size(state: &ClusterState, instance: &Instance) -> Option<Config> {
    let config = &instance.spec.config;
    let has_memory = instance.spec.saved_memory_id().is_some();
    let is_missing = has_memory && RECORDED_SIZE.of(config).is_none();
    // Until the latest request is settled, the save of an earlier one may still be running.
    let is_obsolete = !has_memory && instance.is_settled() && instance.desired_run.memory_action != Memory::Save;
    let needs_change =
        state.feature_level >= LEVEL_10 && (is_missing || is_obsolete && config.contains_key(RECORDED_SIZE.name()));
    let mut config = needs_change.then(|| config.clone())?;
    config.remove(RECORDED_SIZE.name());
    if has_memory {
        record_size(state, instance, &mut config);
    }
    Some(config)
}

/// Returns the maximum number of bytes of memory that may be saved. `request_spec` is the spec of the instance or of
/// its new snapshot; it is `None` if the host saves the memory without a request.
pub fn max_saved_bytes(state: &ClusterState, instance: &Instance, request_spec: Option<&Spec>) -> Option<u64> {
    request_spec
        .and_then(|spec| RECORDED_SIZE.of(&spec.config))
        .or_else(|| configured_state_size(state, instance, &instance.spec))
}

/// Returns the bytes of saved memory that an instance and its snapshots hold, or are about to.
pub(super) fn saved_bytes(state: &ClusterState, instance: &Instance) -> u64 {
    if state.feature_level < LEVEL_10 || instance.spec.kind != Kind::VirtualMachine {
        return 0;
    }
    let memory_size =
        |spec: &Spec| RECORDED_SIZE.of(&spec.config).unwrap_or_else(|| declared_size(state, instance, spec));
    // The id and the size of the saved memory of each snapshot.
    let snapshot_memories = || {
        let snapshots =
            state.snapshots_of_instance(instance.id).filter(|snapshot| snapshot.is_ready_or_being_created());
        snapshots.filter_map(|snapshot| Some((snapshot.spec.saved_memory_id()?, memory_size(&snapshot.spec))))
    };
    let instance_bytes = match instance.spec.saved_memory_id() {
        _ if instance.desired_run.memory_action == Memory::Save => memory_size(&instance.spec),
        // An instance that was restored from a snapshot shares that snapshot's saved memory. Such memory counts once,
        // so that it never causes the restore to exceed the quota.
        Some(memory_id) => {
            let shared_bytes = snapshot_memories().filter(|(id, _)| *id == memory_id).map(|(_, size)| size).max();
            memory_size(&instance.spec).saturating_sub(shared_bytes.unwrap_or(0))
        }
        None => RECORDED_SIZE.of(&instance.spec.config).unwrap_or(0),
    };
    snapshot_memories().map(|(_, size)| size).fold(instance_bytes, u64::saturating_add)
}
