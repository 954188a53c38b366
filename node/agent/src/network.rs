//! Networks on this host: bridges and their interface rules, proxies in the firewall, the host's part in OVN networks,
//! traffic sums, and DNS zones.

mod acl;
pub mod bridges;
mod filter;
pub mod ovn;
mod proxies;
pub mod traffic;
pub(crate) mod unknown_guests;
pub mod zones;
