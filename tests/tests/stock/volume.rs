//! Storage volumes, with the files that guests and our own client see in them. They are on the member of `c1`, which is
//! neither the leader nor the one that the client talks to.

use basalt_tests::compat::Rows;
use basalt_tests::wait;

use super::{Bed, TIMEOUT};

const NOTE: &str = "/srv/shared/note";

pub(crate) fn rows(rows: &mut Rows, bed: &Bed) {
    rows.row("storage volume: create, list, show, get, set, unset, edit, rename, delete", || life(bed));
    rows.row("storage volume: attach, detach, shared by running containers", || attach(bed));
    rows.row("storage volume: attach-profile, detach-profile", || profile(bed));
    rows.row("storage volume: copy, refresh", || copy(bed));
    rows.row("storage volume: copy and move between projects and pools", || relocate(bed));
    rows.row("storage volume: snapshot, list, show, rename, restore, delete", || snapshots(bed));
    if !bed.lxc() {
        rows.row("storage volume: copy and move between members", || members(bed));
        rows.row("storage volume: import of an ISO image", || iso(bed));
    }
    rows.row("storage volume: info", || info(bed));
    if bed.ours() {
        rows.row("storage volume: file push, pull, list, delete", || files(bed));
    }
}

/// Runs `storage volume` with the words of `line`.
fn volume(bed: &Bed, line: &str) -> String {
    bed.run(&words(line))
}

fn refused(bed: &Bed, line: &str, word: &str) {
    let error = bed.refused(&words(line));
    assert!(error.contains(word), "{line}: {error}");
}

fn words(line: &str) -> Vec<&str> {
    ["storage", "volume"].into_iter().chain(line.split(' ')).collect()
}

/// Creates a volume on the member of `c1`.
fn create(bed: &Bed, name: &str) {
    volume(bed, &format!("create default {name} --target {}", bed.home));
}

/// Runs `basalt storage volume file` on the node that the client talks to. Other clients cannot do this yet.
fn file(bed: &Bed, line: &str) -> String {
    let words = [&words("file")[..], &line.split(' ').collect::<Vec<_>>()].concat();
    bed.bed.follower().unwrap().basalt(&words).unwrap()
}

fn write(bed: &Bed, volume: &str, text: &str) {
    let local = bed.home().join("note");
    std::fs::write(&local, text).unwrap();
    file(bed, &format!("push {} default {volume}", local.display()));
}

fn read(bed: &Bed, pool: &str, volume: &str) -> String {
    file(bed, &format!("pull {pool} {volume}/note -"))
}

fn life(bed: &Bed) {
    volume(bed, &format!("create default data user.a=b --target {}", bed.home));
    volume(bed, "create default disk --type=block size=8MiB");
    refused(bed, "create default data colour=red", "colour");
    refused(bed, "set default data size=1GiB", "cannot limit files");
    let list = volume(bed, "list default --format csv");
    assert!(list.contains("custom,data,") && list.contains("custom,disk,") && list.contains("container,c1,"), "{list}");
    let list = volume(bed, "list default type=custom --format csv");
    assert!(list.contains(&bed.home) && !list.contains("container,"), "{list}");
    assert_eq!(volume(bed, "get default disk size").trim(), "8MiB");
    volume(bed, "set default data user.a=c");
    assert_eq!(volume(bed, "get default data user.a").trim(), "c");
    volume(bed, "unset default data user.a");
    let shown = volume(bed, "show default data");
    assert!(shown.contains("content_type: filesystem") && !shown.contains("user.a"), "{shown}");
    let edited = shown.replace("description: \"\"", "description: of the lab");
    bed.run_with_input(&words("edit default data"), &edited);
    assert!(volume(bed, "show default data").contains("description: of the lab"));
    volume(bed, "rename default data old");
    refused(bed, "show default data", "not found");
    volume(bed, "delete default old");
    volume(bed, "delete default disk");
    refused(bed, "delete default disk", "not found");
}

fn guest(bed: &Bed, name: &str, script: &str) -> String {
    bed.line(&["exec", name, "--", "sh", "-c", script])
}

/// Waits until a running container has a mount at this path, or has it no more.
fn mounted(bed: &Bed, name: &str, path: &str, expected: bool) {
    let all =
        || Ok(bed.try_run(&["exec", name, "--", "cat", "/proc/mounts"])?.contains(&format!(" {path} ")) == expected);
    wait::until_true(&format!("{name} has {path}: {expected}"), TIMEOUT, all).unwrap();
}

fn attach(bed: &Bed) {
    create(bed, "shared");
    bed.run(&["launch", "busybox", "c9", "--target", &bed.home]);
    for name in ["c1", "c9"] {
        volume(bed, &format!("attach default shared {name} /srv/shared"));
        mounted(bed, name, "/srv/shared", true);
    }
    guest(bed, "c1", &format!("echo from c1 > {NOTE}; chown 5:6 {NOTE}"));
    assert_eq!(guest(bed, "c9", &format!("cat {NOTE}; stat -c %u:%g {NOTE}")), "from c1\n5:6");
    let shown = volume(bed, "show default shared");
    assert!(shown.contains("/1.0/instances/c1") && shown.contains("/1.0/instances/c9"), "{shown}");
    refused(bed, "delete default shared", "in use");
    volume(bed, "detach default shared c1");
    mounted(bed, "c1", "/srv/shared", false);
    bed.run(&["delete", "--force", "c9"]);
    assert_eq!(read(bed, "default", "shared"), "from c1\n", "the files outlive the containers");
    volume(bed, "delete default shared");
}

