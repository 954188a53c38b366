//! Converts records of the state to wire objects.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::backup::{Backup, Subject};
use basalt_model::instance::{Instance, Kind, Phase};
use basalt_model::member::Health;
use basalt_model::reason::Cause;
use basalt_model::snapshot::Snapshot;
use basalt_model::{InstanceId, NodeId, StateView, Timestamp, VolumeId, keys};
use basalt_port::{LiveInterface, LiveState, clock};
use basalt_types::migration::{Guest, Plan};
use basalt_types::operation::Status;
use basalt_types::state::{Address, Counters, Cpu, Disk, Interface, Memory, State};
use basalt_types::{Map, instance as wire};

/// Live states of guests.
pub type LiveStates = BTreeMap<InstanceId, LiveState>;

/// Returns an instance's URL as shown in lists.
pub fn instance_url(instance: &Instance) -> String {
    format!("/1.0/instances/{}{}", instance.name, instance.project.query_suffix())
}

/// Returns the status of a guest as clients know it. Clients treat only Stopped and Error as inactive, and some know
/// only Running, Stopped and Frozen. Error is therefore reserved for guests that are broken or unreachable.
pub fn status(view: &StateView, instance: &Instance) -> Status {
    let owner = instance.placement.owner().and_then(|(node, _)| view.members.get(&node));
    if owner.is_some_and(|m| matches!(m.health, Health::Offline { .. })) {
        return Status::Error;
    }
    let Some(report) = instance.current_report() else { return Status::Stopped };
    match report.phase {
        Phase::Running if report.has_cause(Cause::Unresponsive) => Status::Error,
        Phase::Running => Status::Running,
        Phase::Frozen => Status::Frozen,
        Phase::Stopped => Status::Stopped,
        // The root file system exists, so the instance is intact: what has failed is a later request, such as a start.
        Phase::Failed if report.is_root_created => Status::Stopped,
        Phase::Failed => Status::Error,
    }
}

/// Returns the name of an instance's owner, or `none` in a single-member cluster.
pub fn location(view: &StateView, instance: &Instance) -> String {
    member_name(view, instance.placement.owner().map(|(node, _)| node))
}

/// Returns the name of a member as the `location` of an object, or `none` in a single-member cluster.
pub fn member_name(view: &StateView, owner: Option<NodeId>) -> String {
    if view.members.len() < 2 {
        return "none".into();
    }
    owner.and_then(|node| view.members.get(&node)).map(|member| member.name.to_string()).unwrap_or_default()
}

/// Formats the time of the last start. For an instance that was never started, LXD and Incus give the start of 1970,
/// because not all programs can represent Go's zero time (the year 1).
fn format_last_used(last_used_at: Timestamp) -> String {
    if last_used_at == Timestamp::NEVER { "1970-01-01T00:00:00Z".to_owned() } else { clock::to_rfc3339(last_used_at) }
}

/// Keys that are hidden from clients because LXD or Incus servers refuse them. The clients `lxc` and `incus` send all
/// visible keys when they move an instance to such a server, or refresh a copy there.
const HIDDEN_KEYS: [&str; 11] = [
    keys::instance::VOLATILE_CLOUD_INIT_SEED.name(),
    keys::instance::VOLATILE_IDMAP_SIZE.name(),
    keys::instance::VOLATILE_LAST_STATE_MEMORY.name(),
    keys::instance::VOLATILE_LAST_STATE_MEMORY_SIZE.name(),
    keys::instance::VOLATILE_LAST_STATE_READY.name(),
    keys::instance::VOLATILE_REFRESH_SOURCE.name(),
    keys::instance::VOLATILE_UUID_GENERATION.name(),
    keys::instance::VOLATILE_VM_CPU.name(),
    keys::instance::VOLATILE_VM_DEFINITION.name(),
    keys::instance::VOLATILE_VM_MIGRATES_PAUSED.name(),
    keys::instance::VOLATILE_VOLUME_NOTES.name(),
];

