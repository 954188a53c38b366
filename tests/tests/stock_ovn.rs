//! OVN networks and everything that belongs to them, with the unmodified clients of LXD and Incus and our own: three
//! real nodes that are chassis of one OVN, used through a follower. Each feature is a row of the table in
//! `tests/docs/clients.md`.
//!
//! One cluster serves all clients, one after the other. Names contain the number of the client that uses them, and each
//! client removes its objects. The suite `ovn` tests where packets go; here a few only show that a command has taken
//! effect.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod acl;
mod balancer;
mod forward;
mod guests;
mod networks;
mod peer;
mod projects;

use std::time::Duration;

use basalt_tests::compat::{Cli, Client, Rows};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, host, image, require, wait};

/// Deadline until a new port works everywhere, with three ovn-controllers and northd on two cores, beside other suites.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client, and a running container `web`, shared by all clients, on the network `inner` behind the uplink `outside`.
struct Bed<'a> {
    cli: Cli,
    bed: &'a Testbed,
    /// Number of this client, from 1; part of the addresses that it uses.
    number: usize,
    /// Address of `web`.
    web: &'a str,
}

impl std::ops::Deref for Bed<'_> {
    type Target = Cli;

    fn deref(&self) -> &Cli {
        &self.cli
    }
}

impl Bed<'_> {
    fn lxc(&self) -> bool {
        self.cli.client == Client::Lxc
    }

    fn ours(&self) -> bool {
        self.cli.client == Client::Basalt
    }

    /// A name that no other client uses.
    fn unique(&self, name: &str) -> String {
        format!("{name}{}", self.number)
    }

    /// An uplink address on which this client may listen.
    fn listen(&self, last: usize) -> String {
        let (outside, _) = self.bed.fabric.outside();
        format!("{}.{}", outside.rsplit_once('.').unwrap().0, last + self.number)
    }

    fn shows(&self, arguments: &[&str], parts: &[&str]) {
        let text = self.run(arguments);
        for word in parts {
            assert!(text.contains(word), "{arguments:?} does not show {word:?}:\n{text}");
        }
    }

    /// Waits until the output contains `parts`, which may need work of the leader.
    fn wait_shown(&self, arguments: &[&str], parts: &[&str]) {
        wait::until_true(&format!("{arguments:?} shows {parts:?}"), TIMEOUT, || {
            let text = self.try_run(arguments)?;
            Ok(parts.iter().all(|word| text.contains(word)))
        })
        .unwrap();
    }

    fn hides(&self, arguments: &[&str], part: &str) {
        let text = self.run(arguments);
        assert!(!text.contains(part), "{arguments:?} shows {part:?}:\n{text}");
    }

    fn denied(&self, arguments: &[&str], parts: &[&str]) {
        let error = self.refused(arguments);
        for word in parts {
            assert!(error.contains(word), "{arguments:?}: {error:?} does not say {word:?}");
        }
    }

    /// Sets a key, in the syntax that all versions accept.
    fn set(&self, command: &[&str], key: &str, value: &str) {
        let pair = format!("{key}={value}");
        self.run(&[command, &[pair.as_str()]].concat());
    }

    /// Passes the output of `show` to `edit`, with `from` replaced by `to`.
    fn edit(&self, show: &[&str], edit: &[&str], from: &str, to: &str) {
        let shown = self.run(show);
        assert!(shown.contains(from), "{show:?} does not show {from:?}:\n{shown}");
        self.run_with_input(edit, &shown.replace(from, to));
    }

    /// One column of a table in the northbound database.
    fn northbound(&self, table: &str, column: &str) -> String {
        self.bed.central().unwrap().nbctl(&["--bare", &format!("--columns={column}"), "list", table]).unwrap()
    }

    /// Waits until the northbound database contains `text`.
    fn wait_northbound(&self, table: &str, column: &str, text: &str) {
        wait::until_true(&format!("{text} in {table}"), TIMEOUT, || Ok(self.northbound(table, column).contains(text)))
            .unwrap();
    }

    /// Returns the response to an HTTP request from the outside world.
    fn fetch(&self, address: &str, port: u16) -> String {
        let script = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 3 {address} {port}");
        let output = self.tool(&["sh", "-c", &script]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

/// Starts the cluster with an image, the uplink `outside`, the network `inner` and the container `web`. Returns the
/// address of `web`, too.
fn cluster() -> (Testbed, String) {
    let bed = Testbed::cluster(&Options::ovn(3)).unwrap();
    let first = &bed.nodes[0];
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    first.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    let northbound = format!("network.ovn.northbound_connection={}", bed.central().unwrap().northbound());
    first.basalt(&["config", "set", &northbound]).unwrap();
    let mut create = vec!["network", "create", "outside", "--type", "physical"];
    let uplink = bed.fabric.uplink();
    create.extend(uplink.iter().map(String::as_str));
    first.basalt(&create).unwrap();
    first.basalt(&["network", "create", "inner", "--type", "ovn", "ipv4.address=10.200.1.1/24"]).unwrap();
    // Links for physical networks that the tests create.
    for node in &bed.nodes {
        host::run(&["ip", "-n", &node.netns, "link", "add", "eth8", "type", "veth", "peer", "name", "eth9"]).unwrap();
    }
    let third = &bed.nodes[2].name;
    first.basalt(&["launch", "busybox", "web", "--target", third, "-d", "eth0,network=inner"]).unwrap();
    let address = wait::until("web has an address", TIMEOUT, || {
        let leases = first.api().get("/1.0/networks/inner/leases")?;
        let mut leases = leases.as_array().into_iter().flatten();
        Ok(leases.find(|l| l["hostname"] == "web").and_then(|l| l["address"].as_str().map(str::to_owned)))
    })
    .unwrap();
    (bed, address)
}

#[test]
fn incus_6_and_basalt() {
    walk(&[Client::Incus, Client::Basalt]);
}

#[test]
#[ignore = "make deep"]
fn lxc_of_lxd_5() {
    walk(&[Client::Lxc]);
}

fn walk(clients: &[Client]) {
    require!(facility::ovn());
    let (bed, web) = cluster();
    let mut found = Vec::new();
    for (at, client) in clients.iter().copied().enumerate() {
        if let Some(why) = Cli::missing(client) {
            facility::skip(&format!("networks of type ovn with {client}"), &why);
            continue;
        }
        let mut rows = Rows::on(client, &bed);
        let cli = Cli::connect(client, &bed).unwrap();
        let bed = Bed { cli, bed: &bed, number: at + 1, web: &web };
        networks::rows(&mut rows, &bed);
        guests::rows(&mut rows, &bed);
        acl::rows(&mut rows, &bed);
        forward::rows(&mut rows, &bed);
        balancer::rows(&mut rows, &bed);
        peer::rows(&mut rows, &bed);
        projects::rows(&mut rows, &bed);
        found.push(rows);
    }
    found.into_iter().for_each(Rows::done);
}
