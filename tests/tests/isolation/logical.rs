//! The matrix on an OVN network that the provider shares with its tenants.

use std::net::{IpAddr, SocketAddr};

use basalt_tests::{facility, require};

use super::{Guests, MANAGEMENT_SUBNET, PORT, Site, create_projects, run, soon, tcp};
use crate::ovn::endpoint::{Case, Expected, expect_all};
use crate::ovn::world::World;

#[test]
fn tenants_are_confined_on_ovn() {
    require!(facility::ovn());
    let world = World::new();
    let bed = &world.bed;
    let site = Site::new(bed);
    world.inner();
    run(bed, &format!("network set outside security.protected_subnets={MANAGEMENT_SUBNET}"));
    create_projects(bed, "basaltbr0,inner");
    let guests = Guests::launch(bed, "inner", 1, Expected::Silent);
    let Guests { tenant, sibling, neighbour, provider, .. } = &guests;
    let is_resolved = |name: &str, address: IpAddr| {
        tenant.resolves(guests.gateways[0], &format!("{name}-inner.basalt"), &address.to_string())
    };
    soon("control: a tenant resolves its project", || is_resolved("sibling", sibling.addresses[0]));
    assert!(!is_resolved("provider", provider.addresses[0]));
    assert!(!is_resolved("neighbour", neighbour.addresses[0]));

    expect_all(&[tcp("not restricted yet", neighbour, site.router.addresses[0], Expected::Passes)]);
    run(bed, "project set s restricted=true");
    world.expect_all(&guests.cases(&site));
    guests.cannot_forge();

    let listen = IpAddr::from([198, 51, 100, 7]);
    run(bed, &format!("network forward create inner {listen}"));
    run(bed, &format!("network forward port add inner {listen} tcp 80 {} {PORT}", provider.addresses[0]));
    let forward = Case { to: SocketAddr::new(listen, 80), ..tcp("a forward", tenant, listen, Expected::Passes) };
    // A tenant can set the ACLs of its own interfaces.
    run(bed, "network acl create open");
    run(bed, "network acl rule add open egress action=allow");
    run(bed, "network acl rule add open ingress action=allow");
    run(bed, "config device set tenant-inner eth0 security.acls=open --project t");
    expect_all(&[forward]);
    guests.can_be_opened(bed, &site);
}