/// Converts an instance.
pub fn instance(view: &StateView, instance: &Instance) -> wire::Instance {
    let spec = &instance.spec;
    let status = status(view, instance);
    let power_state = if matches!(status, Status::Running | Status::Frozen) { "RUNNING" } else { "STOPPED" };
    let to_visible_config = |mut config: Map| {
        config.retain(|key, _| !HIDDEN_KEYS.contains(&key.as_str()));
        config.entry(keys::instance::VOLATILE_LAST_STATE_POWER.to_string()).or_insert_with(|| power_state.into());
        config
    };
    wire::Instance {
        name: instance.name.to_string(),
        description: spec.description.clone(),
        status: status.as_str().into(),
        status_code: status.code(),
        created_at: clock::to_rfc3339(instance.created_at),
        last_used_at: format_last_used(instance.last_used_at),
        location: location(view, instance),
        kind: spec.kind.as_str().into(),
        project: instance.project.to_string(),
        architecture: spec.architecture.clone(),
        config: to_visible_config(spec.config.clone()),
        devices: spec.devices.clone(),
        ephemeral: spec.ephemeral,
        profiles: spec.profiles.iter().map(ToString::to_string).collect(),
        stateful: spec.saved_memory_id().is_some(),
        expanded_config: to_visible_config(view.expanded_config(&instance.project, spec)),
        expanded_devices: view.expanded_devices(&instance.project, spec),
    }
}

/// Returns the plan of a move with only the fields that do not depend on the destination: name, project, source member
/// and disk use.
pub(crate) fn base_move_plan(view: &StateView, instance: &Instance, live_states: &LiveStates) -> Plan {
    Plan {
        instance: instance.name.to_string(),
        project: instance.project.to_string(),
        from: location(view, instance),
        size: live_states.get(&instance.id).map(|state| state.disk_used).filter(|bytes| *bytes > 0),
        ..Plan::default()
    }
}

/// Adds to a plan what happens to the guest of an instance that is moved while it runs.
pub(crate) fn with_running_guest(plan: Plan, instance: &Instance, live_states: &LiveStates) -> Plan {
    let guest = match instance.spec.kind {
        Kind::Container => Guest::Restarts,
        Kind::VirtualMachine => Guest::Runs,
    };
    let downtime_ms = live_states.get(&instance.id).and_then(|state| state.downtime.expected_ms());
    Plan { guest, downtime_ms, ..plan }
}

/// Converts an instance with its state and snapshots. `standby_age` is the age of its newest standby copy, in seconds.
pub fn full_instance(
    view: &StateView,
    instance: &Instance,
    live_state: Option<&LiveState>,
    standby_age: Option<u64>,
) -> wire::Full {
    let backed_up_instance = has_scheduled_backups(view, instance).then_some(instance);
    wire::Full {
        instance: self::instance(view, instance),
        backups: backups(view, instance.id),
        placement: None,
        protection: None,
        not_backed_up: backed_up_instance
            // `true` says that the backups include the storage volumes.
            .map(|instance| crate::saved_disks::describe_omitted_disks(view, instance, true))
            .unwrap_or_default(),
        backup_warning: backed_up_instance.and_then(|instance| crate::saved_disks::long_pause_warning(view, instance)),
        state: State {
            standby_age,
            standby_warnings: view.standby_warnings(instance),
            ..state(status(view, instance), live_state)
        },
        snapshots: snapshots(view, instance),
    }
}

fn has_scheduled_backups(view: &StateView, instance: &Instance) -> bool {
    let key = keys::instance::BACKUPS_TARGET.name();
    let has_backup_target = view.config_value(&instance.project, &instance.spec, key).is_some();
    let has_backups_in = |target: &basalt_model::BackupTargetName| {
        view.backup_series.contains_key(&(VolumeId::from(instance.id), target.clone()))
    };
    instance.has_root_volume() && (has_backup_target || view.backup_targets.keys().any(has_backups_in))
}

/// Converts the backups of a volume that can be downloaded, oldest first. The root volume of an instance has the
/// instance's id.
pub fn backups(view: &StateView, id: impl Into<VolumeId>) -> Vec<basalt_types::backup::Backup> {
    view.backups_of(id)
        .filter(|record| record.is_ready() && !view.is_being_sent_to_backup_target(record))
        .map(backup)
        .collect()
}

