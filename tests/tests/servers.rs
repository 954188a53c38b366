//! Copies to and from real servers of Incus and LXD, with their clients and ours: instances with their snapshots, and storage
//! volumes.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_tests::compat::{self, Cli, Client, Rows};
use basalt_tests::incus::{INCUS, Incus, LXD, Program};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{host, image, require};
use serde_json::{Value, json};

const LETTER: &str = "root/letter";

/// A mode of transfer, and its rows in the table of clients.
struct Mode {
    name: &'static str,
    instances: &'static str,
    volumes: &'static str,
}

const PULL: Mode = Mode {
    name: "pull",
    instances: "copy: from and to another server (pull)",
    volumes: "storage volume: copy from and to another server (pull)",
};
const PUSH: Mode = Mode {
    name: "push",
    instances: "copy: from and to another server (push)",
    volumes: "storage volume: copy from and to another server (push)",
};
const RELAY: Mode = Mode {
    name: "relay",
    instances: "copy: from and to another server (relay)",
    volumes: "storage volume: copy from and to another server (relay)",
};

/// A node of ours, and another server beside it. The client has them as `basalt` and `other`.
struct Pair {
    cli: Cli,
    other: Incus,
    bed: Testbed,
}

impl Pair {
    fn start(client: Client, program: &'static Program) -> Self {
        let bed = Testbed::cluster(&Options::real(1)).unwrap();
        let other = Incus::of(program, &bed).unwrap();
        let cli = connect(client, &bed, &other);
        let file = bed.dir().join("busybox.tar.gz");
        image::busybox(&file).unwrap();
        cli.run(&["image", "import", file.to_str().unwrap(), "other:", "--alias", "busybox"]);
        Self { cli, other, bed }
    }

    fn node(&self) -> &Node {
        &self.bed.nodes[0]
    }

    /// A path in the pool of the other server.
    fn there(&self, path: &str) -> PathBuf {
        self.other.members[0].dir.join("storage-pools/default").join(path)
    }

    fn write(&self, instance: &str, text: &str) {
        let file = self.cli.home().join("letter");
        std::fs::write(&file, text).unwrap();
        self.cli.run(&["file", "push", file.to_str().unwrap(), &format!("{instance}/{LETTER}"), "--uid=5"]);
    }

    fn snapshot(&self, instance: &str, name: &str) {
        match self.cli.client {
            Client::Lxc => self.cli.run(&["snapshot", instance, name]),
            _ => self.cli.run(&["snapshot", "create", instance, name]),
        };
    }
}

