//! Errors of operations on this host's Open vSwitch.

use std::time::Duration;

/// Why an operation on the switch failed.
#[derive(thiserror::Error, Debug)]
pub enum Error {
    /// The database cannot be reached, or refuses.
    #[error("Open vSwitch: cannot {operation}")]
    Session {
        /// The attempted operation.
        operation: &'static str,
        /// The error of the session.
        source: crate::Error,
    },
    /// The database has no root row.
    #[error("Open vSwitch: its database is empty; `ovs-vsctl init` initialises it")]
    Uninitialised,
    /// The bridge does not exist.
    #[error("Open vSwitch: there is no bridge {bridge}; ovn-controller creates the integration bridge when it runs")]
    NoBridge { bridge: String },
    /// The device is a port that Basalt does not manage.
    #[error("Open vSwitch: interface {interface} is already a port that Basalt does not manage; it was not changed")]
    UnmanagedPort { interface: String },
    /// The name cannot be part of a bridge mapping.
    #[error("Open vSwitch: {name:?} cannot be part of a mapping; a valid name is not empty and contains no ':' or ','")]
    InvalidMappingName { name: String },
    /// The daemon has not applied the configuration in time.
    #[error("Open vSwitch: the change was not applied within {timeout:?}; is ovs-vswitchd running?")]
    NotApplied {
        /// The time limit.
        timeout: Duration,
    },
    /// The logical port is not up.
    #[error("Open vSwitch: logical port {iface_id} is not up after {timeout:?}: {why}")]
    NotUp {
        iface_id: String,
        /// The time limit.
        timeout: Duration,
        /// The state that the port has reached.
        why: String,
    },
}
