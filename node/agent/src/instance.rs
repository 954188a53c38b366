//! Instances on this host. Each has a task that brings its actual state to the desired state.
//!
//! ```text
//!   task --> desired (replicated state) --+
//!     |                                   +--> plan --> execute --> spec --> drivers, pools, networks
//!     '----> observe (this host) ---------+
//! ```

pub(super) mod autostart;
pub(super) mod boot;
pub mod desired;
pub mod end;
mod execute;
pub(super) mod id_map;
mod memory;
pub(super) mod observe;
pub mod plan;
mod requirements;
mod revive;
mod root;
pub(super) mod root_size;
pub mod sample;
pub mod shutdown;
pub(super) mod snapshot;
pub(super) mod spec;
pub(super) mod task;
mod templates;
