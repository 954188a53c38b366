//! What the API does, apart from serving HTTP: one module per object, with one function per request.
//!
//! ```text
//!   basalt_api --Call, typed request--> instance, volume, network, ... --> commands, ports of this member
//!   controllers ----------------------> TaskContext: operations, events, pull, wait
//! ```
//!
//! **Purpose.** A function takes a [`Call`] (caller, state view, common parameters) and a request, checks it, proposes
//! commands, and returns an [`outcome`]. Work that outlives a request or a controller pass runs as an operation.
//!
//! **Invariants.** Errors have a kind, which `basalt_api` maps to a status code. Only commands change the model, and this
//! crate chooses their ids, timestamps, MAC addresses and subnets. It does not place instances, and of the host it reads only
//! facts about network interfaces. Operations live in the memory of one member; their ids contain its number.
//!
//! **Failure.** When a member dies, its operations are lost, but the changes that they proposed remain in the
//! replicated state. A wait fails when the quorum has been lost for a minute and, except for moves, when the instance's
//! owner is offline.

pub mod access;
// Delays a response until the members have applied the change.
pub mod await_applied;
pub mod backup;
pub mod backup_target;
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
// Keeps a client from deleting an original of which another server has an incomplete copy.
mod incomplete_copies;
pub mod instance;
// How operations refer to an instance.
mod instance_resource;
// Placement requests that only the leader can answer.
mod leader;
// Hides the load of members from callers that may not inspect it.
pub mod load;
pub mod members;
mod migration;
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
