//! Applies commands to the state. The proposer makes all decisions, such as placement; apply only validates them.
//!
//! The commands for each kind of object implement the trait `Change`, either in a submodule here or, if there is little
//! code, next to the object's record type. Each handler checks everything before it changes anything, so a refused
//! command leaves the state unchanged.

mod access;
mod acl;
mod address;
mod backup;
mod backup_target;
mod ca_rotation;
mod cluster;
mod copy;
// Protects the source of an unfinished copy or refresh.
mod copy_source;
mod create;
mod evacuation;
// The configuration key that names the member from which an instance was evacuated.
mod evacuation_mark;
mod failover;
mod group_move;
mod identity;
mod image;
mod instance;
// The disks of instances that were deleted while their member was fenced.
mod leftover;
mod limits;
// Network forwards, load balancers and peerings.
mod listen;
mod lookup;
mod member;
mod network;
mod pool;
mod profile;
mod project;
mod rebuild;
mod refresh;
// Moves of instances to another member, pool or project.
mod relocate;
mod removal;
// Updates the records that refer to a renamed object.
mod renamed;
mod restore;
// Requests to start and stop guests, and their owners' reports.
mod run;
mod snapshot;
// Snapshots and backups of an instance that include its storage volumes.
mod snapshot_group;
// The life cycle of snapshots.
mod snapshot_stage;
mod spec;
mod standby;
mod volume;
mod warning;
mod zone;

use serde::{Deserialize, Serialize};

use crate::change::Scope;
use crate::rejected::{Outcome, already_exists, check_generation, invalid, next_generation, not_found};
use crate::{ClusterState, Command, Rejected, Version};

/// Result of an applied command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// Index of the command in the Raft log. The caller of [`ClusterState::apply`] provides it.
    pub version: Version,
}

impl ClusterState {
    /// Applies one command. The result depends only on the state and the command. A refused command changes nothing.
    pub fn apply(&mut self, command: &Command) -> Result<(), Rejected> {
        let old_state = (!self.volumes.is_empty() && self.has_shared_pools()).then(|| self.clone());
        self.apply_change(command)?;
        if let Some(old_state) = old_state {
            // A volume in a shared pool is assigned to the member of the instances that use it. If that is refused, the
            // command is undone.
            volume::shared::assign_to_instance_members(self, &old_state)
                .inspect_err(|_| self.clone_from(&old_state))?;
        }
        // An instance's snapshot can include snapshots of its storage volumes. Bring their stage, such as pending,
        // ready or deleting, into line with that of the instance's snapshot.
        snapshot_group::propagate_stages(self);
        Ok(())
    }

    fn apply_change(&mut self, command: &Command) -> Result<(), Rejected> {
        let is_init = matches!(command, Command::Cluster(crate::command::ClusterCommand::Init(_)));
        if !is_init && command.feature_level() > self.feature_level {
            return Err(Rejected::FeatureLevel {
                required_level: command.feature_level(),
                current_level: self.feature_level,
            });
        }
        let change = command.change();
        // The scope names the projects whose limits the command could violate.
        match change.scope(self) {
            Scope::Nothing => change.apply(self),
            scope => {
                // Limits apply to the state after the change; a refused change must be undone completely.
                let old_state = self.clone();
                let outcome = change.apply(self).and_then(|()| {
                    // If the change lowers a running VM's limits, record that the VM still occupies the old amounts.
                    limits::record_retained(&old_state, self, &scope);
                    limits::check(&old_state, self, &scope)
                });
                if outcome.is_err() {
                    *self = old_state;
                }
                outcome
            }
        }
    }
}
