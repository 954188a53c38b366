//! The unmodified clients of LXD and Incus, as packaged by Debian, and our own, on a cluster of three real nodes,
//! through a follower. Each feature is a row of the table in `tests/docs/clients.md`.
//!
//! In `make test`, each row runs with our own client and with one of the stock clients; `make deep` has the other one. Each
//! test has a cluster of its own: forming one takes seconds, and the rows take minutes.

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
use basalt_tests::{facility, require, wait};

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

/// Starts the cluster, and connects the client to it.
fn start(client: Client) -> (Rows, Bed) {
    let bed = Cli::cluster().unwrap();
    let rows = Rows::on(client, &bed);
    let cli = Cli::connect(client, &bed).unwrap();
    let leader = bed.leader().unwrap().name.clone();
    let follower = bed.follower().unwrap().name.clone();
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

fn instances(rows: &mut Rows, bed: &Bed) {
    list::rows(rows, bed);
    lifecycle::rows(rows, bed);
    exec::rows(rows, bed);
    console::rows(rows, bed);
    file::rows(rows, bed);
    config::rows(rows, bed);
}

fn other_objects(rows: &mut Rows, bed: &Bed) {
    trust::join(rows, bed.client, &bed.bed);
    volume::rows(rows, bed);
    project::rows(rows, bed);
    image::rows(rows, bed);
    server::rows(rows, bed);
    trust::rows(rows, bed);
    zone::rows(rows, bed);
}

fn walk(client: Client, test: fn(&mut Rows, &Bed)) {
    require!(Cli::missing(client));
    let (mut rows, bed) = start(client);
    test(&mut rows, &bed);
    rows.done();
}

/// Runs `test` with each stock client in turn.
fn with_stock_clients(bed: &mut Bed, test: fn(&mut Rows, &Bed)) -> Vec<Rows> {
    let mut all = Vec::new();
    for client in [Client::Lxc, Client::Incus] {
        if let Some(why) = Cli::missing(client) {
            facility::skip(&format!("stock with {client}"), &why);
            continue;
        }
        bed.cli = Cli::connect(client, &bed.bed).unwrap();
        let mut rows = Rows::on(client, &bed.bed);
        test(&mut rows, bed);
        all.push(rows);
    }
    all
}

#[test]
fn instances_with_basalt() {
    walk(Client::Basalt, instances);
}

#[test]
fn instances_with_incus_6() {
    walk(Client::Incus, instances);
}

#[test]
#[ignore = "make deep"]
fn instances_with_lxc_of_lxd_5() {
    walk(Client::Lxc, instances);
}

#[test]
fn other_objects_with_basalt() {
    walk(Client::Basalt, other_objects);
}

#[test]
fn other_objects_with_lxc_of_lxd_5() {
    walk(Client::Lxc, other_objects);
}

#[test]
#[ignore = "make deep"]
fn other_objects_with_incus_6() {
    walk(Client::Incus, other_objects);
}

#[test]
#[ignore = "make deep"]
fn a_gigabyte_with_each_client() {
    require!(facility::containers());
    let (mut rows, mut bed) = start(Client::Basalt);
    exec::large_input(&mut rows, &bed);
    with_stock_clients(&mut bed, exec::large_input).into_iter().chain([rows]).for_each(Rows::done);
}
