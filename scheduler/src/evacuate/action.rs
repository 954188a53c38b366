//! Decides what an evacuation does to an instance, both for a real evacuation and for a prediction of its outcome.
//!
//! A paused guest has the phase `Frozen`. `can_move_paused` is true for a VM that its user has paused and that can be
//! moved with its memory. A blocker is the reason, as text, why something cannot be done.

use basalt_model::evacuation::Mode;
use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::target::PlacementTarget;
use basalt_model::vm_rules::paused_move_refusal;
use basalt_model::{ClusterState, NodeId, keys};

use crate::{Request, filter};

/// Effect of an evacuation on one instance.
pub(super) enum Action<T> {
    /// The instance moves to this destination.
    Moves(T),
    /// The instance stays on its member, and is stopped.
    Stays {
        /// Whether the guest is killed rather than shut down.
        force: bool,
        /// Why the instance cannot move, if it was meant to.
        why: Option<String>,
    },
    /// The instance keeps running, because it cannot be moved.
    CannotMove(String),
}

/// Returns what happens to the instance. `find_destination` looks for a member that can take it, and is called only if
/// the instance is meant to move. With `Mode::PerInstance`, the instance's own `cluster.evacuate` decides.
pub(super) fn decide_action<T>(
    view: &ClusterState,
    instance: &Instance,
    mode: Mode,
    find_destination: impl FnOnce() -> Result<T, String>,
) -> Action<T> {
    // `force` kills the guest instead of shutting it down. `reason` says why an intended move is not possible.
    let stay_action = |force, reason| Action::Stays { force, why: reason };
    // An instance that could not be created has nothing to move.
    if !instance.has_root_volume() {
        return stay_action(false, None);
    }
    let key = keys::instance::CLUSTER_EVACUATE;
    let is_staying = |group_instance: &&Instance| {
        let evacuate_setting = key.read(view.config_value(&group_instance.project, &group_instance.spec, key.name()));
        !group_instance.has_root_volume()
            || mode == Mode::PerInstance && matches!(evacuate_setting, "stop" | "force-stop")
    };
    let find_destination = || match view.instance_group_of(instance).instances.into_iter().find(is_staying) {
        Some(group_instance) => {
            Err(format!("it shares a storage volume with instance {}, which stays", group_instance.name))
        }
        None => find_destination(),
    };
    match (mode, key.read(view.config_value(&instance.project, &instance.spec, key.name()))) {
        (Mode::Stop, _) | (Mode::PerInstance, "stop") => stay_action(false, None),
        (Mode::Force, _) | (Mode::PerInstance, "force-stop") => stay_action(true, None),
        _ if let Some(reason) = paused_guest_move_blocker(view, instance) => Action::CannotMove(reason),
        // A paused guest that no member can take stays as it is, because stopping it would discard its memory.
        _ if view.can_move_paused(instance) => find_destination().map_or_else(Action::CannotMove, Action::Moves),
        (Mode::Migrate, _) | (Mode::PerInstance, "migrate") => {
            find_destination().map_or_else(Action::CannotMove, Action::Moves)
        }
        (Mode::PerInstance, _) => {
            find_destination().map_or_else(|reason| stay_action(false, Some(reason)), Action::Moves)
        }
    }
}

/// Explains why the instance must stay, if a move would discard the memory of a paused guest.
pub(super) fn paused_guest_move_blocker(view: &ClusterState, instance: &Instance) -> Option<String> {
    if view.can_move_paused(instance) && moves_without_stopping(view, instance) {
        let volume_blocker = view.volume_live_migration_blocker(instance, &instance.project, &instance.spec);
        return view.paused_migration_blocker(instance).or_else(|| volume_blocker.as_deref().map(paused_move_refusal));
    }
    let is_paused = |candidate: &&Instance| {
        if candidate.is_settled() {
            candidate.phase() == Some(Phase::Frozen)
        } else {
            candidate.desired_run.intent == Intent::Frozen
        }
    };
    let paused_instance = view.instance_group_of(instance).instances.into_iter().find(is_paused)?;
    Some(if paused_instance.id == instance.id {
        "it is paused, and a move would discard its memory: resume or stop it first".to_owned()
    } else {
        format!(
            "it shares a storage volume with instance {}, which is paused: resume or stop that first",
            paused_instance.name
        )
    })
}

/// Returns the placement request for moving the instance to another member, or the reason why it cannot leave its own.
pub(super) fn placement_request_for_move(view: &ClusterState, instance: &Instance) -> Result<Request, String> {
    if let Some(name) = view.first_member_bound_device(&instance.project, &instance.spec) {
        return Err(format!("its device {name} exists only on this member"));
    }
    let moving_volumes = view.volumes_to_move(instance, &instance.project, &instance.spec);
    let to_any_member = None;
    if let Some(reason) = view.volume_move_blocker(instance, &moving_volumes, to_any_member)
        && !view.instance_group_of(instance).has_several_instances()
    {
        return Err(reason);
    }
    let current_owner = instance.placement.owner().map(|(node, _)| node);
    // Prefer a member that has a standby copy. The migration code (`basalt_migration::source::vm`) does the same.
    let standby_member = view.standby_members_of(instance.id).next();
    let request = Request {
        placement_target: unpinned_placement_target(&instance.placement_target),
        preferred_member: standby_member,
        excluded_member: current_owner,
        ..Request::of(view, instance)
    }
    .with_volumes(&moving_volumes);
    let may_restart = !view.can_move_paused(instance);
    Ok(if moves_without_stopping(view, instance) {
        request.for_live_migration(view, instance, may_restart)
    } else {
        request
    })
}

/// Returns the placement target (the members that are allowed) for an instance, or a copy of it, that must go to
/// another member. A placement target that names one member is widened to any member.
pub(crate) fn unpinned_placement_target(target: &PlacementTarget) -> PlacementTarget {
    match target {
        PlacementTarget::Any | PlacementTarget::Member(_) => PlacementTarget::Any,
        PlacementTarget::Group(group) => PlacementTarget::Group(group.clone()),
    }
}

/// Whether the guest keeps running, or stays paused, while the instance is moved.
pub(crate) fn moves_without_stopping(view: &ClusterState, instance: &Instance) -> bool {
    view.can_move_unstopped(instance) && !view.instance_group_of(instance).has_several_instances()
}

/// Says why an instance cannot return to `origin`, the member from which it was evacuated.
pub(super) fn return_blocker(view: &ClusterState, instance: &Instance, origin: NodeId) -> Option<String> {
    if let Some(reason) = paused_guest_move_blocker(view, instance) {
        return Some(reason);
    }
    let may_restart = false;
    if view.can_move_paused(instance)
        && let Some(member) = view.members.get(&origin)
        && let Err(reason) = filter::check_vm_can_resume(
            member,
            &Request::of(view, instance).for_live_migration(view, instance, may_restart),
        )
    {
        return Some(paused_move_refusal(&format!("{}: {reason}", member.name)));
    }
    let group = view.instance_group_of(instance);
    if !group.has_several_instances() {
        return view.volume_move_blocker(instance, &view.volumes_of(instance), Some(origin));
    }
    let has_other_origin = |group_instance: &&&Instance| {
        group_instance.pending.evacuation.as_ref().is_none_or(|evacuation| evacuation.origin_member != origin)
    };
    match group.instances.iter().find(has_other_origin) {
        Some(group_instance) => Some(format!(
            "it shares a storage volume with instance {}, which belongs to another member: detach it there",
            group_instance.name
        )),
        None => group.volumes.iter().find_map(|volume| view.volume_name_conflict(origin, volume)),
    }
}
