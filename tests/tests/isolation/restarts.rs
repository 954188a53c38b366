//! A tenant is confined from its first packet on, after its host has booted and after a failover.
//!
//! The test could only send packets once a guest is up. So the guests themselves keep connecting from their start on, and
//! write down who has answered.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, migration, require, wait};
use serde_json::Value;

use super::{Guests, INTERNET, Machine, PORT, Site, create_projects, run, soon, tcp};
use crate::ovn::endpoint::{Case, Expected, expect_all};
use crate::ovn::world::TIMEOUT;

/// A guest that records the answers from the internet in `/internet`, and those from the management network and from its
/// member in `/protected`.
struct Prober<'a> {
    node: &'a Node,
    project: &'static str,
    name: &'static str,
}

impl Prober<'_> {
    fn shell(&self, script: &str) -> anyhow::Result<String> {
        self.node.basalt(&["exec", self.name, "--project", self.project, "--", "sh", "-ec", script])
    }

    /// Makes the guest probe now, and in each later boot.
    fn install(&self, site: &Site) {
        let targets = [
            (INTERNET[0], "internet"),
            (site.router.addresses[0], "protected"),
            (site.members[0].addresses[0], "protected"),
        ];
        let probes = targets.map(|(address, file)| format!("nc -w 1 {address} {PORT} >>/{file}")).join("; ");
        let script = format!(
            "touch /internet /protected
             echo 'while :; do {probes}; sleep 0.1; done </dev/null 2>/dev/null' >/probe
             echo '::respawn:/bin/sh /probe' >>/etc/inittab
             kill -HUP 1"
        );
        self.shell(&script).unwrap();
    }

    /// Waits for a new answer in one of its files.
    fn wait_for_answer(&self, file: &str) {
        let what = format!("{} gets an answer in /{file}", self.name);
        wait::until(&what, TIMEOUT, || self.shell(&format!(": >/{file}")).map(Some)).unwrap();
        wait::until(&what, TIMEOUT, || self.shell(&format!("test -s /{file}")).map(Some)).unwrap();
    }

    fn assert_was_always_confined(&self) {
        self.wait_for_answer("internet");
        assert_eq!(self.shell("cat /protected").unwrap(), "", "{} has run without its filters", self.name);
    }
}