/// Converts a backup.
pub(crate) fn backup(backup: &Backup) -> basalt_types::backup::Backup {
    let without_snapshots = Some(backup.options.omits_snapshots);
    let (instance_only, volume_only) = match backup.subject {
        Subject::Instance(_) => (without_snapshots, None),
        Subject::Volume { .. } => (None, without_snapshots),
    };
    basalt_types::backup::Backup {
        name: backup.name.to_string(),
        created_at: clock::to_rfc3339(backup.created_at),
        expires_at: clock::to_rfc3339(backup.expires_at),
        instance_only,
        container_only: instance_only,
        volume_only,
        optimized_storage: backup.options.uses_native_stream,
    }
}

/// Converts the finished snapshots of an instance, oldest first.
pub fn snapshots(view: &StateView, instance: &Instance) -> Vec<wire::Snapshot> {
    let mut ready_snapshots: Vec<&Snapshot> =
        view.snapshots_of_instance(instance.id).filter(|s| s.is_ready()).collect();
    ready_snapshots.sort_by_key(|s| (s.created_at, s.id));
    ready_snapshots.into_iter().map(|s| snapshot(view, instance, s)).collect()
}

/// Converts a snapshot.
pub(crate) fn snapshot(view: &StateView, instance: &Instance, snapshot: &Snapshot) -> wire::Snapshot {
    let spec = &snapshot.spec;
    wire::Snapshot {
        name: snapshot.name.to_string(),
        created_at: clock::to_rfc3339(snapshot.created_at),
        expires_at: clock::to_rfc3339(snapshot.expires_at),
        last_used_at: format_last_used(Timestamp::NEVER),
        stateful: spec.saved_memory_id().is_some(),
        size: saturating_i64(snapshot.size),
        architecture: spec.architecture.clone(),
        config: spec.config.clone(),
        devices: spec.devices.clone(),
        ephemeral: spec.ephemeral,
        expanded_config: view.expanded_config(&instance.project, spec),
        expanded_devices: view.expanded_devices(&instance.project, spec),
        profiles: spec.profiles.iter().map(ToString::to_string).collect(),
    }
}

/// Removes the costly parts of the state that were not requested; `None` requests all.
pub fn retain_requested_fields(mut full_instance: wire::Full, fields: Option<&[&str]>) -> wire::Full {
    let Some(fields) = fields else { return full_instance };
    if !fields.contains(&"state.disk") {
        full_instance.state.disk.clear();
    }
    if !fields.contains(&"state.network") {
        full_instance.state.network.clear();
    }
    full_instance
}

fn saturating_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Converts the live state. If the guest is not running or its owner is offline, the result contains only the status.
pub fn state(status: Status, live_state: Option<&LiveState>) -> State {
    let status_only = State { status: status.as_str().into(), status_code: status.code(), ..State::default() };
    if matches!(status, Status::Stopped | Status::Error) {
        return status_only;
    }
    let Some(live_state) = live_state else { return status_only };
    let root = Disk { usage: saturating_i64(live_state.disk_used), total: saturating_i64(live_state.disk_total) };
    State {
        disk: [("root".to_owned(), root)].into_iter().collect(),
        memory: Memory {
            usage: saturating_i64(live_state.memory_used_bytes),
            usage_peak: saturating_i64(live_state.memory_peak),
            total: saturating_i64(live_state.memory_total),
            swap_usage: saturating_i64(live_state.swap_used_bytes),
            swap_usage_peak: 0,
        },
        network: live_state.interfaces.iter().map(|i| (i.name.clone(), interface(i))).collect(),
        pid: i64::from(live_state.pid),
        // At least one process exists, so 0 means unknown. LXD and Incus report that as -1.
        processes: if live_state.process_count == 0 { -1 } else { saturating_i64(live_state.process_count) },
        cpu: Cpu {
            usage: saturating_i64(live_state.cpu_ns),
            allocated_time: saturating_i64(allocated_time(live_state)),
        },
        started_at: clock::to_rfc3339(live_state.started_at),
        ..status_only
    }
}

