//! The vocabulary of a Basalt cluster and the state machine that Raft replicates.
//!
//! ```text
//!   Command --apply--> ClusterState --view--> state for controllers, agents and the API
//! ```
//!
//! **Purpose.** Defines in one place what the cluster *is*: its records, the commands that change them and the
//! queries on them, in terms of the ids, names and keys of `basalt_schema`. No tokio, no disk, no network.
//!
//! **Invariants.** [`ClusterState::apply`] is a pure function of the state and the command: no clock, no randomness, no
//! environment, no iteration order of hash maps. It validates and never chooses: ids, placement, addresses and
//! timestamps are part of the command. A refusal is an ordinary result ([`Rejected`]), the same on every replica.
//! [`invariant::check`] defines what holds after every apply.
//!
//! **Failure.** Refusals are the only failures. A panic in `apply` is a bug, and property tests look for it.

pub mod access;
pub mod acl;
pub mod address_set;
pub mod apply;
pub mod backup;
pub mod backup_target;
// Devices that bind an instance to its member.
mod bound_devices;
pub mod ca_rotation;
// The trait that the command type of each kind of object implements.
pub mod change;
pub mod codec;
pub mod command;
pub mod cpu;
mod cpu_baseline;
// Pure functions that decide what a controller or an agent should propose next.
pub mod decision;
pub mod device;
pub mod evacuation;
// Private keys that release 0.1.0 stored, and so exposed, as part of a certificate.
pub mod exposed_keys;
pub mod failover;
// Disks and interfaces that cannot be detached from a microVM until it stops.
pub mod held_device;
pub mod identity;
pub mod image;
// Names that are only valid within a project.
pub mod in_project;
pub mod instance;
pub mod invariant;
pub mod member;
pub mod microvm;
pub mod network;
// Enforces `restricted.snapshots` for the commands that add snapshots.
mod new_snapshots;
pub mod pem;
// Pools and networks that are created in two steps: first defined for each member, then created in the whole cluster.
pub mod pending;
pub mod pool;
// The traits through which services access the cluster.
pub mod port;
pub mod profile;
pub mod project;
pub mod quota;
pub mod reason;
pub mod rejected;
pub mod restriction;
mod root_size;
pub mod secrets;
pub mod snapshot;
pub mod snapshot_group;
mod standby;
pub mod state;
pub mod table;
// Where a user wants an instance to be placed.
pub mod target;
pub mod testing;
mod traffic;
pub mod view;
pub mod vm_rules;
pub mod volume;
pub mod warning;

pub use address_set::SetKey;
pub use apply::Applied;
pub use basalt_schema::{
    architecture, cloud_init, generation, hardware, id, id_map, keys, kind, level, limit, mount, schedule,
};
pub use command::Command;
pub use generation::{Epoch, Generation, Timestamp, Version};
pub use id::{
    AclName, AliasName, BackupName, BackupTargetName, Fingerprint, GroupName, InstanceId, InstanceName, Mac,
    MemberName, NetworkName, NodeId, PeerName, PoolName, ProfileName, ProjectName, RecordName, SetName, SnapshotId,
    SnapshotName, TokenId, VolumeId, VolumeName, WarningId, ZoneName,
};
pub use in_project::{AclKey, AliasKey, ImageKey, InProject, NetworkKey};
pub use port::{Cluster, ProposeError, ReadError};
pub use rejected::Rejected;
pub use state::ClusterState;
pub use table::Table;
pub use view::StateView;
