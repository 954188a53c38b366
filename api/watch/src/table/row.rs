//! Builds the rows of the live table of instances, from the cluster state and from samples (`LiveState`), which are the
//! latest measurements of running guests.

use basalt_model::instance::{Engine, Instance, Intent, Kind, Phase, Placement, PlacementEvent};
use basalt_model::keys::instance as keys;
use basalt_model::{InstanceId, NodeId, StateView, VolumeId};
use basalt_port::{LiveState, clock};
use basalt_service::render;
use basalt_types::operation::Status;
use basalt_types::protection::Protection;
use basalt_types::watch::{Backup, Row, Usage};

/// Maximum number of addresses in a row. A guest can give itself any number.
const MAX_ADDRESSES: usize = 16;

/// Renders an instance. `addresses` is `None` if there is no sample of its guest. `protection` is the assessment of
/// its failover, standby copies and backups.
pub(super) fn build_row(
    view: &StateView,
    instance: &Instance,
    addresses: Option<&Vec<String>>,
    protection: Protection,
) -> Row {
    let spec = &instance.spec;
    let config_text = |key: &str| view.config_value(&instance.project, spec, key).unwrap_or_default();
    let status = render::status(view, instance);
    let is_running = matches!(status, Status::Running | Status::Frozen);
    // `key_for` completes a family of keys: this is the key `user.tags`.
    let tags = config_text(&keys::USER.key_for("tags")).split(|c: char| c == ',' || c.is_whitespace());
    Row {
        id: instance.id.to_string(),
        project: instance.project.to_string(),
        name: instance.name.to_string(),
        kind: spec.kind.as_str().into(),
        microvm: spec.kind == Kind::VirtualMachine && config_text(keys::VM_ENGINE.name()) == Engine::Vmm.as_str(),
        status: status.as_str().into(),
        activity: activity(instance).into(),
        location: render::location(view, instance),
        moving_to: instance
            .placement
            .current_move()
            .and_then(|current_move| member_name(view, current_move.to?))
            .unwrap_or_default(),
        description: spec.description.clone(),
        ephemeral: spec.ephemeral,
        created_at: clock::to_rfc3339(instance.created_at),
        addresses: if is_running { addresses.cloned().unwrap_or_default() } else { Vec::new() },
        tags: tags.filter(|tag| !tag.is_empty()).map(str::to_owned).collect(),
        limits_cpu: config_text(keys::LIMITS_CPU.name()).into(),
        limits_memory: config_text(keys::LIMITS_MEMORY.name()).into(),
        image: config_text(&keys::IMAGE.key_for("description")).into(),
        snapshots: view.snapshots_of_instance(instance.id).filter(|snapshot| snapshot.is_ready()).count(),
        standbys: view.standby_members_of(instance.id).filter_map(|node| member_name(view, node)).collect(),
        wanted_standbys: keys::REPLICATION_TARGETS.read(view.config_value(
            &instance.project,
            spec,
            keys::REPLICATION_TARGETS.name(),
        )),
        failover: view.wants_failover(instance),
        backup: backup_status(view, instance),
        protection,
        taken_over_from: taken_over_from(view, instance).unwrap_or_default(),
        error: error_text(view, instance),
    }
}

/// Corrects a row while this member has no quorum. The member then knows the state of its own guests only.
pub(super) fn without_quorum(row: Row, instance: &Instance, local_member: NodeId) -> Row {
    let Some((owner, _)) = instance.placement.owner() else { return row };
    if owner == local_member {
        if instance.is_running_or_frozen() || !instance.should_run() {
            return row;
        }
        let error = "it stays stopped while its member has no contact with a majority, as another one may take over";
        return Row { activity: String::new(), error: error.into(), ..row };
    }
    let error = "this member has no contact with a majority, and cannot tell the state of other members' guests";
    Row { status: "Unknown".into(), activity: String::new(), error: error.into(), ..row }
}

/// Returns the member that the instance was on, if a failover has placed it on its current one.
fn taken_over_from(view: &StateView, instance: &Instance) -> Option<String> {
    let placement_record = instance
        .pending
        .placement_reason
        .as_ref()
        .filter(|placement_record| placement_record.cause == PlacementEvent::Failover)?;
    member_name(view, placement_record.previous_owner?)
}

