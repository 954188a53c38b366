//! Determines which instances need a pass after a change of the cluster's state.

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Intent, LiveStage, Move, Phase};
use basalt_model::{Epoch, Generation, InstanceId, NodeId, StateView};

use crate::instance::desired;
use crate::volume::plan::{SnapshotRequest, snapshot_requests};

/// Digest of the desired state of each instance on one member. An instance needs a pass when its digest changes.
#[derive(Debug)]
pub(super) struct Digests {
    member: NodeId,
    by_instance: BTreeMap<InstanceId, Digest>,
}

/// The parts of an instance's record whose change needs a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Digest {
    /// The owner's epoch.
    epoch: Epoch,
    /// Epoch of the destination of a move.
    target_epoch: Option<Epoch>,
    migration_stage: Option<LiveStage>,
    generation: Generation,
    /// Changes whenever a profile or an attached volume is edited: see [`desired::inherited_edit_counts`].
    inherited_edit_counts: u64,
    /// The number of the user's latest request to start, stop, pause or delete the instance.
    request_number: u64,
    is_deleted: bool,
    snapshots: Vec<SnapshotRequest>,
}

impl Digest {
    fn of(view: &StateView, instance: &Instance) -> Self {
        Digest {
            epoch: instance.placement.owner().map_or(Epoch(0), |(_, epoch)| epoch),
            target_epoch: instance.placement.current_move().map(|m| m.target_epoch),
            migration_stage: instance.placement.current_move().and_then(Move::stage),
            generation: instance.generation,
            inherited_edit_counts: desired::inherited_edit_counts(view, instance),
            request_number: instance.desired_run.request_number,
            is_deleted: instance.desired_run.intent == Intent::Deleted,
            snapshots: snapshot_requests(view, instance.id.into()),
        }
    }
}

impl Digests {
    pub(super) fn of(view: &StateView, member: NodeId) -> Self {
        Digests {
            member,
            by_instance: view.instances_on_or_moving_to(member).map(|i| (i.id, Digest::of(view, i))).collect(),
        }
    }

    /// Returns the instances that are new, changed or gone in `new_view`, the state after `old_view`.
    pub(super) fn update_and_list_changed(&mut self, old_view: &StateView, new_view: &StateView) -> Vec<InstanceId> {
        let changed_ids = match new_view.instances.changed_since(&old_view.instances) {
            Some(changed_ids) => {
                changed_ids.into_iter().filter(|id| self.update_digest(old_view, new_view, *id)).collect()
            }
            None => {
                let new_digests = Digests::of(new_view, self.member);
                let differing_ids = self.differing_instances(&new_digests);
                *self = new_digests;
                differing_ids
            }
        };
        debug_assert!(
            self.differing_instances(&Digests::of(new_view, self.member)).is_empty(),
            "a change was missed: {changed_ids:?}"
        );
        changed_ids
    }

    /// Updates the digest of one instance. Returns whether the instance needs a pass.
    fn update_digest(&mut self, old_view: &StateView, new_view: &StateView, id: InstanceId) -> bool {
        let Some(instance) =
            new_view.instances.get(&id).filter(|instance| instance.placement.is_on_or_moving_to(self.member))
        else {
            return self.by_instance.remove(&id).is_some();
        };
        let digest = Digest::of(new_view, instance);
        let Some(mut old_digest) = self.by_instance.insert(id, digest.clone()) else { return true };
        if old_view
            .instances
            .get(&id)
            .is_some_and(|old_instance| is_metadata_edit_while_stopped(old_instance, instance))
        {
            // Such an edit needs no pass, so the comparison ignores the generation.
            old_digest.generation = digest.generation;
        }
        old_digest != digest
    }

    fn differing_instances(&self, new_digests: &Digests) -> Vec<InstanceId> {
        let changed_ids = new_digests
            .by_instance
            .iter()
            .filter(|(id, digest)| self.by_instance.get(*id) != Some(*digest))
            .map(|(id, _)| *id);
        let removed_ids = self.by_instance.keys().filter(|id| !new_digests.by_instance.contains_key(*id)).copied();
        changed_ids.chain(removed_ids).collect()
    }
}

