//! Commands that change the cluster, and the enum [`Command`], in which they are stored in the Raft log.
//!
//! Append variants; never reorder or rename them: the next version reads logs written by this one, and members of
//! different versions run together. A variant that older members do not know may only be proposed once the cluster's
//! feature level guarantees that all members know it (see [`Command::feature_level`]). `tests/golden.rs` pins the
//! encoding.

mod acl;
mod backup;
mod backup_target;
mod cluster;
mod failover;
mod identity;
mod image;
mod instance;
mod member;
mod network;
mod pool;
mod profile;
mod project;
mod snapshot;
mod volume;
mod warning;
mod zone;

pub use acl::AclCommand;
pub use backup::BackupCommand;
pub use backup_target::BackupTargetCommand;
pub use cluster::{ClusterCommand, Init};
pub use failover::FailoverCommand;
pub use identity::IdentityCommand;
pub use image::ImageCommand;
pub use instance::{EvacuationStep, InstanceCommand};
pub use member::MemberCommand;
pub use network::{Allocation, NetworkCommand};
pub use pool::PoolCommand;
pub use profile::ProfileCommand;
pub use project::ProjectCommand;
pub use snapshot::SnapshotCommand;
pub use volume::VolumeCommand;
pub use warning::WarningCommand;
pub use zone::ZoneCommand;

use serde::{Deserialize, Serialize};

pub use crate::access::AccessCommand;
pub use crate::address_set::AddressSetCommand;
use crate::change::{Change, ProjectObject};
pub use crate::generation::Expect;
pub use crate::pending::PendingCommand;
use crate::{ClusterState, ProjectName, device};

/// Declares all commands: the variants of [`Command`], each with the type that implements [`Change`].
macro_rules! commands {
    ($($(#[$attribute:meta])* $kind:ident($command:ty),)*) => {
        /// One change to the cluster.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $($(#[$attribute])* $kind($command)),*
        }

        impl Command {
            pub(crate) fn change(&self) -> &dyn Change {
                match self {
                    $(Command::$kind(command) => command),*
                }
            }
        }

        impl ClusterState {
            /// Returns the objects that belong to a project. They can be removed in this order once no instance, ACL
            /// rule or network peering refers to them.
            pub fn objects_in_project(&self, project: &ProjectName) -> Vec<ProjectObject<Command>> {
                let mut objects = Vec::new();
                $(for object in <$command>::project_objects(self, project) {
                    objects.push(object.map(Command::$kind));
                })*
                objects
            }

            /// Describes every invariant that the state violates.
            pub(crate) fn violations(&self) -> Vec<String> {
                let mut violations = Vec::new();
                $(<$command>::check_invariants(self, &mut violations);)*
                violations
            }
        }
    };
}

commands! {
    Cluster(ClusterCommand),
    Member(MemberCommand),
    Identity(IdentityCommand),
    Instance(InstanceCommand),
    Image(ImageCommand),
    Profile(ProfileCommand),
    Project(ProjectCommand),
    Network(NetworkCommand),
    Pool(PoolCommand),
    Snapshot(SnapshotCommand),
    Warning(WarningCommand),
    Acl(AclCommand),
    Zone(ZoneCommand),
    AddressSet(AddressSetCommand),
    Volume(VolumeCommand),
    Backup(BackupCommand),
    #[serde(rename = "Vault")]
    BackupTarget(BackupTargetCommand),
    Failover(FailoverCommand),
    Access(AccessCommand),
    // The per-member settings of pools and networks that do not exist yet.
    Pending(PendingCommand),
}

impl Command {
    /// Returns the feature level that the cluster must have reached before the command may be proposed.
    pub fn feature_level(&self) -> u32 {
        let change = self.change();
        // The devices that a command sets may need a higher level than the command itself.
        change.feature_level().max(change.devices().map_or(0, device::required_feature_level))
    }

    /// Whether the command frees disk space, or is a step that must complete before something can be removed, such as
    /// an owner's report or `Forget`, its confirmation of a deletion. If the disk of the Raft log is full, only such
    /// commands are accepted.
    pub fn is_allowed_on_full_disk(&self) -> bool {
        use crate::instance::Intent;
        if let Command::Access(command) = self {
            return command.is_allowed_on_full_disk();
        }
        matches!(
            self,
            Command::Instance(
                InstanceCommand::SetRun { intent: Intent::Deleted | Intent::Stopped, .. }
                    | InstanceCommand::Report { .. }
                    | InstanceCommand::Forget { .. }
                    | InstanceCommand::CommitMove { .. }
                    | InstanceCommand::AbortMove { .. }
                    | InstanceCommand::AbortRebuild { .. }
            ) | Command::Snapshot(
                SnapshotCommand::Delete { .. }
                    | SnapshotCommand::Taken { .. }
                    | SnapshotCommand::Failed { .. }
                    | SnapshotCommand::Forget { .. }
            ) | Command::Volume(
                VolumeCommand::Delete { .. } | VolumeCommand::DeleteSnapshot { .. } | VolumeCommand::Report { .. }
            ) | Command::Image(
                ImageCommand::Remove(_)
                    | ImageCommand::RemoveAlias(_)
                    | ImageCommand::Expire { .. }
                    | ImageCommand::DropHolder { .. }
            ) | Command::Pool(PoolCommand::Remove(_) | PoolCommand::Status { .. })
                | Command::Profile(ProfileCommand::Remove { .. })
                | Command::Project(ProjectCommand::Remove(_))
                | Command::Network(
                    NetworkCommand::Remove(_)
                        | NetworkCommand::RemoveForward { .. }
                        | NetworkCommand::RemoveBalancer { .. }
                        | NetworkCommand::RemovePeer { .. }
                )
                | Command::Pending(PendingCommand::Remove(_))
                | Command::Acl(AclCommand::Remove(_))
                | Command::AddressSet(AddressSetCommand::Remove(_))
                | Command::Zone(ZoneCommand::Remove(_) | ZoneCommand::RemoveRecord { .. })
                | Command::Identity(
                    IdentityCommand::RemoveCertificate(_)
                        | IdentityCommand::RevokeToken(_)
                        | IdentityCommand::DropExpired { .. }
                )
                | Command::Member(MemberCommand::Remove { .. } | MemberCommand::RemoveGroup(_))
                | Command::Warning(WarningCommand::Remove(_))
                | Command::Backup(BackupCommand::Delete { .. })
                | Command::BackupTarget(BackupTargetCommand::Remove(_) | BackupTargetCommand::End { .. })
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::instance::{Intent, StopMode};
    use crate::{InstanceId, Timestamp, testing};

    #[test]
    fn a_full_disk_accepts_all_steps_of_a_deletion_but_nothing_new() {
        let id = InstanceId(uuid::Uuid::from_u128(1));
        let run = |intent| InstanceCommand::SetRun {
            id,
            intent,
            restart: false,
            stop_mode: StopMode::default(),
            at: Timestamp(1),
        };
        let forget = InstanceCommand::Forget { id, epoch: crate::Epoch(1) };
        for step in [run(Intent::Stopped), run(Intent::Deleted), forget] {
            assert!(Command::Instance(step).is_allowed_on_full_disk());
        }
        let create = InstanceCommand::Create(Box::new(testing::instance("c1")));
        for other in [run(Intent::Running), create] {
            assert!(!Command::Instance(other).is_allowed_on_full_disk());
        }
    }
}