fn member_name(view: &StateView, node: NodeId) -> Option<String> {
    view.members.get(&node).map(|member| member.name.to_string())
}

/// Returns the word for the change that the instance is undergoing, or an empty text if there is none.
fn activity(instance: &Instance) -> &'static str {
    match (instance.desired_run.intent, &instance.placement) {
        (Intent::Deleted, _) => "deleting",
        (_, Placement::Moving(_)) => "moving",
        (_, Placement::Unplaced { refusal: Some(_) }) => "",
        _ if instance.is_settled() => "",
        _ if !instance.has_root_volume() => "creating",
        (Intent::Running, _) if instance.phase() == Some(Phase::Running) => "restarting",
        (Intent::Running, _) => "starting",
        (Intent::Frozen, _) => "freezing",
        (Intent::Stopped, _) if instance.is_running_or_frozen() => "stopping",
        (Intent::Stopped, _) => "",
    }
}

fn error_text(view: &StateView, instance: &Instance) -> String {
    let offline_owner = instance.placement.owner().map(|(owner, _)| owner).filter(|owner| !view.is_online(*owner));
    match (offline_owner.and_then(|owner| member_name(view, owner)), &instance.placement) {
        (Some(owner), _) => format!("member {owner} is offline"),
        // The scheduler's refusal mentions the load of members, so it is not shown: tenants see this row too.
        (None, Placement::Unplaced { refusal: Some(_) }) => "no member can take the instance".into(),
        (None, _) => {
            instance.current_report().and_then(basalt_model::instance::Report::reason_text).unwrap_or_default()
        }
    }
}

fn backup_status(view: &StateView, instance: &Instance) -> Option<Backup> {
    let key = keys::BACKUPS_TARGET;
    let target = key.read(view.config_value(&instance.project, &instance.spec, key.name()))?;
    let without_results = Backup { target: target.to_string(), ..Backup::default() };
    let Some(series) = view.backup_series.get(&(VolumeId::from(instance.id), target)) else {
        return Some(without_results);
    };
    Some(Backup {
        last_success: series.last_good_at().map(clock::to_rfc3339),
        error: series.last_attempt.as_ref().and_then(|last_attempt| last_attempt.failure.clone()).unwrap_or_default(),
        // A trial is a test restore of one of the backups.
        last_trial: series.last_trial_restore.as_ref().map(|trial| clock::to_rfc3339(trial.ended_at)),
        trial_error: series.last_trial_restore.as_ref().and_then(|trial| trial.failure.clone()).unwrap_or_default(),
        ..without_results
    })
}

/// Returns the global addresses of a guest, IPv4 first.
pub(super) fn global_addresses(live_state: &LiveState) -> Vec<String> {
    let mut interfaces: Vec<_> = live_state.interfaces.iter().collect();
    // Interfaces of configured devices come before those that the guest has created, such as a bridge for its own
    // containers. The latter have no counterpart on the host.
    interfaces.sort_by_key(|interface| interface.host_interface_name.is_empty());
    let addresses = interfaces.into_iter().flat_map(|interface| &interface.addresses);
    let addresses = addresses.map(|(ip, prefix)| render::address(*ip, *prefix));
    let mut global_addresses: Vec<_> =
        addresses.filter(|address| address.scope == "global").take(MAX_ADDRESSES).collect();
    global_addresses.sort_by_key(|address| address.family != "inet");
    global_addresses.into_iter().map(|address| address.address).collect()
}

/// Returns the resource use that the table shows for an instance. `standby_age` is the age of its newest standby
/// copy, in seconds.
pub(super) fn usage(id: InstanceId, live_state: Option<&LiveState>, standby_age: Option<u64>) -> Usage {
    let rates = live_state.and_then(|live_state| live_state.rates);
    // A size of zero means that the size has not been measured.
    let measured_bytes = |field: fn(&LiveState) -> u64| live_state.map(field).filter(|bytes| *bytes > 0);
    Usage {
        id: id.to_string(),
        cpu: rates.map(|rates| rates.busy_cpus),
        memory: measured_bytes(|live_state| live_state.memory_used_bytes),
        memory_total: measured_bytes(|live_state| live_state.memory_total),
        disk: measured_bytes(|live_state| live_state.disk_used),
        received: rates.map(|rates| rates.network_receive_rate),
        sent: rates.map(|rates| rates.network_send_rate),
        standby_age,
    }
}
