//! OVN networks on three nodes, with real packets: between nodes, to and from the outside world, through ACLs,
//! forwards, load balancers and peerings, and during faults and moves.
//!
//! Cases without faults or moves share two clusters, as OVN and its switches take long to start.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod acl;
mod connectivity;
mod diagnostics;
pub(crate) mod endpoint;
mod faults;
mod limits;
mod moves;
mod outage;
mod routing;
mod services;
mod switch_ports;
mod tenants;
pub(crate) mod world;

use basalt_tests::{facility, require};

use self::world::World;

#[test]
fn guests_are_connected() {
    require!(facility::ovn());
    World::new().check(&[
        ("connectivity", connectivity::containers_on_different_nodes_reach_each_other),
        ("NAT", connectivity::the_uplink_translates_addresses),
        ("limits", limits::interface_limits_are_enforced),
        ("tenants", tenants::a_tenant_has_its_own_subnet_and_traffic_limit),
        ("bridge as uplink", routing::a_managed_bridge_can_be_the_uplink),
        // Last, as it deletes the uplink.
        ("switch ports", switch_ports::each_guest_has_one_port),
    ]);
}

#[test]
fn traffic_is_filtered_routed_and_traced() {
    require!(facility::ovn());
    World::new().check(&[
        ("ACLs", acl::acls_decide_what_passes),
        ("services", services::forwards_load_balancers_and_peerings),
        ("routes", routing::internal_addresses_are_reachable_from_outside),
        // Last, as it kills a switch.
        ("diagnostics", diagnostics::operators_see_paths_and_problems),
    ]);
}
