//! Decides what an evacuation does to an instance, for the evacuation itself and for its forecast.

use basalt_model::evacuation::Mode;
use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::target::Target;
use basalt_model::vm_rules::paused_refusal;
use basalt_model::{ClusterState, NodeId, keys};

use crate::{Request, filter};

/// Effect of an evacuation on one instance.
pub(super) enum Action<T> {
    /// The instance moves to this destination.
    Moves(T),
    /// The instance stays on its member, and is stopped.
    Stays {
        force: bool,
        /// Why the instance cannot move, if it was meant to.
        why: Option<String>,
    },
    /// The instance keeps running, because it cannot be moved.
    CannotMove(String),
}

/// Returns what happens to the instance. `destination` looks for another member that can take it, if that matters.
pub(super) fn decide_action<T>(
    view: &ClusterState,
    instance: &Instance,
    mode: Mode,
    destination: impl FnOnce() -> Result<T, String>,
) -> Action<T> {
    let stays = |force, why| Action::Stays { force, why };
    // An instance that could not be created has nothing to move.
    if !instance.has_root_volume() {
        return stays(false, None);
    }
    let key = keys::instance::CLUSTER_EVACUATE;
    let is_staying = |other: &&Instance| {
        let own = key.read(view.config_value(&other.project, &other.spec, key.name()));
        !other.has_root_volume() || mode == Mode::Own && matches!(own, "stop" | "force-stop")
    };
    let destination = || match view.group_of(instance).instances.into_iter().find(is_staying) {
        Some(other) => Err(format!("it shares a storage volume with instance {}, which stays", other.name)),
        None => destination(),
    };
    match (mode, key.read(view.config_value(&instance.project, &instance.spec, key.name()))) {
        (Mode::Stop, _) | (Mode::Own, "stop") => stays(false, None),
        (Mode::Force, _) | (Mode::Own, "force-stop") => stays(true, None),
        _ if let Some(why) = paused_blocker(view, instance) => Action::CannotMove(why),
        // If no member can take a paused guest, it is not shut down instead.
        _ if view.can_move_paused(instance) => destination().map_or_else(Action::CannotMove, Action::Moves),
        (Mode::Migrate, _) | (Mode::Own, "migrate") => destination().map_or_else(Action::CannotMove, Action::Moves),
        (Mode::Own, _) => destination().map_or_else(|why| stays(false, Some(why)), Action::Moves),
    }
}

/// Explains why the instance must stay, if a move would discard the memory of a paused guest.
pub(super) fn paused_blocker(view: &ClusterState, instance: &Instance) -> Option<String> {
    if view.can_move_paused(instance) && stays_running(view, instance) {
        let volume = view.volume_live_migration_blocker(instance, &instance.project, &instance.spec);
        return view.paused_migration_blocker(instance).or_else(|| volume.as_deref().map(paused_refusal));
    }
    let is_paused = |candidate: &&Instance| {
        if candidate.is_settled() {
            candidate.phase() == Some(Phase::Frozen)
        } else {
            candidate.run.intent == Intent::Frozen
        }
    };
    let paused = view.group_of(instance).instances.into_iter().find(is_paused)?;
    Some(if paused.id == instance.id {
        "it is paused, and a move would discard its memory: resume or stop it first".to_owned()
    } else {
        format!("it shares a storage volume with instance {}, which is paused: resume or stop that first", paused.name)
    })
}

/// Returns the placement request for moving the instance to another member, or the reason why it cannot leave its own.
pub(super) fn request_elsewhere(view: &ClusterState, instance: &Instance) -> Result<Request, String> {
    if let Some(name) = view.bound_device(&instance.project, &instance.spec) {
        return Err(format!("its device {name} exists only on this member"));
    }
    let carried = view.volumes_to_move(instance, &instance.project, &instance.spec);
    if let Some(why) = view.volume_move_blocker(instance, &carried, None)
        && !view.group_of(instance).has_several_instances()
    {
        return Err(why);
    }
    let not = instance.placement.owner().map(|(node, _)| node);
    // Prefer a member with a standby copy, as the move itself does: see `basalt_migration::source::vm`.
    let near = view.standbys_of(instance.id).next();
    let request = Request {
        target: target_elsewhere(&instance.target),
        preferred_member: near,
        excluded_member: not,
        ..Request::of(view, instance)
    }
    .with_volumes(&carried);
    let may_restart = !view.can_move_paused(instance);
    Ok(if stays_running(view, instance) { request.for_live_migration(view, instance, may_restart) } else { request })
}

/// Returns the target for an instance, or its copy, that cannot be on its own member.
pub(crate) fn target_elsewhere(target: &Target) -> Target {
    match target {
        Target::Any | Target::Member(_) => Target::Any,
        Target::Group(group) => Target::Group(group.clone()),
    }
}

/// Whether the guest keeps running, or stays paused, while the instance is moved.
pub(crate) fn stays_running(view: &ClusterState, instance: &Instance) -> bool {
    view.can_move_unstopped(instance) && !view.group_of(instance).has_several_instances()
}

/// Says why an instance cannot return to `origin`.
pub(super) fn return_blocker(view: &ClusterState, instance: &Instance, origin: NodeId) -> Option<String> {
    if let Some(why) = paused_blocker(view, instance) {
        return Some(why);
    }
    if view.can_move_paused(instance)
        && let Some(member) = view.members.get(&origin)
        && let Err(why) =
            filter::check_vm_can_resume(member, &Request::of(view, instance).for_live_migration(view, instance, false))
    {
        return Some(paused_refusal(&format!("{}: {why}", member.name)));
    }
    let group = view.group_of(instance);
    if !group.has_several_instances() {
        return view.volume_move_blocker(instance, &view.volumes_of(instance), Some(origin));
    }
    let stays = |other: &&&Instance| other.pending.evacuation.as_ref().is_none_or(|own| own.origin != origin);
    match group.instances.iter().find(stays) {
        Some(other) => Some(format!(
            "it shares a storage volume with instance {}, which belongs to another member: detach it there",
            other.name
        )),
        None => group.volumes.iter().find_map(|volume| view.name_conflict(origin, volume)),
    }
}