/// Whether only the description or the `user.*` keys of a stopped instance were edited. That needs no pass, because
/// its next start reads them. A running instance needs a pass after any edit, because it records the generation of the
/// configuration that it runs with.
fn is_metadata_edit_while_stopped(old: &Instance, new: &Instance) -> bool {
    let is_idle = new.desired_run.intent == Intent::Stopped && new.is_settled() && new.phase() == Some(Phase::Stopped);
    is_idle && old.name == new.name && old.spec != new.spec && old.spec.is_same_except_user_metadata(&new.spec)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::instance::{Placement, Report};
    use basalt_model::{ClusterState, InstanceName, Timestamp, Version, testing};

    use super::*;

    const ME: NodeId = NodeId(1);

    /// Whether an instance in this phase gets a pass after `edit`. With `edits_profile`, its profile is edited too.
    fn needs_pass_after(phase: Phase, edit: impl Fn(&mut Instance), edits_profile: bool) -> bool {
        let mut instance = testing::instance("c1");
        let mut profile = testing::profile("default");
        let epoch = Epoch(1);
        let id = instance.id;
        let generation = instance.generation;
        let request = instance.desired_run.request_number;
        instance.placement = Placement::On { node: ME, epoch };
        instance.desired_run.intent = if phase.is_running_or_frozen() { Intent::Running } else { Intent::Stopped };
        instance.report = Some(Report {
            epoch,
            generation,
            phase,
            is_root_created: true,
            request_number: request,
            reason: None,
            at: Timestamp(1),
        });
        let mut state = ClusterState::default();
        state.projects.insert(instance.project.clone(), testing::project("default"));
        let mut view = |instance: &Instance, profile: &basalt_model::profile::Profile| {
            state.instances.insert(id, instance.clone());
            state.profiles.insert((profile.project.clone(), profile.name.clone()), profile.clone());
            StateView::new(Version(1), Arc::new(state.clone()))
        };
        let before = view(&instance, &profile);
        edit(&mut instance);
        instance.generation = generation.next();
        if edits_profile {
            profile.generation = profile.generation.next();
        }
        Digests::of(&before, ME).update_and_list_changed(&before, &view(&instance, &profile)) == [id]
    }

    fn set(key: &str) -> impl Fn(&mut Instance) {
        move |instance| drop(instance.spec.config.insert(key.to_owned(), "1".to_owned()))
    }

    #[test]
    fn metadata_edits_of_a_stopped_instance_need_no_pass() {
        assert!(!needs_pass_after(Phase::Stopped, set("user.note"), false));
        assert!(!needs_pass_after(Phase::Stopped, |instance| instance.spec.description = "new".into(), false));
        let edits_profile = true;
        assert!(needs_pass_after(Phase::Stopped, set("user.note"), edits_profile));
        for phase in [Phase::Running, Phase::Frozen, Phase::Failed] {
            assert!(needs_pass_after(phase, set("user.note"), false), "{phase:?}");
        }
    }

    #[test]
    fn any_other_change_with_a_metadata_edit_needs_a_pass() {
        let others: [fn(&mut Instance); 7] = [
            |instance| set("limits.cpu")(instance),
            |instance| instance.spec.devices = testing::root_disk("default"),
            |instance| instance.spec.profiles.clear(),
            |instance| instance.spec.ephemeral = true,
            |instance| instance.name = InstanceName::new("c2").unwrap(),
            |instance| instance.desired_run.request_number += 1,
            |instance| instance.placement = Placement::On { node: ME, epoch: Epoch(2) },
        ];
        for (number, other) in others.into_iter().enumerate() {
            let both = |instance: &mut Instance| {
                set("user.note")(instance);
                other(instance);
            };
            assert!(needs_pass_after(Phase::Stopped, both, false), "{number}");
        }
        assert!(needs_pass_after(Phase::Stopped, |_| {}, false), "a change of its project only counts the generation");
    }
}