fn on_host(node: &Node, script: &str) {
    let output = node.inside(Path::new("sh")).args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Leaves a member as a boot does, before its agent starts.
fn reset_host(node: &Node) {
    node.lose_power().unwrap();
    // All members share one kernel, so the records get another boot ID, instead of the host.
    let script = format!(
        "nft flush ruleset
         for link in $(ls /sys/class/net); do
             case $link in basaltbr*|bs*) ip link delete $link || [ ! -e /sys/class/net/$link ] ;; esac
         done
         sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0
         cd {}
         sed -i s/$(cat /proc/sys/kernel/random/boot_id)/00000000-0000-4000-8000-000000000000/g boot.json lxc/*/run.json",
        node.dir.display()
    );
    on_host(node, &script);
}

/// Gives the member's own mount namespace an `nft` that fails for the tables of restricted projects, and only for them.
fn break_confinement(bed: &Testbed, node: &Node) {
    let directory = bed.dir().display();
    let wrapper = format!(
        "#!/bin/sh
         [ \"$1\" = -f ] || exec {directory}/nft \"$@\"
         script=$(cat)
         case $script in *basalt__tenants*) exit 1 ;; esac
         printf '%s\\n' \"$script\" | {directory}/nft \"$@\"\n"
    );
    std::fs::write(bed.dir().join("broken-nft"), wrapper).unwrap();
    on_host(
        node,
        &format!("cd {directory}; cp /usr/sbin/nft .; chmod +x broken-nft; mount --bind broken-nft /usr/sbin/nft"),
    );
}

#[test]
#[ignore = "make deep"]
fn tenants_are_confined_when_their_host_boots() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    let node = &bed.nodes[0];
    migration::import_busybox(&bed).unwrap();
    let site = Site::new(&bed);
    create_projects(&bed, "basaltbr0");
    run(&bed, "project set s restricted=true");
    let mut guests = Guests::launch(&bed, "basaltbr0", 1, Expected::Refused);
    let tenant = Prober { node, project: "t", name: "tenant-basaltbr0" };
    let provider = Prober { node, project: "default", name: "provider-basaltbr0" };
    tenant.install(&site);
    provider.install(&site);
    let boot = || {
        node.start().unwrap();
        node.wait_ready().unwrap();
        provider.wait_for_answer("protected");
    };

    reset_host(node);
    boot();
    tenant.assert_was_always_confined();
    soon("all guests have started", || !run(&bed, "list --all-projects -f csv -c s").contains("STOPPED"));
    guests.neighbour = Machine::of_guest(&bed, "s", "neighbour-basaltbr0");
    guests.provider = Machine::of_guest(&bed, "default", provider.name);
    guests.tenant = Machine::of_guest(&bed, "t", tenant.name);
    expect_all(&guests.cases(&site));
    guests.cannot_forge();

    println!("a boot at which the rules cannot be loaded");
    reset_host(node);
    break_confinement(&bed, node);
    boot();
    let reason = || node.basalt(&["info", tenant.name, "--project", "t"]).unwrap_or_default();
    soon("the tenant is held back", || reason().contains("cannot confine"));
    assert!(tenant.shell("true").is_err());
    on_host(node, "umount --lazy /usr/sbin/nft");
    tenant.assert_was_always_confined();
}

#[test]
#[ignore = "make deep"]
fn tenants_are_confined_after_a_failover() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options { slow_raft: false, ..Options::real(3) }).unwrap();
    let [node, _, owner] = &bed.nodes[..] else { panic!("three nodes") };
    run(&bed, "config set cluster.offline_threshold=5");
    let configured = Instant::now();
    migration::import_busybox(&bed).unwrap();
    let site = Site::new(&bed);
    create_projects(&bed, "basaltbr0");
    run(&bed, "project set s restricted=true");
    let mut guests = Guests::launch(&bed, "basaltbr0", 1, Expected::Refused);
    run(&bed, &format!("launch busybox survivor --project t --target {}", owner.name));
    let tenant = Prober { node, project: "t", name: "survivor" };
    let provider = Prober { node, project: "default", name: "provider-basaltbr0" };
    tenant.install(&site);
    provider.install(&site);
    let address = Machine::of_guest(&bed, "t", tenant.name).addresses[0];
    let listen = site.members[0].addresses[0];
    run(&bed, &format!("network forward create basaltbr0 {listen}"));
    run(&bed, &format!("network forward port add basaltbr0 {listen} tcp 7002 {address} {PORT}"));
    run(
        &bed,
        "config set survivor --project t replication.targets=1 replication.interval=1s replication.failover=true",
    );
    let get = |path: &str| node.api().get(&format!("/1.0/instances/survivor{path}?project=t"));
    let is_fresh = |state: Value| state["standby_age"].as_u64().is_some_and(|age| age < 10);
    migration::wait_for_guard(owner).unwrap();
    migration::wait_for_leases(configured).unwrap();
    wait::until_true("there is a copy", TIMEOUT, || get("/state").map(is_fresh)).unwrap();
    tenant.assert_was_always_confined();

    owner.lose_power().unwrap();
    let has_moved = |shown: Value| shown["location"] != owner.name.as_str() && shown["status"] == "Running";
    wait::until_true("another member runs the tenant", TIMEOUT, || get("").map(has_moved)).unwrap();
    tenant.assert_was_always_confined();
    provider.wait_for_answer("protected");
    guests.tenant = Machine::of_guest(&bed, "t", tenant.name);
    let mut cases = guests.cases(&site);
    cases
        .push(Case { to: SocketAddr::new(listen, 7002), ..tcp("its forward", &site.router, listen, Expected::Passes) });
    expect_all(&cases);
}
