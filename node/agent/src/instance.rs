//! Instances on this host. Each has a task that brings its actual state to the desired state.
//!
//! The task uses these modules in each pass:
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
// Detects guests that stop without a request: by a shutdown from inside, or by a crash.
pub mod end;
mod execute;
// Assigns the host uids and gids of containers.
pub(super) mod id_map;
// The saved memory of virtual machines.
mod memory;
pub(super) mod observe;
pub mod plan;
// Checks an instance's requirements before it starts, including those that its image declares.
mod requirements;
// Restarts paused guests that were killed when the member's lease expired.
mod revive;
// New root volumes, and the volumes that they replace.
mod root;
// Resizes the root volumes of stopped containers.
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
