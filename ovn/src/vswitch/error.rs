//! Errors of operations on this host's Open vSwitch.

use std::time::Duration;

/// Why an operation on the switch failed.
#[derive(thiserror::Error, Debug)]
pub enum Error {
    /// The switch's database cannot be reached, or refuses the request.
    #[error("Open vSwitch: cannot {operation}")]
    Session {
        /// The attempted operation.
        operation: &'static str,
        /// The error of the OVSDB session.
        source: crate::Error,
    },
    /// The database has no row in its root table, `Open_vSwitch`.
    #[error("Open vSwitch: its database is empty; `ovs-vsctl init` initialises it")]
    Uninitialised,
    /// The bridge does not exist.
    #[error("Open vSwitch: there is no bridge {bridge}; ovn-controller creates the integration bridge when it runs")]
    NoBridge { bridge: String },
    /// The network interface is already a port of the switch, and Basalt does not manage that port.
    #[error("Open vSwitch: interface {interface} is already a port that Basalt does not manage; it was not changed")]
    UnmanagedPort { interface: String },
    /// The name of an uplink network or a bridge cannot be used in OVN's setting `ovn-bridge-mappings`.
    #[error("Open vSwitch: {name:?} cannot be part of a mapping; a valid name is not empty and contains no ':' or ','")]
    InvalidMappingName { name: String },
    /// `ovs-vswitchd` has not applied the configuration in time.
    #[error("Open vSwitch: the change was not applied within {timeout:?}; is ovs-vswitchd running?")]
    NotApplied {
        /// The time limit.
        timeout: Duration,
    },
    /// The logical port is not up.
    #[error("Open vSwitch: logical port {iface_id} is not up after {timeout:?}: {why}")]
    NotUp {
        /// The name of the logical port in OVN, which is the `iface-id` of its interface in the switch.
        iface_id: String,
        /// The time limit.
        timeout: Duration,
        /// The state that the port has reached.
        why: String,
    },
}
