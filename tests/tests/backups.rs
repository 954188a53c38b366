//! Backup files of running containers and of storage volumes, made and read by the unmodified clients of LXD and Incus and by
//! our own; and those that LXD and Incus have made themselves.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;

use basalt_tests::compat::{self, Cli, Client, Rows};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, image, require};

const LETTER: &str = "/root/letter";

/// One node with real containers, and the image `busybox`.
fn start() -> Testbed {
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    bed.nodes[0].basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    bed
}

fn guest(node: &Node, name: &str, script: &str) -> String {
    node.basalt(&["exec", name, "--", "sh", "-c", script]).unwrap().trim().to_owned()
}

#[test]
fn what_a_client_exports_it_can_import() {
    require!(facility::containers());
    let bed = start();
    for client in [Client::Lxc, Client::Incus, Client::Basalt] {
        if let Some(why) = Cli::missing(client) {
            facility::skip("backups", &why);
            continue;
        }
        let cli = Cli::new(client, &bed).unwrap();
        cli.trust(&bed.nodes[0], &compat::token(&bed, client.program()).unwrap()).unwrap();
        let mut rows = Rows::on(client, &bed);
        rows.row("backup: export and import of an instance", || instance(&cli, &bed.nodes[0]));
        rows.row("backup: export and import of a storage volume", || volume(&cli, &bed.nodes[0]));
        rows.done();
    }
}

fn instance(cli: &Cli, node: &Node) {
    node.basalt(&["launch", "busybox", "c1", "-c", "user.a=b"]).unwrap();
    guest(
        node,
        "c1",
        &format!("echo one > {LETTER}; chown 5:6 {LETTER}; busybox ln {LETTER} /root/twin; busybox mkfifo /root/pipe"),
    );
    node.basalt(&["snapshot", "create", "c1", "s0"]).unwrap();
    guest(node, "c1", &format!("echo two > {LETTER}"));
    cli.run(&["export", "c1", "c1.tar.gz"]);
    cli.run(&["export", "c1", "alone.tar", "--instance-only", "--compression", "none"]);
    assert_eq!(node.api().get("/1.0/instances/c1/backups").unwrap(), serde_json::json!([]), "the client tidies up");
    let read = |name: &str| std::fs::read(cli.home().join(name)).unwrap();
    assert!(read("c1.tar.gz").starts_with(&[0x1f, 0x8b]) && read("alone.tar").starts_with(b"backup/index.yaml"));

    // Alongside the first one, which keeps running.
    cli.run(&["import", "c1.tar.gz", "c2"]);
    node.basalt(&["delete", "--force", "c1"]).unwrap();
    cli.run(&["import", "c1.tar.gz"]);
    for name in ["c1", "c2"] {
        node.basalt(&["start", name]).unwrap();
        let look = format!("cat {LETTER}; busybox stat -c %u:%g:%h {LETTER}; test -p /root/pipe && echo pipe");
        assert_eq!(guest(node, name, &look), "two\n5:6:2\npipe", "{name}");
        assert_eq!(node.basalt(&["config", "get", name, "user.a"]).unwrap().trim(), "b");
    }
    node.basalt(&["snapshot", "restore", "c2", "s0"]).unwrap();
    assert_eq!(guest(node, "c2", &format!("cat {LETTER}")), "one");
    node.basalt(&["delete", "--force", "c1", "c2"]).unwrap();
    cli.run(&["import", "alone.tar"]);
    assert_eq!(node.api().get("/1.0/instances/c1/snapshots").unwrap(), serde_json::json!([]));
    node.basalt(&["delete", "c1"]).unwrap();
    for name in ["c1.tar.gz", "alone.tar"] {
        std::fs::remove_file(cli.home().join(name)).unwrap();
    }
}

fn volume(cli: &Cli, node: &Node) {
    let volume = |line: &str| {
        let words: Vec<&str> = ["storage", "volume"].into_iter().chain(line.split(' ')).collect();
        node.basalt(&words).unwrap()
    };
    volume("create default data user.a=b");
    let local = cli.home().join("note");
    std::fs::write(&local, "dear all").unwrap();
    volume(&format!("file push {} default data/note", local.display()));
    volume("snapshot create default data s0");
    volume("create default disk size=8MiB --type=block");
    for name in ["data", "disk"] {
        let file = format!("{name}.tar.gz");
        cli.run(&["storage", "volume", "export", "default", name, &file]);
        cli.run(&["storage", "volume", "import", "default", &file, "copy"]);
        let shown = volume("show default copy");
        if name == "data" {
            assert_eq!(volume("file pull default copy/note -"), "dear all");
            assert!(shown.contains("user.a: b") && volume("list default").contains("copy/s0"), "{shown}");
        } else {
            assert!(shown.contains("size: 8MiB") && shown.contains("content_type: block"), "{shown}");
        }
        volume("delete default copy");
        volume(&format!("delete default {name}"));
        std::fs::remove_file(cli.home().join(&file)).unwrap();
    }
}

/// The program in them is truncated, so this host's copy replaces it.
#[test]
fn containers_of_lxd_and_incus_start_here() {
    require!(facility::containers());
    let bed = start();
    let node = &bed.nodes[0];
    let exports = Path::new(env!("CARGO_MANIFEST_DIR")).join("../storage/backup/tests/exports");
    let busybox = basalt_tests::host::which("busybox").unwrap();
    for (number, file) in [
        "incus-6.0.4-container-dir.tar.xz",
        "incus-6.0.4-container-btrfs-optimized.tar.gz",
        "lxd-5.0.2-container-dir.tar.xz",
        "lxd-5.0.2-container-btrfs-optimized.tar.gz",
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("c{number}");
        let file = exports.join(file);
        node.basalt(&["import", file.to_str().unwrap(), &name]).unwrap();
        let program = format!("{name}/bin/busybox");
        node.basalt(&["file", "push", busybox.to_str().unwrap(), &program, "--mode", "755"]).unwrap();
        node.basalt(&["start", &name]).unwrap();
        assert_eq!(guest(node, &name, "cat /root/sample.txt"), "after the snapshot", "{}", file.display());
        node.basalt(&["delete", "--force", &name]).unwrap();
    }
}

#[test]
fn an_instance_is_imported_where_its_storage_volume_is() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let here = &bed.nodes[0];
    let there = bed.nodes[1].name.as_str();
    let file = bed.dir().join("c1.tar.gz");
    let file = file.to_str().unwrap();
    here.basalt(&["storage", "volume", "create", "default", "data", "--target", there]).unwrap();
    here.basalt(&["create", "c1", "--empty", "--target", there]).unwrap();
    here.basalt(&["storage", "volume", "attach", "default", "data", "c1", "/data"]).unwrap();
    here.basalt(&["export", "c1", file, "--without-volumes"]).unwrap();
    here.basalt(&["import", file, "c2"]).unwrap();
    assert_eq!(here.api().get("/1.0/instances/c2").unwrap()["location"], there);
}
