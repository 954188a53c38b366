//! Derives the desired state of one instance from the replicated state. The agent's planner compares it with the actual
//! state on the host, and chooses the steps to take.

use basalt_model::evacuation::Evacuation;
use basalt_model::instance::{Instance, Intent};
use basalt_model::member::Duty;
use basalt_model::{ClusterState, Generation, NodeId, keys};
use basalt_pools::layout;

use super::plan::Desired;
use crate::volume::plan::snapshot_requests;

/// Returns the desired state of `instance` if `member` is its owner and no move keeps its guest stopped.
/// `has_restart_budget` says whether the limit on automatic restarts (`boot.autorestart`) allows another one now.
pub fn for_instance(
    state: &ClusterState,
    instance: &Instance,
    member: NodeId,
    has_restart_budget: bool,
) -> Option<Desired> {
    let (owner, epoch) = instance.placement.owner()?;
    // An owner supervises the guest unless it is being moved, but still does so in the precopy of a live migration.
    if owner != member || !instance.placement.is_supervised() {
        return None;
    }
    let config = state.expanded_config(&instance.project, &instance.spec);
    let is_migrating = instance.placement.current_move().is_some();
    // A guest that an evacuation will move is treated as if its member were not evacuated, until the evacuation stops
    // the guest for that move.
    let moves_away = instance.pending.evacuation.as_ref().is_some_and(Evacuation::moves_away);
    let keeps_running = is_migrating || moves_away && instance.desired_run.intent == Intent::Running;
    // No other guest starts automatically on a member that was evacuated for maintenance.
    let is_evacuated = !keeps_running && state.members.get(&member).is_some_and(|m| m.duty == Duty::Evacuated);
    let autostart = if is_evacuated { Some(false) } else { keys::instance::BOOT_AUTOSTART.of(&config) };
    Some(Desired {
        id: instance.id,
        epoch,
        generation: instance.generation,
        combined_generation: combined_generation(state, instance),
        run_request: instance.desired_run,
        last_report: instance.current_report().cloned(),
        autostart,
        // The module `autostart` later sets this field to false, unless the instance had `boot.autostart=true` when the
        // agent started and no user has started or stopped it since.
        may_start_at_boot: true,
        // A guest that was stopped when its member's failover lease ended runs again once the member has a new lease,
        // even if `replication.failover` was unset since. `is_lease_guarded` is true for such a guest.
        may_autorestart: has_restart_budget
            && !is_evacuated
            && (keys::instance::BOOT_AUTORESTART.of(&config)
                || keys::instance::REPLICATION_FAILOVER.of(&config)
                || instance.is_lease_guarded()),
        // An ephemeral instance is deleted when it stops. That must not happen if the stop is only temporary, for an
        // evacuation, or if the instance is protected against deletion.
        is_ephemeral: instance.spec.ephemeral
            && (is_migrating || !instance.is_down_for_evacuation())
            && !state.is_delete_protected(instance),
        replaces_root_volume: instance.replaces_root(),
        // After a failed rebuild, the root volume of an earlier epoch stays in use.
        kept_volume_epoch: instance.pending.kept_root_epoch,
        job: instance.job(),
        // During a move, snapshot requests are left to the target, which may already have the snapshots.
        snapshot_requests: match instance.placement.current_move() {
            Some(_) => Vec::new(),
            None => snapshot_requests(state, instance.id.into()),
        },
    })
}

/// Returns one number for everything a guest is built from: it changes whenever the instance's spec, one of its profiles
/// or one of its storage volumes changes.
///
/// The lowest 24 bits hold the sum of the profiles' generations, the next 24 bits the instance's own generation, and
/// the highest 16 bits the sum of the volumes' generations. A sum can fall when a profile or volume is removed, but the
/// same edit increments the generation of the instance or of a profile. The three counts have separate bits so that
/// these two changes cannot cancel out and reproduce an earlier value.
pub fn combined_generation(state: &ClusterState, instance: &Instance) -> Generation {
    Generation(inherited_edit_counts(state, instance) ^ (instance.generation.0 << 24))
}

