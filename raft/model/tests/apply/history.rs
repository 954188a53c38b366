//! Checks over a sequence of commands.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::Intent;
use basalt_model::{ClusterState, InstanceId, NodeId, Timestamp, VolumeId};
use proptest::prelude::*;

/// What no command may revert.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Every member id there ever was, with the certificate it came with.
    ids: BTreeMap<NodeId, Timestamp>,
    next_node: u64,
    gone: BTreeSet<InstanceId>,
    gone_volumes: BTreeSet<VolumeId>,
}

impl History {
    pub(crate) fn check(&mut self, before: &ClusterState, after: &ClusterState) -> Result<(), TestCaseError> {
        prop_assert!(after.next_node_id >= self.next_node, "the counter of members went backwards");
        self.next_node = after.next_node_id;
        for id in after.members.keys().filter(|id| !before.members.contains_key(*id)) {
            prop_assert!(self.ids.insert(*id, Timestamp(1)).is_none(), "member id {id} was used twice");
        }
        prop_assert!(after.feature_level >= before.feature_level);
        // What went with its member can be recovered.
        self.gone.retain(|id| !before.lost_volumes.contains_key(&VolumeId::from(*id)));
        self.gone_volumes.retain(|id| !before.lost_volumes.contains_key(id));
        let back = after.instances.keys().find(|id| self.gone.contains(id));
        prop_assert!(back.is_none(), "an instance has come back from the dead: {:?}", back);
        for (id, old) in before.instances.iter() {
            let Some(new) = after.instances.get(id) else {
                prop_assert!(self.gone.insert(*id), "instance {id} was gone before");
                continue;
            };
            prop_assert!(
                new.generation >= old.generation && new.desired_run.request_number >= old.desired_run.request_number
            );
            prop_assert!(new.desired_run.start_number >= old.desired_run.start_number);
            if let Some((node, epoch)) = old.placement.owner() {
                let (new_node, new_epoch) = new.placement.owner().expect("a home is never lost");
                prop_assert!(new_epoch > epoch || (new_epoch, new_node) == (epoch, node), "moved under one epoch");
            }
            if old.desired_run.intent == Intent::Deleted {
                prop_assert_eq!(new.desired_run.intent, Intent::Deleted);
            }
            if let (Some(was), Some(is)) = (old.current_report(), new.current_report()) {
                prop_assert!((is.request_number, is.at) >= (was.request_number, was.at), "an older report has won");
            }
        }
        self.check_volumes(before, after)
    }

    fn check_volumes(&mut self, before: &ClusterState, after: &ClusterState) -> Result<(), TestCaseError> {
        let back = after.volumes.keys().find(|id| self.gone_volumes.contains(id));
        prop_assert!(back.is_none(), "a storage volume has come back from the dead: {:?}", back);
        for (id, old) in before.volumes.iter() {
            let Some(new) = after.volumes.get(id) else {
                prop_assert!(self.gone_volumes.insert(*id), "storage volume {id} was gone before");
                continue;
            };
            prop_assert_eq!((&new.pool, &new.project), (&old.pool, &old.project));
            if new.owner != old.owner {
                prop_assert!(new.epoch > old.epoch, "storage volume {id} moved under one epoch");
                prop_assert!(
                    after.instances_using(new).next().is_some(),
                    "storage volume {id} moved without an instance"
                );
            }
            prop_assert!(new.generation >= old.generation && new.job.number >= old.job.number);
            prop_assert!(
                old.is_not_being_deleted() || !new.is_not_being_deleted(),
                "storage volume {id} was to be deleted"
            );
        }
        Ok(())
    }
}
