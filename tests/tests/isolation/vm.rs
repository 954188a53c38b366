//! A tenant's VM and container stay confined when they move to another member.

use std::net::IpAddr;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, image, migration, require};

use super::{Guests, INTERNET, Machine, PORT, Site, create_projects, run, soon};
use crate::ovn::endpoint::{Expected, expect_all};

#[test]
#[ignore = "make deep"]
fn guests_stay_confined_through_moves() {
    require!(facility::containers());
    require!(facility::live_migration());
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    let [first, second] = &bed.nodes[..] else { panic!("two nodes") };
    migration::import_busybox(&bed).unwrap();
    let file = bed.dir().join("tiny.tar.gz");
    image::machine(&file).unwrap();
    run(&bed, &format!("image import {} --alias tiny", file.display()));
    let site = Site::new(&bed);
    create_projects(&bed, "basaltbr0");
    run(&bed, "project set s restricted=true");
    let mut guests = Guests::launch(&bed, "basaltbr0", 1, Expected::Refused);
    run(&bed, &format!("launch tiny v1 --vm --project t --target {} {}", first.name, migration::SMALL.join(" ")));

    let in_vm = |script: &str| first.basalt(&["exec", "v1", "--project", "t", "--", "sh", "-c", script]);
    let connects = |address: IpAddr| in_vm(&format!("nc -w 2 {address} {PORT}")).is_ok_and(|text| !text.is_empty());
    for member in [first, second] {
        if member.name != first.name {
            run(&bed, &format!("move v1 --project t --target {}", member.name));
        }
        for address in INTERNET.into_iter().chain(guests.sibling.addresses) {
            soon(&format!("the VM reaches {address}"), || connects(address));
        }
        let denied = [&site.members[0], &site.members[1], &site.router, &guests.neighbour, &guests.provider];
        for address in denied.iter().flat_map(|machine| machine.addresses) {
            assert!(!connects(address), "on {}, the VM reaches {address}", member.name);
        }
        let resolves = |name: &str| in_vm(&format!("nslookup {name}.basalt")).is_ok();
        soon("the VM resolves its project", || resolves("sibling-basaltbr0.t"));
        assert!(!resolves("neighbour-basaltbr0.s"));
    }

    run(&bed, &format!("move tenant-basaltbr0 --project t --target {}", second.name));
    guests.tenant = Machine::of_guest(&bed, "t", "tenant-basaltbr0");
    // It has the controls for the VM's denials too.
    expect_all(&guests.cases(&site));
}
