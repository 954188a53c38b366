//! Images made from instances, with the unmodified clients and our own: published on the member with the instance,
//! through another one, and launched on a third.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::time::Duration;

use basalt_tests::compat::{Cli, Client, Rows};
use basalt_tests::testbed::Testbed;
use basalt_tests::{facility, require, wait};

fn published(cli: &Cli, bed: &Testbed) {
    let home = &bed.nodes[2].name;
    let other = &bed.nodes[1].name;
    cli.run(&["launch", "busybox", "origin", "--target", home]);
    cli.run(&["exec", "origin", "--", "sh", "-c", "echo kept > /kept; chown 5:6 /kept; chmod 4755 /kept"]);
    let error = cli.refused(&["publish", "origin", "--alias", "made"]);
    assert!(error.contains("running"), "{error}");
    cli.run(&["stop", "--force", "origin"]);
    let output = cli.run(&["publish", "origin", "--alias", "made", "--public", "description=Made here"]);
    let image = cli.json(&["query", "/1.0/images/aliases/made"])["target"].as_str().unwrap().to_owned();
    assert!(output.contains(&image), "{output}");
    let shown = cli.json(&["query", &format!("/1.0/images/{image}")]);
    assert_eq!((&shown["properties"]["description"], &shown["public"]), (&"Made here".into(), &true.into()));
    assert_eq!(shown["type"], "container");
    let origin = cli.json(&["query", "/1.0/instances/origin"]);
    assert_eq!(shown["architecture"], origin["architecture"]);

    cli.run(&["launch", "made", "copy", "--target", other]);
    let found = cli.line(&["exec", "copy", "--", "sh", "-c", "cat /kept; stat -c '%u:%g %a' /kept"]);
    assert_eq!(found, "kept\n5:6 4755");
    cli.run(&["delete", "--force", "copy", "origin"]);
    cli.run(&["image", "delete", "made"]);
}

/// The client has to stop it for that: meanwhile it is not ephemeral, and it must not be deleted.
fn of_an_ephemeral_instance(cli: &Cli, bed: &Testbed) {
    cli.run(&["launch", "busybox", "brief", "--ephemeral", "--target", &bed.nodes[2].name]);
    cli.run(&["exec", "brief", "--", "sh", "-c", "echo kept > /kept; sync"]);
    cli.run(&["publish", "brief", "--force", "--alias", "brief"]);
    let runs = || Ok(cli.try_run(&["exec", "brief", "--", "cat", "/kept"])?.trim() == "kept");
    wait::until_true("it runs again", Duration::from_secs(60), runs).unwrap();
    assert_eq!(cli.json(&["query", "/1.0/instances/brief"])["ephemeral"], true);
    cli.run(&["delete", "--force", "brief"]);
    cli.run(&["image", "delete", "brief"]);
}

/// The image has the state of the snapshot, while the instance has changed since.
fn of_a_snapshot(cli: &Cli, bed: &Testbed) {
    let snapshot: &[&str] = if cli.client == Client::Lxc { &["snapshot"] } else { &["snapshot", "create"] };
    cli.run(&["launch", "busybox", "origin", "--target", &bed.nodes[2].name]);
    cli.run(&["exec", "origin", "--", "sh", "-c", "echo then > /moment; sync"]);
    cli.run(&[snapshot, &["origin", "s1"]].concat());
    cli.run(&["exec", "origin", "--", "sh", "-c", "echo now > /moment"]);
    cli.run(&["publish", "origin/s1", "--alias", "snapped"]);
    cli.refused(&["publish", "origin/none", "--alias", "none"]);
    cli.run(&["launch", "snapped", "copy", "--target", &bed.nodes[0].name]);
    assert_eq!(cli.line(&["exec", "copy", "--", "cat", "/moment"]), "then");
    cli.run(&["delete", "--force", "copy", "origin"]);
    cli.run(&["image", "delete", "snapped"]);
}

fn compressed(cli: &Cli, bed: &Testbed) {
    let init = if cli.client == Client::Basalt { "create" } else { "init" };
    cli.run(&[init, "busybox", "origin", "--target", &bed.nodes[0].name]);
    for algorithm in ["none", "zstd", "xz", "bzip2", "gzip --rsyncable"] {
        cli.run(&["publish", "origin", "--alias", "packed", "--compression", algorithm]);
        cli.run(&["launch", "packed", "copy"]);
        assert_eq!(cli.line(&["exec", "copy", "--", "hostname"]), "copy");
        cli.run(&["delete", "--force", "copy"]);
        cli.run(&["image", "delete", "packed"]);
    }
    cli.run(&["delete", "origin"]);
}

/// Runs the first row with a client, and the others too if it `has_all`.
fn publish_with(client: Client, bed: &Testbed, has_all: bool) -> Rows {
    let mut rows = Rows::on(client, bed);
    if let Some(why) = Cli::missing(client) {
        facility::skip(&format!("publish with {client}"), &why);
        return rows;
    }
    let cli = Cli::connect(client, bed).unwrap();
    rows.row("image: publish an instance", || published(&cli, bed));
    if has_all {
        rows.row("image: publish a snapshot", || of_a_snapshot(&cli, bed));
        rows.row("image: publish an ephemeral instance by force", || of_an_ephemeral_instance(&cli, bed));
        rows.row("image: publish, packed with zstd, xz or not at all", || compressed(&cli, bed));
    }
    rows
}

#[test]
fn with_each_client() {
    require!(facility::containers());
    let bed = Cli::cluster().unwrap();
    let clients = [Client::Lxc, Client::Incus, Client::Basalt];
    clients.map(|client| publish_with(client, &bed, client == Client::Basalt)).into_iter().for_each(Rows::done);
}

#[test]
#[ignore = "make deep"]
fn in_every_way_with_the_stock_clients() {
    require!(facility::containers());
    let bed = Cli::cluster().unwrap();
    [Client::Lxc, Client::Incus].map(|client| publish_with(client, &bed, true)).into_iter().for_each(Rows::done);
}
