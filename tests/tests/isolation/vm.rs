//! The VMs of a tenant are confined like its containers, also when they move to another member.

use std::net::IpAddr;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, image, migration, require};

use super::{Guests, INTERNET, MANAGEMENT_SUBNET, Machine, PORT, Site, create_projects, run, soon};
use crate::ovn::endpoint::{Expected, expect_all};
use crate::ovn::world::World;

#[test]
#[ignore = "make deep"]
fn guests_stay_confined_through_moves() {
    require!(facility::containers());
    require!(facility::live_migration());
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    migration::import_busybox(&bed).unwrap();
    let site = Site::new(&bed);
    create_projects(&bed, "basaltbr0");
    run(&bed, "project set s restricted=true");
    let mut guests = Guests::launch(&bed, "basaltbr0", 1, Expected::Refused);
    launch_vm(&bed, &guests);
    for member in &bed.nodes {
        if member.name != bed.nodes[0].name {
            run(&bed, &format!("move v1 --project t --target {}", member.name));
        }
        assert_vm_is_confined(&bed, &site, &guests);
        let resolves = |name: &str| in_vm(&bed, &format!("nslookup {name}.basalt")).is_ok();
        soon("the VM resolves its project", || resolves("sibling-basaltbr0.t"));
        assert!(!resolves("neighbour-basaltbr0.s"));
    }

    run(&bed, &format!("move tenant-basaltbr0 --project t --target {}", bed.nodes[1].name));
    guests.tenant = Machine::of_guest(&bed, "t", "tenant-basaltbr0");
    // It has the controls for the VM's denials too.
    expect_all(&guests.cases(&site));
}

#[test]
#[ignore = "make deep"]
fn a_vm_on_ovn_stays_confined_through_a_move() {
    require!(facility::ovn());
    require!(facility::live_migration());
    let world = World::new();
    let bed = &world.bed;
    let site = Site::new(bed);
    world.inner();
    run(bed, &format!("network set outside security.protected_subnets={MANAGEMENT_SUBNET}"));
    create_projects(bed, "basaltbr0,inner");
    run(bed, "project set s restricted=true");
    let guests = Guests::launch(bed, "inner", 1, Expected::Silent);
    launch_vm(bed, &guests);
    assert_vm_is_confined(bed, &site, &guests);
    // This member has no guest on the network yet, and so none of its flows.
    run(bed, &format!("move v1 --project t --target {}", bed.nodes[2].name));
    assert_vm_is_confined(bed, &site, &guests);
    // It has the controls for the VM's denials too.
    world.expect_all(&guests.cases(&site));
}

/// Starts the VM `v1` of project `t` on the first member.
fn launch_vm(bed: &Testbed, guests: &Guests) {
    let file = bed.dir().join("tiny.tar.gz");
    image::machine(&file).unwrap();
    run(bed, &format!("image import {} --alias tiny", file.display()));
    let place = format!("--project t --network {} --target {}", guests.network, bed.nodes[0].name);
    run(bed, &format!("launch tiny v1 --vm {place} {}", migration::SMALL.join(" ")));
}

fn in_vm(bed: &Testbed, script: &str) -> anyhow::Result<String> {
    bed.nodes[0].basalt(&["exec", "v1", "--project", "t", "--", "sh", "-c", script])
}

/// Connects to all addresses at once, until those that the VM may reach answer. The others must never answer.
fn assert_vm_is_confined(bed: &Testbed, site: &Site, guests: &Guests) {
    let allowed = [INTERNET, guests.sibling.addresses].concat();
    let denied = [&site.members[0], &site.members[1], &site.router, &guests.neighbour, &guests.provider];
    let denied = denied.iter().flat_map(|machine| machine.addresses);
    let probe = |address: IpAddr| format!("(nc -w 3 {address} {PORT} | grep -q . && echo {address}) & ");
    let script = allowed.iter().copied().chain(denied).map(probe).collect::<String>() + "wait";
    soon("the VM reaches the internet and its project", || {
        let output = in_vm(bed, &script).unwrap_or_default();
        let reached: Vec<IpAddr> = output.lines().map(|line| line.parse().unwrap()).collect();
        assert!(reached.iter().all(|address| allowed.contains(address)), "the VM reaches {reached:?}");
        reached.len() == allowed.len()
    });
}
