//! Which instances have to be looked at after a change of the cluster's state.

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Intent, LiveStage, Move};
use basalt_model::{Epoch, Generation, InstanceId, NodeId, StateView};

use crate::instance::desired;
use crate::volume::plan::{SnapshotRequest, requests};

/// Digest of the desired state of each instance on one member: an instance is looked at when its digest changes.
#[derive(Debug)]
pub(super) struct Digests {
    me: NodeId,
    held: BTreeMap<InstanceId, Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Digest {
    /// The owner's epoch.
    epoch: Epoch,
    /// Epoch of the destination of a move.
    target: Option<Epoch>,
    stage: Option<LiveStage>,
    configuration: Generation,
    request: u64,
    deleted: bool,
    snapshots: Vec<SnapshotRequest>,
}

impl Digest {
    fn of(view: &StateView, instance: &Instance) -> Self {
        Digest {
            epoch: instance.placement.owner().map_or(Epoch(0), |(_, epoch)| epoch),
            target: instance.placement.moving().map(|m| m.target_epoch),
            stage: instance.placement.moving().and_then(Move::stage),
            configuration: desired::configuration(view, instance),
            request: instance.run.request,
            deleted: instance.run.intent == Intent::Deleted,
            snapshots: requests(view, instance.id.into()),
        }
    }
}

impl Digests {
    pub(super) fn of(view: &StateView, me: NodeId) -> Self {
        Digests { me, held: view.concerning(me).map(|i| (i.id, Digest::of(view, i))).collect() }
    }

    /// Returns the instances that are new, changed or gone in `now`, the state after `before`.
    pub(super) fn follow(&mut self, before: &StateView, now: &StateView) -> Vec<InstanceId> {
        let changed = match now.instances.changed_since(&before.instances) {
            Some(changed) => changed.into_iter().filter(|id| self.refresh(now, *id)).collect(),
            None => {
                let new = Digests::of(now, self.me);
                let differing = self.differing(&new);
                *self = new;
                differing
            }
        };
        debug_assert!(self.differing(&Digests::of(now, self.me)).is_empty(), "a change was missed: {changed:?}");
        changed
    }

    /// Updates the digest of one instance. Returns whether it changed.
    fn refresh(&mut self, now: &StateView, id: InstanceId) -> bool {
        let instance = now.instances.get(&id).filter(|instance| instance.placement.concerns(self.me));
        match instance.map(|instance| Digest::of(now, instance)) {
            Some(digest) => self.held.insert(id, digest.clone()).as_ref() != Some(&digest),
            None => self.held.remove(&id).is_some(),
        }
    }

    fn differing(&self, now: &Digests) -> Vec<InstanceId> {
        let changed = now.held.iter().filter(|(id, digest)| self.held.get(*id) != Some(*digest)).map(|(id, _)| *id);
        let gone = self.held.keys().filter(|id| !now.held.contains_key(*id)).copied();
        changed.chain(gone).collect()
    }
}
