//! OVN networks on three nodes, with real packets: between nodes, to and from the outside world, through ACLs,
//! forwards, load balancers and peerings, and during faults and moves.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod acl;
mod connectivity;
mod diagnostics;
mod endpoint;
mod faults;
mod limits;
mod moves;
mod outage;
mod routing;
mod services;
mod switch_ports;
mod world;
