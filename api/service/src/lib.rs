//! What the API does, apart from serving HTTP: one module per object, with one function per request.
//!
//! ```text
//!   basalt_api --Call, typed request--> instance, volume, network, ... --> commands, ports of this member
//!   controllers ----------------------> TaskContext: operations, events, image downloads, waits for state changes
//! ```
//!
//! **Purpose.** A function takes a [`Call`] (caller, state view, common parameters) and a request, checks it, proposes
//! commands, and returns an [`outcome`]. Work that outlives a request or a controller pass runs as an operation.
//!
//! **Invariants.** Errors have a kind, which `basalt_api` maps to a status code. Only commands change the replicated
//! state, and this crate chooses the ids, timestamps, MAC addresses and subnets in them. It does not place instances,
//! and reads nothing from the host except facts about network interfaces. An operation lives in the memory of one
//! member, and its id contains that member's `NodeId`.
//!
//! **Failure.** When a member dies, its operations are lost, but the changes that they proposed remain in the
//! replicated state. A wait for a change to take effect fails when the quorum has been lost for a minute. It also
//! fails when the instance's owner is offline, unless it waits for a move.

pub mod access;
// Delays a response until the members have applied the change.
pub mod await_applied;
pub mod backup;
pub mod backup_target;
// A host that is not yet in a cluster, and the creation of a cluster.
pub mod bootstrap;
pub mod call;
pub mod certificate;
pub mod cluster;
pub mod cluster_address;
mod context;
pub mod doctor;
mod download;
mod error;
pub mod etag;
pub mod event;
pub mod filter;
// Changes that a guest may make to its own instance.
pub mod guest;
// Keeps users with a role on a project from gaining access to the host.
mod host_access;
pub mod identity;
pub mod image;
pub mod image_quota;
// Keeps a client from deleting an instance or volume after another server has received an incomplete copy of it.
mod incomplete_copies;
pub mod instance;
// How operations refer to an instance.
mod instance_resource;
// Placement requests that only the leader can answer.
mod leader;
// Hides the load of members from callers that may not inspect it.
pub mod load;
// Sends requests to the API of other members.
pub mod members;
// Copies instances and volumes to and from other servers.
mod migration;
// Shows and aborts the moves of instances that are in progress.
pub mod moves;
pub mod network;
mod object_lock;
pub mod operation;
pub mod outcome;
// Two-step creation of pools and networks, for LXD and Incus clients.
mod pending;
pub mod pool;
pub mod profile;
pub mod project;
// Assesses the failover, standby copies and backups of instances.
pub mod protection;
// Downloads images from other servers.
pub mod pull;
pub mod redact;
pub mod render;
// Refuses to shrink the root disk of a stopped instance below the space that it uses.
mod root_size;
// Which disks of an instance its backups and snapshots include.
mod saved_disks;
// Single-use secrets for downloads and uploads of images.
mod secret;
pub mod server;
mod service;
pub mod snapshot;
// Matches the snapshots of a copy with those of its source.
mod snapshot_identity;
mod spawner;
pub mod spec;
pub mod token;
// Shows one-time tokens as operations, as the LXD API does.
pub mod token_operation;
// Audit records for a request's effects on other objects.
mod trace;
pub mod volume;
// How responses, operations and events refer to a volume.
pub mod volume_resource;
pub mod wait;

pub use call::Call;
pub use context::TaskContext;
pub use error::Error;
pub use service::{Ports, Service};
pub use spawner::{Spawner, spawn_detached};
