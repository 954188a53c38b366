//! The unmodified clients of LXD and Incus, as packaged by Debian, and our own, on a cluster of three real nodes,
//! through a follower. Each feature is a row of the table in `api/docs/clients.md`.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod config;
mod console;
mod exec;
mod file;
mod image;
mod lifecycle;
mod list;
mod machine;
mod project;
mod server;
mod trust;
mod volume;
mod zone;

use std::time::Duration;

use basalt_tests::compat::{Cli, Client, Rows};
use basalt_tests::testbed::Testbed;
use basalt_tests::{require, wait};

/// Deadline for asynchronous changes on hosts, in guests and on other members; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client, and a running instance `c1` on a node that is neither the leader nor the one that the client talks to.
struct Bed {
    cli: Cli,
    bed: Testbed,
    /// Name of the member that runs `c1`.
    home: String,
}

impl Bed {
    fn lxc(&self) -> bool {
        self.cli.client == Client::Lxc
    }

    /// The command that creates an instance without starting it. In our own client, `init` creates a cluster.
    fn create(&self) -> &'static str {
        if self.ours() { "create" } else { "init" }
    }

    /// Whether this is our own client, some of whose commands differ.
    fn ours(&self) -> bool {
        self.cli.client == Client::Basalt
    }
}

impl std::ops::Deref for Bed {
    type Target = Cli;

    fn deref(&self) -> &Cli {
        &self.cli
    }
}

/// Starts the cluster, and lets the client join it.
fn start(client: Client) -> (Rows, Bed) {
    let bed = Cli::cluster().unwrap();
    let mut rows = Rows::on(client, &bed);
    trust::join(&mut rows, client, &bed);
    let cli = Cli::connect(client, &bed).unwrap();
    let (leader, follower) = (bed.leader().unwrap().name.clone(), bed.follower().unwrap().name.clone());
    let home = bed.nodes.iter().find(|n| n.name != leader && n.name != follower).unwrap().name.clone();
    cli.run(&["launch", "busybox", "c1", "--target", &home]);
    let bed = Bed { cli, bed, home };
    // The address is set some time after the start, and other members get it a moment later.
    wait::until_true("c1 has an address", TIMEOUT, || {
        Ok(bed.try_run(&["list", "c1", "--format", "csv", "-c", "4"])?.contains("(eth0)"))
    })
    .unwrap();
    (rows, bed)
}

fn walk(client: Client) {
    require!(Cli::missing(client));
    let (mut rows, bed) = start(client);
    list::rows(&mut rows, &bed);
    lifecycle::rows(&mut rows, &bed);
    exec::rows(&mut rows, &bed);
    console::rows(&mut rows, &bed);
    file::rows(&mut rows, &bed);
    config::rows(&mut rows, &bed);
    volume::rows(&mut rows, &bed);
    project::rows(&mut rows, &bed);
    image::rows(&mut rows, &bed);
    server::rows(&mut rows, &bed);
    trust::rows(&mut rows, &bed);
    zone::rows(&mut rows, &bed);
    rows.done();
}

/// These rows take as long as all others together. As a test of their own, a failure repeats only one half.
fn walk_machines(client: Client) {
    require!(Cli::missing(client));
    let (mut rows, bed) = start(client);
    machine::rows(&mut rows, &bed);
    rows.done();
}

#[test]
fn lxc_of_lxd_5() {
    walk(Client::Lxc);
}

#[test]
fn incus_6() {
    walk(Client::Incus);
}

#[test]
fn basalt() {
    walk(Client::Basalt);
}

#[test]
fn machines_with_lxc_of_lxd_5() {
    walk_machines(Client::Lxc);
}

#[test]
fn machines_with_incus_6() {
    walk_machines(Client::Incus);
}

#[test]
fn machines_with_basalt() {
    walk_machines(Client::Basalt);
}
