//! Networks on this host: bridges and the firewall rules of their interfaces, proxy devices that the firewall
//! implements with NAT, the host's part in OVN networks, traffic accounting, and DNS zones.

mod acl;
pub mod bridges;
// Rate limits and filters of the guests' interfaces on bridges.
mod filter;
pub mod ovn;
mod proxies;
pub mod traffic;
// Protects guests that run on this host but are missing from the cluster's state.
pub(crate) mod unknown_guests;
pub mod zones;
