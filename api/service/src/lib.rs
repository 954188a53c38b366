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

mod context;
mod download;
mod error;
pub mod event;
pub mod operation;
pub mod pull;
mod spawner;
pub mod spec;
pub mod wait;

pub use context::TaskContext;
pub use error::Error;
pub use spawner::{Spawner, detached};