/// A client that both servers trust.
fn connect(client: Client, bed: &Testbed, other: &Incus) -> Cli {
    let cli = Cli::new(client, bed).unwrap();
    cli.trust(&bed.nodes[0], &compat::token(bed, client.program()).unwrap()).unwrap();
    let certificate = std::fs::read_to_string(cli.home().join("conf/client.crt")).unwrap();
    let certificate: String = certificate.lines().filter(|line| !line.starts_with("-----")).collect();
    let trusted = json!({"name": client.program(), "type": "client", "certificate": certificate});
    other.members[0].api().run("POST", "/1.0/certificates", &trusted).unwrap();
    let url = format!("https://{}", other.members[0].https());
    cli.run(&["remote", "add", "other", &url, "--accept-certificate"]);
    cli
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The letter in a container of ours, and its owner.
fn ours(node: &Node, name: &str) -> String {
    node.basalt(&["start", name]).unwrap();
    let script = format!("cat /{LETTER}; echo; busybox stat -c %u /{LETTER}");
    let text = node.basalt(&["exec", name, "--", "sh", "-c", &script]).unwrap();
    node.basalt(&["stop", name, "--force"]).unwrap();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Runs a script in a stopped container of ours, with the path of the letter as `$0`.
fn change_letter(node: &Node, name: &str, script: &str) {
    node.basalt(&["start", name]).unwrap();
    node.basalt(&["exec", name, "--", "sh", "-c", script, &format!("/{LETTER}")]).unwrap();
    node.basalt(&["stop", name, "--force"]).unwrap();
}

/// Moves a container here and back, twice.
fn instances(pair: &Pair, mode: &str) {
    let Pair { cli, .. } = pair;
    let node = pair.node();
    let source = format!("other:{mode}");
    let copy = format!("basalt:{mode}");
    cli.run(&["init", "other:busybox", &source, "-c", "user.a=b"]);
    pair.write(&source, "one");
    pair.snapshot(&source, "s0");
    pair.write(&source, "two");
    cli.run(&["copy", &source, &copy, "--mode", mode]);
    assert_eq!(ours(node, mode), "two 5");
    assert_eq!(node.basalt(&["config", "get", mode, "user.a"]).unwrap().trim(), "b");
    pair.write(&source, "three");
    pair.snapshot(&source, "s1");
    cli.run(&["copy", &source, &copy, "--mode", mode, "--refresh"]);
    assert_eq!(ours(node, mode), "three 5");
    let snapshots = node.api().get(&format!("/1.0/instances/{mode}/snapshots?recursion=1")).unwrap();
    let names: Vec<&Value> = snapshots.as_array().unwrap().iter().map(|one| &one["name"]).collect();
    assert_eq!(names, ["s0", "s1"]);
    node.basalt(&["snapshot", "restore", mode, "s0"]).unwrap();
    assert_eq!(ours(node, mode), "one 5");

    // Back, while it runs.
    node.basalt(&["start", mode]).unwrap();
    let back = format!("back-{mode}");
    cli.run(&["copy", &copy, &format!("other:{back}"), "--mode", mode, "--stateless"]);
    assert_eq!(read(&pair.there(&format!("containers/{back}/rootfs/{LETTER}"))), "one");
    assert_eq!(read(&pair.there(&format!("containers-snapshots/{back}/s1/rootfs/{LETTER}"))), "three");
    node.basalt(&["delete", "--force", mode]).unwrap();
    // Hard links would be lost with the original.
    let refused = cli.output(&["move", &format!("other:{back}"), &copy, "--mode", mode]);
    assert!(!refused.status.success() && pair.there(&format!("containers/{back}")).exists(), "{refused:?}");
    // In the other modes, LXD may report its own error first.
    assert!(mode != "pull" || String::from_utf8_lossy(&refused.stderr).contains("basalt move"), "{refused:?}");
    cli.run(&["copy", &format!("other:{back}"), &copy, "--mode", mode]);
    assert_eq!(ours(node, mode), "one 5");
    cli.run(&["delete", &format!("other:{back}")]);
    change_letter(node, mode, "busybox ln $0 $0.link");
    let refused = cli.refused(&["move", &copy, &format!("other:{back}"), "--mode", mode]);
    assert!(refused.contains("lacks hard links") && refused.contains("/root/letter.link"), "{refused}");
    cli.run(&["delete", &format!("other:{back}")]);
    change_letter(node, mode, "rm $0.link");
    cli.run(&["move", &copy, &format!("other:{back}"), "--mode", mode]);
    assert_eq!(read(&pair.there(&format!("containers/{back}/rootfs/{LETTER}"))), "one");
}

/// A copy that `--refresh` has created has the identity of its source, unless it has another name. After each refresh,
/// the client sends the devices of the source once more.
fn refreshed_copies_keep_their_own_disks(pair: &Pair) {
    let run = |line: &str| pair.cli.line(&line.split(' ').collect::<Vec<_>>());
    run("init other:busybox other:db");
    run("init --empty basalt:production");
    for (remote, instance) in [("other", "db"), ("basalt", "production")] {
        run(&format!("storage volume create {remote}:default data"));
        run(&format!("config device add {remote}:{instance} data disk pool=default source=data path=/srv"));
    }
    for name in ["db", "renamed"] {
        let refresh = format!("copy other:db basalt:{name} --refresh");
        run(&refresh);
        run(&format!("storage volume create basalt:default {name}"));
        run(&format!("config device add basalt:{name} data disk pool=default source={name} path=/srv"));
        run(&format!("config set other:db user.copy={name}"));
        run(&refresh);
        assert_eq!(run(&format!("config get basalt:{name} user.copy")), name);
        assert_eq!(run(&format!("config device get basalt:{name} data source")), name);
        run(&format!("delete basalt:{name}"));
    }
}

fn volumes(pair: &Pair, mode: &str) {
    fn words(line: &str) -> Vec<&str> {
        ["storage", "volume"].into_iter().chain(line.split(' ')).collect()
    }
    let run = |line: &str| pair.cli.run(&words(line));
    let ours = |line: &str| pair.node().basalt(&words(line)).unwrap();
    let data = format!("data-{mode}");
    let disk = format!("disk-{mode}");
    run(&format!("create other:default {data} user.a=b"));
    std::fs::write(pair.there(&format!("custom/default_{data}/letter")), "dear all").unwrap();
    run(&format!("create other:default {disk} --type=block size=8MiB"));
    let content: Vec<u8> = (0..8u32 << 20).map(|at| (at % 251) as u8).collect();
    std::fs::write(pair.there(&format!("custom/default_{disk}/root.img")), &content).unwrap();
    for name in [&data, &disk] {
        run(&format!("copy other:default/{name} basalt:default/{name} --mode {mode}"));
        ours(&format!("snapshot create default {name} s0"));
        run(&format!("copy basalt:default/{name} other:default/{name}-back --mode {mode}"));
        assert!(pair.there(&format!("custom-snapshots/default_{name}-back/s0")).exists());
        run(&format!("delete other:default {name}"));
    }
    assert_eq!(ours(&format!("file pull default {data}/letter -")), "dear all");
    assert_eq!(ours(&format!("get default {data} user.a")).trim(), "b");
    assert_eq!(read(&pair.there(&format!("custom/default_{data}-back/letter"))), "dear all");
    let back = std::fs::read(pair.there(&format!("custom/default_{disk}-back/root.img"))).unwrap();
    assert!(back.starts_with(&content), "the disk is another one");
    for name in [&data, &disk] {
        ours(&format!("delete default {name}"));
        run(&format!("delete other:default {name}-back"));
    }
}

fn all(client: Client, program: &'static Program, modes: &[Mode]) {
    require!(Cli::missing(client));
    require!(program.missing().then(|| format!("{} is not installed", program.name)));
    require!(host::which("rsync").is_none().then(|| "rsync is not installed".to_owned()));
    let pair = Pair::start(client, program);
    let own = connect(Client::Basalt, &pair.bed, &pair.other);
    lists_and_exports(&pair, &own);
    refreshed_copies_keep_their_own_disks(&pair);
    let mut rows = Rows::on(client, &pair.bed);
    for mode in modes {
        rows.row(mode.instances, || instances(&pair, mode.name));
        rows.row(mode.volumes, || volumes(&pair, mode.name));
    }
    rows.done();
    let mut rows = Rows::on(Client::Basalt, &pair.bed);
    for mode in modes {
        rows.row(mode.instances, || with_own(&pair, &own, mode.name));
    }
    rows.done();
}

/// Our client reads what the other server has, also in a project.
fn lists_and_exports(pair: &Pair, own: &Cli) {
    let features = ["-c", "features.images=false", "-c", "features.profiles=false"];
    pair.cli.run(&[&["project", "create", "other:lab"], &features[..]].concat());
    pair.cli.run(&["init", "--empty", "other:listed", "--project", "lab"]);
    assert!(own.run(&["list", "other:", "--project", "lab"]).contains("listed"));
    own.run(&["network", "list", "other:"]);
    let file = own.home().join("listed.tar.gz");
    own.run(&["export", "other:listed", file.to_str().unwrap(), "--project", "lab"]);
    assert!(file.exists());
}

/// Moves a container and a volume away and back with our client.
fn with_own(pair: &Pair, own: &Cli, mode: &str) {
    let run = |line: &str| own.run(&line.split(' ').chain(["--mode", mode]).collect::<Vec<_>>());
    let source = format!("other:own-{mode}");
    let node = pair.node();
    pair.cli.run(&["profile", "device", "set", "other:default", "root", "size=1GiB"]);
    pair.cli.run(&["init", "other:busybox", &source]);
    pair.write(&source, "one");
    pair.snapshot(&source, "s0");
    let root = pair.there(&format!("containers/own-{mode}/rootfs"));
    std::fs::hard_link(root.join(LETTER), root.join("root/link")).unwrap();
    pair.cli.run(&["config", "set", &source, "security.syscalls.intercept.setxattr=true"]);
    let refused = own.output(&["move", &source, "basalt:"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("intercept.setxattr") && root.exists(), "{refused:?}");
    pair.cli.run(&["config", "unset", &source, "security.syscalls.intercept.setxattr"]);
    run(&format!("move {source} basalt:"));
    let size = node.basalt(&["config", "device", "get", &format!("own-{mode}"), "root", "size"]).unwrap();
    assert_eq!(size.trim(), "1GiB", "it keeps the size that its profile had");
    assert!(!pair.there(&format!("containers/own-{mode}")).exists());
    assert_eq!(ours(node, &format!("own-{mode}")), "one 5");
    run(&format!("move basalt:own-{mode} other:"));
    assert_eq!(root.join(LETTER).metadata().unwrap().nlink(), 2, "the hard link has survived both moves");
    run(&format!("move {source} basalt:"));
    run(&format!("copy basalt:own-{mode}/s0 {source}"));
    assert_eq!(read(&pair.there(&format!("containers/own-{mode}/rootfs/{LETTER}"))), "one");
    pair.write(&source, "two");
    run(&format!("copy {source} basalt:own-{mode} --refresh"));
    assert_eq!(ours(node, &format!("own-{mode}")), "two 5");
    node.basalt(&["delete", &format!("own-{mode}")]).unwrap();

    node.basalt(&["storage", "volume", "create", "default", mode, "user.a=b"]).unwrap();
    run(&format!("storage volume move basalt:default/{mode} other:default/{mode}"));
    let files = pair.there(&format!("custom/default_{mode}"));
    std::fs::write(files.join("letter"), "dear all").unwrap();
    std::fs::hard_link(files.join("letter"), files.join("link")).unwrap();
    run(&format!("storage volume move other:default/{mode} basalt:default/{mode}"));
    assert!(!files.exists());
    run(&format!("storage volume move basalt:default/{mode} other:default/{mode}"));
    assert_eq!(files.join("link").metadata().unwrap().nlink(), 2, "the hard link has survived both moves");
    run(&format!("storage volume copy other:default/{mode} basalt:default/{mode}"));
    assert_eq!(node.basalt(&["storage", "volume", "get", "default", mode, "user.a"]).unwrap().trim(), "b");
    node.basalt(&["storage", "volume", "delete", "default", mode]).unwrap();
}

#[test]
fn incus_pulls_and_relays() {
    all(Client::Incus, &INCUS, &[PULL, RELAY]);
}

#[test]
fn lxd_pushes() {
    all(Client::Lxc, &LXD, &[PUSH]);
}

#[test]
#[ignore = "make deep"]
fn incus_pushes() {
    all(Client::Incus, &INCUS, &[PUSH]);
}

#[test]
#[ignore = "make deep"]
fn lxd_pulls_and_relays() {
    all(Client::Lxc, &LXD, &[PULL, RELAY]);
}

/// The client edits the copy as soon as either cluster reports the end of the transfer.
#[test]
#[ignore = "make deep"]
fn incus_refreshes_between_two_clusters_80_times() {
    require!(Cli::missing(Client::Incus));
    let bed = Testbed::start(&Options::real(2)).unwrap();
    let cli = Cli::new(Client::Incus, &bed).unwrap();
    for (node, remote) in bed.nodes.iter().zip(["a", "b"]) {
        node.init().unwrap();
        let printed = node.basalt(&["trust", "token", "incus"]).unwrap();
        let token = printed.split_whitespace().last().unwrap();
        cli.run(&["remote", "add", remote, &node.url(), "--accept-certificate", "--token", token]);
    }
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    cli.run(&["image", "import", file.to_str().unwrap(), "a:", "--alias", "busybox"]);
    cli.run(&["init", "a:busybox", "a:c1"]);
    for (round, mode) in (0..80).zip([PULL, PUSH, RELAY].iter().cycle()) {
        let round = round.to_string();
        cli.run_with_input(&["file", "push", "-", &format!("a:c1/{LETTER}")], &round);
        cli.run(&["config", "set", "a:c1", &format!("user.round={round}")]);
        cli.run(&["copy", "a:c1", "b:c2", "--refresh", "--mode", mode.name]);
        assert_eq!(cli.line(&["file", "pull", &format!("b:c2/{LETTER}"), "-"]), round);
        assert_eq!(cli.line(&["config", "get", "b:c2", "user.round"]), round);
    }
}
