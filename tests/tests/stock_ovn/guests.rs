//! Interfaces of instances on a network.

use basalt_tests::compat::Rows;
use basalt_tests::wait;

use super::{Bed, TIMEOUT};

pub(crate) fn rows(rows: &mut Rows, bed: &Bed) {
    if !bed.ours() {
        rows.row("network (ovn): attach, detach", || attach(bed));
    }
    rows.row("network (ovn): a profile's interface", || profile(bed));
    rows.row("network (ovn): device add, with an address", || device(bed));
}

/// Creates a stopped instance without a network.
fn create(bed: &Bed, name: &str) {
    let init = if bed.ours() { "create" } else { "init" };
    bed.run(&[init, "busybox", name, "--target", &bed.bed.nodes[0].name, "-d", "eth0,type=none"]);
}

/// Waits until the instance reaches `web`, which is on another node.
fn reaches(bed: &Bed, name: &str) {
    let ping = ["exec", name, "--", "ping", "-c", "1", "-W", "1", bed.web];
    let reached = wait::until_true(&format!("{name} reaches web"), TIMEOUT, || Ok(bed.output(&ping).status.success()));
    if let Err(error) = reached {
        panic!("{error}\n{}", explain(bed, name));
    }
}

/// The network state of both ends, and where OVN would send a packet.
fn explain(bed: &Bed, name: &str) -> String {
    let state = |guest: &str| bed.output(&["exec", guest, "--", "sh", "-c", "ip address; ip neighbour"]).stdout;
    let ends = [name, "web"].map(|guest| format!("{guest}:\n{}", String::from_utf8_lossy(&state(guest))));
    let trace = format!("/1.0/network-trace?instance={name}&address={}", bed.web);
    let trace = bed.bed.nodes[0].api().get(&trace).map_or_else(|e| format!("{e:#}"), |trace| trace.to_string());
    format!("{}\n{trace}", ends.join("\n"))
}

fn attach(bed: &Bed) {
    let name = &bed.unique("a");
    create(bed, name);
    bed.run(&["network", "attach", "inner", name, "eth1", "eth0"]);
    bed.shows(&["network", "show", "inner"], &[&format!("/1.0/instances/{name}")]);
    bed.denied(&["network", "attach", "inner", name, "eth1"], &["eth1"]);
    bed.run(&["start", name]);
    reaches(bed, name);
    bed.shows(&["network", "list-leases", "inner"], &[name]);
    bed.run(&["stop", "--force", name]);
    bed.run(&["network", "detach", "inner", name]);
    bed.hides(&["network", "show", "inner"], &format!("/1.0/instances/{name}"));
    bed.run(&["delete", name]);
}

fn profile(bed: &Bed) {
    let name = &bed.unique("p");
    let profile = &bed.unique("wired");
    bed.run(&["profile", "create", profile]);
    // The client of LXD 5.0 uses macvlan for all networks but bridges when it attaches them to a profile.
    let attaches = !bed.ours() && !bed.lxc();
    if attaches {
        bed.run(&["network", "attach-profile", "inner", profile, "eth1", "eth0"]);
    } else {
        bed.run(&["profile", "device", "add", profile, "eth1", "nic", "network=inner", "name=eth0"]);
    }
    bed.shows(&["profile", "show", profile], &["network: inner"]);
    bed.shows(&["network", "show", "inner"], &[&format!("/1.0/profiles/{profile}")]);
    create(bed, name);
    bed.run(&["profile", "add", name, profile]);
    bed.run(&["start", name]);
    reaches(bed, name);
    bed.run(&["delete", "--force", name]);
    if attaches {
        bed.run(&["network", "detach-profile", "inner", profile]);
    } else {
        bed.run(&["profile", "device", "remove", profile, "eth1"]);
    }
    bed.hides(&["profile", "show", profile], "network: inner");
    bed.run(&["profile", "delete", profile]);
}

fn device(bed: &Bed) {
    let name = &bed.unique("d");
    let address = format!("10.200.1.{}", 100 + bed.number);
    create(bed, name);
    let add = ["config", "device", "add", name, "eth1", "nic", "network=inner", "name=eth0"];
    bed.denied(&[&add[..], &["ipv4.address=10.200.2.9"]].concat(), &["ipv4.address", "10.200.2.9"]);
    bed.denied(&[&add[..], &[&format!("ipv4.address={}", bed.web)]].concat(), &["ipv4.address", "web"]);
    bed.run(&[&add[..], &[&format!("ipv4.address={address}")]].concat());
    bed.run(&["start", name]);
    reaches(bed, name);
    bed.shows(&["exec", name, "--", "ip", "-4", "addr", "show", "eth0"], &[&format!("{address}/24")]);
    let csv = bed.run(&["network", "list-leases", "inner", "--format", "csv"]);
    let fixed = csv.lines().any(|line| line.contains(&address) && line.contains("STATIC"));
    assert!(fixed, "{csv}");
    bed.run(&["delete", "--force", name]);
}
