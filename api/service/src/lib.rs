//! Long-running work of a member: image downloads, and waits for an instance's owner to finish a request.
//!
//! ```text
//!   basalt_api (handlers) ----.                    .--> Cluster port (propose, view)
//!   node (controllers) -------+--> TaskContext ----+--> Images, Remotes, Transfers (implemented by the node)
//!                                    |             '--> Operations --> EventHub --> listeners
//!                                    '--> pull, wait
//! ```
//!
//! **Purpose.** Work that outlives the request or the controller pass that started it. Both use the same code, and
//! users see both as operations. Helpers for such work are here too: clock, snapshot names, secrets.
//!
//! **Invariants.** No HTTP: errors have a kind, which `basalt_api` maps to a status code. Only commands change the
//! model. Operations live in the memory of one member; their ids contain its number.
//!
//! **Failure.** When a member dies, its operations are lost, but the changes that they proposed remain in the
//! replicated state. A wait fails when the quorum has been lost for a minute and, except for moves, when the instance's
//! owner is offline.

pub mod access;
pub mod await_applied;
pub mod backup;
pub mod backup_target;
pub mod bootstrap;
pub mod call;
pub mod certificate;
pub mod cluster;
pub mod cluster_address;
mod context;
mod download;
mod error;
pub mod etag;
pub mod event;
pub mod filter;
pub mod guest;
pub mod identity;
pub mod image;
pub mod instance;
mod instance_resource;
mod leader;
pub mod members;
mod migration;
pub mod moves;
pub mod network;
mod object_lock;
pub mod operation;
pub mod outcome;
mod pending;
pub mod pool;
pub mod profile;
pub mod project;
pub mod pull;
pub mod render;
mod secret;
pub mod server;
mod service;
mod spawner;
pub mod spec;
pub mod token;
pub mod token_operation;
pub mod volume;
pub mod volume_resource;
pub mod wait;

pub use call::Call;
pub use context::TaskContext;
pub use error::Error;
pub use service::{Ports, Service};
pub use spawner::{Spawner, detached};