fn profile(bed: &Bed) {
    create(bed, "common");
    bed.run(&["profile", "create", "sharing"]);
    volume(bed, "attach-profile default common sharing /srv/common");
    bed.run(&["profile", "add", "c1", "sharing"]);
    mounted(bed, "c1", "/srv/common", true);
    refused(bed, "delete default common", "in use");
    volume(bed, "detach-profile default common sharing");
    mounted(bed, "c1", "/srv/common", false);
    bed.run(&["profile", "remove", "c1", "sharing"]);
    bed.run(&["profile", "delete", "sharing"]);
    volume(bed, "delete default common");
}

/// Copies or moves a volume on its member. LXD's client does that only if the member is named.
fn transfer(bed: &Bed, line: &str) {
    let place = if bed.lxc() { format!(" --destination-target {}", bed.home) } else { String::new() };
    volume(bed, &(line.to_owned() + &place));
}

fn copy(bed: &Bed) {
    create(bed, "data");
    write(bed, "data", "one");
    transfer(bed, "copy default/data default/copy");
    assert_eq!(read(bed, "default", "copy"), "one");
    if !bed.lxc() {
        refused(bed, "copy default/data default/copy", "already exists");
    }
    write(bed, "data", "two");
    transfer(bed, "copy default/data default/copy --refresh");
    assert_eq!(read(bed, "default", "copy"), "two");
    volume(bed, "delete default copy");
    volume(bed, "delete default data");
}

fn relocate(bed: &Bed) {
    let node = bed.bed.follower().unwrap();
    node.basalt(&["storage", "create", "spare", "dir"]).unwrap();
    bed.run(&["project", "create", "lab"]);
    create(bed, "data");
    write(bed, "data", "one");
    transfer(bed, "copy default/data default/data --target-project lab");
    assert!(volume(bed, "list default --all-projects --format csv").contains("lab"));
    volume(bed, "delete default data --project lab");
    transfer(bed, "move default/data spare/moved");
    assert_eq!(read(bed, "spare", "moved"), "one");
    refused(bed, "show default data", "not found");
    volume(bed, "delete spare moved");
    bed.run(&["project", "delete", "lab"]);
    node.basalt(&["storage", "delete", "spare"]).unwrap();
}

fn snapshots(bed: &Bed) {
    create(bed, "data");
    write(bed, "data", "then");
    // LXD has no group of commands for them.
    let lxc = bed.lxc();
    volume(bed, if lxc { "snapshot default data one" } else { "snapshot create default data one" });
    volume(bed, if lxc { "snapshot default data one --reuse" } else { "snapshot create default data one --reuse" });
    write(bed, "data", "now");
    assert!(volume(bed, "list default --format csv").contains("data/one"));
    let shown = volume(bed, if lxc { "show default data/one" } else { "snapshot show default data/one" });
    assert!(shown.contains("name: one") || shown.contains("name: data/one"), "{shown}");
    volume(bed, if lxc { "rename default data/one data/two" } else { "snapshot rename default data one two" });
    transfer(bed, "copy default/data/two default/then");
    assert_eq!(read(bed, "default", "then"), "then");
    volume(bed, if lxc { "restore default data two" } else { "snapshot restore default data two" });
    assert_eq!(read(bed, "default", "data"), "then");
    if !lxc {
        // The server chooses a name.
        volume(bed, "snapshot create default data");
        let list = volume(bed, "snapshot list default data --format csv");
        assert!(list.contains("two,") && list.contains("snap0,"), "{list}");
    }
    volume(bed, if lxc { "delete default data/two" } else { "snapshot delete default data two" });
    assert!(!volume(bed, "list default --format csv").contains("data/two"));
    volume(bed, "delete default then");
    volume(bed, "delete default data");
}

fn members(bed: &Bed) {
    let here = &bed.home;
    let there = bed.bed.leader().unwrap().name.clone();
    create(bed, "data");
    write(bed, "data", "one");
    volume(bed, &format!("copy default/data default/data --target {here} --destination-target {there}"));
    refused(bed, "show default data", &there);
    assert!(volume(bed, &format!("show default data --target {there}")).contains(&format!("location: {there}")));
    volume(bed, &format!("delete default data --target {here}"));
    assert_eq!(read(bed, "default", "data"), "one");
    volume(bed, &format!("move default/data default/back --target {there} --destination-target {here}"));
    assert!(volume(bed, "show default back").contains(&format!("location: {here}")));
    assert_eq!(read(bed, "default", "back"), "one");
    volume(bed, "delete default back");
}

fn iso(bed: &Bed) {
    std::fs::write(bed.home().join("installer.iso"), vec![7; 3 << 20]).unwrap();
    volume(bed, &format!("import default installer.iso installer --type=iso --target {}", bed.home));
    let shown = volume(bed, "show default installer");
    assert!(shown.contains("content_type: iso") && shown.contains(&(3 << 20).to_string()), "{shown}");
    volume(bed, "delete default installer");
}

fn info(bed: &Bed) {
    create(bed, "data");
    write(bed, "data", "one");
    let info = volume(bed, "info default data");
    let used = if bed.ours() { "Used space: " } else { "Usage: " };
    assert!(info.contains("Name: data") && info.contains(used), "{info}");
    volume(bed, "delete default data");
}

fn files(bed: &Bed) {
    create(bed, "data");
    std::fs::write(bed.home().join("sent"), "text").unwrap();
    volume(bed, "file push -p sent default data/a/b/ --mode 0640 --uid 12");
    assert_eq!(volume(bed, "file list default data/a/b"), "sent\n");
    assert_eq!(volume(bed, "file pull default data/a/b/sent -"), "text");
    volume(bed, "file delete default data/a/b/sent");
    assert_eq!(volume(bed, "file list default data/a/b"), "");
    refused(bed, "file pull default data/a/b/sent -", "not found");
    volume(bed, "delete default data");
}
