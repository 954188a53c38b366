//! Instances on this host. Each has a task that brings its actual state to the desired state.
//!
//! ```text
//!   task --> desired (replicated state) --+
//!     |                                   +--> plan --> execute --> spec --> drivers, pools, networks
//!     '----> observe (this host) ---------+
//! ```

pub(super) mod autostart;
// Records the host's latest boot, for `boot.autostart`.
pub(super) mod boot;
pub mod desired;
// Detects guests that end without a request.
pub mod end;
mod execute;
pub(super) mod id_map;
// The saved memory of virtual machines.
mod memory;
pub(super) mod observe;
pub mod plan;
mod requirements;
// Restarts paused guests that were killed when the member's lease expired.
mod revive;
// New root volumes, and the volumes that they replace.
mod root;
pub(super) mod root_size;
// Samples the resource usage of running guests.
pub mod sample;
// Stops guests when the host shuts down.
pub mod shutdown;
pub(super) mod snapshot;
// Builds the driver's guest specification from the instance's configuration.
pub(super) mod spec;
pub(super) mod task;
// Renders the file templates of an image in the guest.
mod templates;