/// Returns the part of the [`combined_generation`] that counts the edits of profiles and volumes.
pub(crate) fn inherited_edit_counts(state: &ClusterState, instance: &Instance) -> u64 {
    let profiles = instance.spec.profiles.iter().filter_map(|name| state.profile_of(&instance.project, name));
    let profile_edits: u64 = profiles.map(|profile| profile.generation.0).sum();
    let owner = instance.placement.owner();
    let volumes = owner.map(|(node, _)| layout::attached_volumes(state, node, instance)).unwrap_or_default();
    let volume_edits: u64 = volumes.iter().map(|(_, _, volume)| volume.generation.0).sum();
    (volume_edits << 48) ^ (profile_edits & 0xff_ffff)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use basalt_model::evacuation::Stage;
    use basalt_model::instance::{Live, Move, MovePlan, Placement, Run};
    use basalt_model::member::Member;
    use basalt_model::profile::Profile;
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Timestamp};

    use super::*;

    fn instance() -> Instance {
        let mut instance = testing::instance("c1");
        instance.spec.config = map(&[("boot.autostart", "true"), ("boot.autorestart", "true")]);
        instance.spec.profiles.clear();
        instance.desired_run = Run { request_number: 1, start_number: 1, ..Run::stopped() };
        instance.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        instance
    }

    #[test]
    fn nothing_starts_by_itself_on_an_evacuated_member() {
        for (duty, autostart, autorestart) in [(Duty::Active, Some(true), true), (Duty::Evacuated, Some(false), false)]
        {
            let mut state = ClusterState::default();
            state.members.insert(NodeId(1), Member { duty, ..testing::member(NodeId(1), "node1") });
            let wanted = for_instance(&state, &instance(), NodeId(1), true).unwrap();
            assert_eq!((wanted.autostart, wanted.may_autorestart), (autostart, autorestart), "{duty:?}");
        }
    }

    #[test]
    fn a_guest_that_had_to_end_with_the_lease_goes_on() {
        let state = ClusterState::default();
        let mut ended = instance();
        ended.spec.config.clear();
        let starts = |instance: &Instance| for_instance(&state, instance, NodeId(1), true).unwrap().may_autorestart;
        assert!(!starts(&ended));
        ended.pending.lease_guard_epoch = Some(Epoch(1));
        assert!(starts(&ended), "its user has unset the key since");
    }

    #[test]
    fn a_guest_goes_on_until_it_is_stopped_for_its_move() {
        let mut state = ClusterState::default();
        let from = NodeId(1);
        let duty = Duty::Evacuated;
        state.members.insert(from, Member { duty, ..testing::member(from, "node1") });
        let mut leaving = instance();
        leaving.spec.ephemeral = true;
        let Instance { project, name, spec, placement_target: target, .. } = leaving.clone();
        leaving.pending.evacuation = Some(Evacuation {
            origin_member: from,
            original_placement_target: target.clone(),
            starts_afterwards: true,
            stage: Stage::Leaving { from, moves_away: true },
            ordered_at: Timestamp(1),
            failure: None,
        });
        let shown = |instance: &Instance| {
            let wanted = for_instance(&state, instance, from, true).unwrap();
            (wanted.autostart, wanted.may_autorestart, wanted.is_ephemeral)
        };
        assert_eq!(shown(&leaving), (Some(false), false, false));
        leaving.desired_run.intent = Intent::Running;
        assert_eq!(shown(&leaving), (Some(true), true, false));
        let plan = MovePlan { placement_target: target, project, name, spec };
        let epoch = Epoch(1);
        let target_epoch = Epoch(2);
        let live = Some(Live::new(None, false));
        leaving.placement = Placement::Moving(Box::new(Move { from, epoch, to: None, target_epoch, plan, live }));
        assert_eq!(shown(&leaving), (Some(true), true, true));
    }

    #[test]
    fn what_a_profile_protects_outlives_its_stop() {
        let mut state = ClusterState::default();
        state.members.insert(NodeId(1), testing::member(NodeId(1), "node1"));
        let mut ephemeral = instance();
        ephemeral.spec.ephemeral = true;
        assert!(for_instance(&state, &ephemeral, NodeId(1), true).unwrap().is_ephemeral);
        let config = map(&[("security.protection.delete", "true")]);
        let guarded = Profile { config, ..testing::profile("guarded") };
        ephemeral.spec.profiles = vec![guarded.name.clone()];
        state.profiles.insert((guarded.project.clone(), guarded.name.clone()), guarded);
        assert!(!for_instance(&state, &ephemeral, NodeId(1), true).unwrap().is_ephemeral);
    }

    #[test]
    fn each_edit_of_a_profile_or_volume_is_another_configuration() {
        let mut state = ClusterState::default();
        let mut volume = testing::volume("default", "data");
        let name = (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner);
        state.volume_names.insert(name, volume.id);
        let disk = map(&[("type", "disk"), ("pool", "default"), ("source", "data"), ("path", "/srv")]);
        let mut profile = testing::profile("shared");
        let mut user = instance();
        user.spec.profiles = vec![profile.name.clone()];
        let mut seen = BTreeSet::new();
        for has_volume in [false, true, false, true] {
            profile.devices = has_volume.then(|| ("data".to_owned(), disk.clone())).into_iter().collect();
            profile.generation = profile.generation.next();
            state.profiles.insert((profile.project.clone(), profile.name.clone()), profile.clone());
            state.volumes.insert(volume.id, volume.clone());
            assert!(seen.insert(combined_generation(&state, &user)), "{:?}", profile.generation);
        }
        volume.generation = volume.generation.next();
        state.volumes.insert(volume.id, volume);
        assert!(seen.insert(combined_generation(&state, &user)));
    }
}