/// Returns the nanoseconds of CPU time that a guest may use per second; 0 if that is unknown.
fn allocated_time(live_state: &LiveState) -> u64 {
    let cpu_count_limit_ns = (live_state.cpu_count > 0).then(|| u64::from(live_state.cpu_count) * 1_000_000_000);
    cpu_count_limit_ns.into_iter().chain(live_state.cpu_quota_ns).min().unwrap_or(0)
}

fn interface(live_interface: &LiveInterface) -> Interface {
    let is_loopback = live_interface.name == "lo";
    Interface {
        addresses: live_interface.addresses.iter().map(|(ip, prefix)| address(*ip, *prefix)).collect(),
        counters: Counters {
            bytes_received: saturating_i64(live_interface.bytes_received),
            bytes_sent: saturating_i64(live_interface.bytes_sent),
            packets_received: saturating_i64(live_interface.packets_received),
            packets_sent: saturating_i64(live_interface.packets_sent),
            ..Counters::default()
        },
        hwaddr: live_interface.mac.map(|m| m.to_string()).unwrap_or_default(),
        host_name: live_interface.host_interface_name.clone(),
        mtu: i64::from(live_interface.mtu),
        state: if live_interface.up { "up" } else { "down" }.into(),
        kind: if is_loopback { "loopback" } else { "broadcast" }.into(),
    }
}

/// Converts an address, with its family and scope.
pub fn address(ip: IpAddr, prefix_len: u8) -> Address {
    let scope = match ip {
        _ if ip.is_loopback() => "local",
        IpAddr::V4(v4) if v4.is_link_local() => "link",
        IpAddr::V6(v6) if v6.is_unicast_link_local() => "link",
        IpAddr::V4(_) | IpAddr::V6(_) => "global",
    };
    Address {
        family: if ip.is_ipv4() { "inet" } else { "inet6" }.into(),
        address: ip.to_string(),
        netmask: prefix_len.to_string(),
        scope: scope.into(),
    }
}

/// Returns the part of an instance that `PUT` may change. Its ETag is computed from this part.
pub(crate) fn editable_fields(instance: &Instance) -> impl serde::Serialize + use<> {
    let spec = &instance.spec;
    let is_editable = |key: &str| keys::instance::VOLATILE.wildcard_part(key).is_none();
    let config: Map = spec.config.iter().filter(|(k, _)| is_editable(k)).map(|(k, v)| (k.clone(), v.clone())).collect();
    (
        instance.name.clone(),
        spec.architecture.clone(),
        config,
        spec.devices.clone(),
        spec.description.clone(),
        spec.profiles.clone(),
        spec.ephemeral,
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::instance::{Placement, Report};
    use basalt_model::{ClusterState, Epoch, Generation, Version, testing};

    use super::*;

    #[test]
    fn the_allocated_time_is_the_lower_of_two_limits() {
        let shown = |(cpus, cpu_quota_ns)| {
            state(Status::Running, Some(&LiveState { cpu_count: cpus, cpu_quota_ns, ..LiveState::default() }))
                .cpu
                .allocated_time
        };
        let limits = [(2, None), (2, Some(250_000_000)), (1, Some(3_000_000_000)), (0, None)];
        assert_eq!(limits.map(shown), [2_000_000_000, 250_000_000, 1_000_000_000, 0]);
    }

    #[test]
    fn a_guest_that_has_not_started_does_not_run() {
        let mut instance = testing::instance("web");
        let epoch = Epoch(1);
        let generation = Generation(1);
        let at = Timestamp(1);
        instance.placement = Placement::On { node: NodeId(1), epoch };
        let reason = Some("no such init".into());
        instance.report = Some(Report {
            epoch,
            generation,
            phase: Phase::Failed,
            is_root_created: true,
            request_number: 1,
            reason,
            at,
        });
        let view = StateView::new(Version(1), Arc::new(ClusterState::default()));
        assert_eq!(status(&view, &instance), Status::Stopped);
        let old = LiveState { pid: 7, ..LiveState::default() };
        let pids = [Status::Stopped, Status::Error, Status::Running].map(|status| state(status, Some(&old)).pid);
        assert_eq!(pids, [0, 0, 7]);
    }
}
