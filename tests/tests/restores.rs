//! Saved data comes back: whatever its size limit, and also if another member has a volume of the same name.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod attributes;
mod bases;
mod imports;
mod independence;
mod interrupted;
mod refreshes;
mod schedules;
mod tenants;

use std::path::Path;
use std::time::Duration;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, migration, require, wait};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

const MIB: u64 = 1 << 20;

/// A cluster with the backup target `nas`, and the directory with its key.
pub(crate) fn start(options: Options) -> (Testbed, TempDir) {
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), keys.path().display().to_string()];
    let bed = Testbed::cluster(&Options { arguments, ..options }).unwrap();
    let safe = bed.dir().join("safe");
    std::fs::create_dir(&safe).unwrap();
    run(&bed.nodes[0], &format!("backup key {}", keys.path().join("nas.key").display()));
    run(&bed.nodes[0], &format!("backup target create nas dir path={}", safe.display()));
    (bed, keys)
}

fn run(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

/// Returns the standard error of a command that has to succeed, or to fail.
fn stderr(node: &Node, line: &str, succeeds: bool) -> String {
    let output = node.basalt_raw(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.success(), succeeds, "{line}: {text}");
    text
}

/// Writes 20 MiB that cannot be compressed, and returns the path.
fn large_file(bed: &Testbed) -> String {
    let mut content = vec![0; 20 << 20];
    StdRng::seed_from_u64(7).fill_bytes(&mut content);
    let path = bed.dir().join("large");
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

/// Runs a script for each file of this name in the pools of a node, whose path is `$0`. Returns the output.
fn with_files(node: &Node, name: &str, script: &str) -> String {
    let mut find = node.inside(Path::new("find"));
    find.arg(node.dir.join("storage-pools")).args(["-name", name, "-not", "-path", "*/snapshots/*"]);
    let output = find.args(["-exec", "sh", "-ec", script, "{}", ";"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// The size that a command prints, which is in MiB.
fn size(node: &Node, line: &str) -> u64 {
    run(node, line).trim().strip_suffix("MiB").unwrap().parse::<u64>().unwrap() * MIB
}

#[test]
fn reflinked_files_come_back_beyond_their_limit() {
    require!(facility::btrfs());
    let (bed, _keys) = start(Options { storage: "btrfs".into(), ..Options::fake(1) });
    let node = &bed.nodes[0];
    let large = large_file(&bed);
    let dir = bed.dir().display();
    run(node, "create c --empty -d root,size=32MiB");
    run(node, "storage volume create default v size=32MiB");
    run(node, &format!("file push {large} c/large"));
    run(node, &format!("storage volume file push {large} default v/large"));
    assert_eq!(with_files(node, "large", "sync -f $0; cp --reflink=always $0 $0.clone; echo ok"), "ok\nok\n");
    run(node, "snapshot create c s0");
    run(node, "backup run nas c default/v");
    run(node, &format!("export c {dir}/c.tar --compression none"));
    run(node, &format!("storage volume export default v {dir}/v.tar --compression none"));
    for file in ["c.tar", "v.tar"] {
        let metadata = std::fs::metadata(format!("{dir}/{file}")).unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&metadata) & 0o777, 0o600, "{file}");
    }
    for (line, get) in [
        ("backup restore nas c c1".to_owned(), "config device get c1 root size"),
        (format!("import {dir}/c.tar c2"), "config device get c2 root size"),
        ("backup restore nas default/v v1".to_owned(), "storage volume get default v1 size"),
        (format!("storage volume import default {dir}/v.tar v2"), "storage volume get default v2 size"),
    ] {
        let reported = stderr(node, &line, true);
        assert!(
            reported.contains("Warning: the size of") && reported.contains("raised from 32MiB to "),
            "{line}: {reported}"
        );
        assert!((41 * MIB..70 * MIB).contains(&size(node, get)), "{line}");
    }
    assert_eq!(with_files(node, "large.clone", &format!("cmp $0 {large}; echo same")), "same\n".repeat(6));
    let overfill = "head -c 50M /dev/urandom >$0.more && sync $0.more && echo unlimited; rm -f $0.more";
    assert_eq!(with_files(node, "large.clone", &format!("set +e; {overfill}")), "", "each still has a limit");
    run(node, "backup verify nas default/v");

    // The limit of a project holds, and what it leaves is used.
    run(node, "project create small -c features.profiles=false -c limits.disk=36MiB");
    for line in [format!("import {dir}/c.tar"), "backup restore nas default/v".to_owned()] {
        let refused = stderr(node, &format!("--project small {line}"), false);
        assert!(refused.contains("limits.disk"), "{line}: {refused}");
    }
    run(node, "project set small limits.disk=44MiB");
    run(node, &format!("--project small import {dir}/c.tar"));
    assert_eq!(size(node, "--project small config device get c root size"), 44 * MIB);

    // The same for a volume in the backup of its instance.
    run(node, "create db --empty");
    run(node, "storage volume attach default v db /data");
    run(node, "backup run nas db");
    assert!(stderr(node, "backup restore nas db old", true).contains("raised from 32MiB to "));
    assert!(size(node, "storage volume get default old-v size") > 40 * MIB);

    // A restore into another kind of pool says what has become of subvolumes.
    run(node, "create docker --empty");
    std::fs::write(bed.dir().join("engine"), "").unwrap();
    run(node, &format!("file push {dir}/engine docker/engine"));
    with_files(node, "engine", "btrfs subvolume create $0.layer");
    run(node, "backup run nas docker");
    run(node, &format!("export docker {dir}/docker.tar --compression none"));
    run(node, "backup restore nas docker restored");
    run(node, &format!("import {dir}/docker.tar imported"));
    // The root of every subvolume has this inode number.
    assert_eq!(with_files(node, "engine", "stat -c %i $0.layer"), "256\n".repeat(3));
    run(node, "storage create plain dir");
    for line in ["backup restore nas docker flat".to_owned(), format!("import {dir}/docker.tar flat2")] {
        let reported = stderr(node, &format!("{line} --storage plain"), true);
        assert!(reported.contains("1 Btrfs subvolumes were restored as plain directories"), "{line}: {reported}");
    }

    // The copy of a volume grows with its source.
    run(node, "storage volume create default source size=10MiB");
    run(node, "storage volume copy default/source default/mirror");
    run(node, "storage volume set default source size=64MiB");
    run(node, &format!("storage volume file push {large} default source/filling"));
    run(node, "storage volume copy default/source default/mirror --refresh");
    assert_eq!(size(node, "storage volume get default mirror size"), 64 * MIB);
    assert_eq!(with_files(node, "filling", &format!("cmp $0 {large}; echo same")), "same\n".repeat(2));
}

#[test]
fn a_running_container_moves_by_increments_on_btrfs() {
    require!(facility::btrfs());
    let bed = Testbed::cluster(&Options { storage: "btrfs".into(), ..Options::fake(2) }).unwrap();
    let node = &bed.nodes[0];
    let other = &bed.nodes[1];
    let large = large_file(&bed);
    run(node, &format!("create c --empty --target {}", node.name));
    run(node, &format!("storage volume create default v size=32MiB --target {}", node.name));
    run(node, &format!("file push {large} c/large"));
    run(node, &format!("storage volume file push {large} default v/large"));
    run(node, "config device add c data disk pool=default source=v path=/data");
    with_files(node, "large", "sync -f $0");
    run(node, "snapshot create c s0");
    run(node, "start c");
    let check_plan = |to: &Node| {
        let plan =
            run(node, &format!(r#"query -X POST -d {{"migration":true}} /1.0/instances/c/plan?target={}"#, to.name));
        let size = serde_json::from_str::<serde_json::Value>(&plan).unwrap()["size"].as_u64().unwrap();
        assert!((40 * MIB..42 * MIB).contains(&size), "{plan}");
    };
    check_plan(other);
    let evacuation = run(node, &format!("query -X POST -d {{}} /1.0/cluster/members/{}/plan", node.name));
    let size = serde_json::from_str::<serde_json::Value>(&evacuation).unwrap()[0]["size"].as_u64();
    assert!(size.is_some_and(|size| (40 * MIB..42 * MIB).contains(&size)), "{evacuation}");
    let snapshots = |node: &Node| with_files(node, "pool.json", "ls -d ${0%/*}/snapshots/*/*").lines().count();
    let refused = stderr(node, &format!("move c --target {} --max-downtime 1ms", other.name), false);
    assert!(refused.contains("write rate"), "{refused}");
    wait::until_true("only s0 is left", Duration::from_secs(30), || Ok(snapshots(node) == 1)).unwrap();

    // A comparison of trees would also store the clone in full, for which the volume is too small.
    assert_eq!(with_files(node, "large", "cp --reflink=always $0 $0.clone; echo ok"), "ok\nok\n");
    run(node, &format!("move c --target {} --max-downtime 60s", other.name));
    assert_eq!(with_files(other, "checksums.bin", "echo $0"), "", "no round has compared trees");
    assert_eq!(with_files(other, "large.clone", &format!("cmp $0 {large}; echo same")), "same\nsame\n");
    assert_eq!(snapshots(other), 1);
    check_plan(node);
}

/// A size below the content of a stopped instance is refused. An export by an earlier release can have one.
fn lowered(storage: &str) {
    let (bed, _keys) = start(Options { storage: storage.into(), ..Options::fake(1) });
    let node = &bed.nodes[0];
    let large = large_file(&bed);
    let dir = bed.dir().display();
    run(node, "create c --empty -d root,size=64MiB");
    run(node, &format!("file push {large} c/large"));
    run(node, "backup run nas c");
    assert_eq!(stderr(node, "backup restore nas c fits", true), "");
    assert_eq!(size(node, "config device get fits root size"), 64 * MIB);
    let refused = stderr(node, "config device set c root size=8MiB", false);
    assert!(refused.contains("the root disk of c holds 2"), "{refused}");
    assert_eq!(size(node, "config device get c root size"), 64 * MIB);
    let export = format!("{dir}/c.tar");
    run(node, &format!("export c {export} --compression none"));
    let mut file = std::fs::read(&export).unwrap();
    while let Some(at) = file.windows(5).position(|text| text == b"64MiB") {
        file[at..at + 2].copy_from_slice(b"10");
    }
    std::fs::write(&export, file).unwrap();
    assert!(stderr(node, &format!("import {export} c2"), true).contains("raised from 10MiB to "));
    run(node, &format!("file pull c2/large {dir}/c2"));
    assert!(std::fs::read(format!("{dir}/c2")).unwrap() == std::fs::read(&large).unwrap());

    // A larger size applies to a stopped container, and to the copy that is refreshed from it.
    for line in ["create g --empty -d root,size=8MiB", "copy g g2", "config device set g root size=64MiB"] {
        run(node, line);
    }
    let push = || Ok(node.basalt(&["file", "push", &large, "g/large"]).is_ok());
    wait::until_true("the larger size applies", Duration::from_secs(30), push).unwrap();
    run(node, "copy g g2 --refresh -c user.role=trial");
    assert_eq!(run(node, "config get g2 user.role").trim(), "trial");
    assert_eq!(size(node, "config device get g2 root size"), 64 * MIB);
    run(node, &format!("file pull g2/large {dir}/g2"));
    assert!(std::fs::read(format!("{dir}/g2")).unwrap() == std::fs::read(&large).unwrap());

    // A disk that is larger than its description says.
    run(node, "storage volume create default disk size=16MiB --type=block");
    run(node, &format!("storage volume export default disk {dir}/disk.tar --compression none"));
    let mut file = std::fs::read(format!("{dir}/disk.tar")).unwrap();
    let at = file.windows(5).position(|text| text == b"16MiB").unwrap();
    file[at + 1] = b'0';
    std::fs::write(format!("{dir}/disk.tar"), file).unwrap();
    let import = format!("storage volume import default {dir}/disk.tar disk2");
    assert!(stderr(node, &import, true).contains("raised from 10MiB to 16MiB"));
    run(node, "project create small -c limits.disk=12MiB");
    assert!(stderr(node, &format!("--project small {import}"), false).contains("limits.disk"));
}

#[test]
fn a_lowered_size_is_raised_on_btrfs() {
    require!(facility::btrfs());
    lowered("btrfs");
}

#[test]
#[ignore = "make deep"]
fn a_lowered_size_is_raised_on_zfs() {
    require!(facility::testbed().or_else(facility::zfs));
    lowered("zfs");
}

#[test]
fn a_backup_that_does_not_fit_prunes_and_blocks_no_other() {
    require!(facility::testbed());
    let (bed, keys) = start(Options::fake(1));
    let node = &bed.nodes[0];
    let large = large_file(&bed);
    let small = bed.dir().join("small");
    std::fs::create_dir(&small).unwrap();
    // One part of the large file fits. The mount ends with the namespace of the node.
    let mut mount = node.inside(Path::new("mount"));
    assert!(mount.args(["-t", "tmpfs", "-o", "size=12m", "none"]).arg(&small).status().unwrap().success());
    run(node, &format!("backup key {}", keys.path().join("small.key").display()));
    run(node, &format!("backup target create small dir path={}", small.display()));
    run(node, "create c --empty");
    for _ in 0..4 {
        run(node, "backup run small c");
    }
    let count = || run(node, "backup list small c --format csv").lines().count();
    run(node, "backup target set small keep.daily=0");
    run(node, &format!("file push {large} c/large"));
    assert_eq!(count(), 4);
    assert!(stderr(node, "backup run small c", false).contains("space"));
    assert!((1..4).contains(&count()), "expired backups are removed without a success");

    std::fs::File::options().write(true).open(&large).unwrap().set_len(6 * MIB).unwrap();
    run(node, "create other --empty");
    run(node, &format!("file push {large} other/large"));
    run(node, "backup run small other");
}

#[test]
fn volumes_of_one_name_have_their_own_backups() {
    require!(facility::testbed());
    let (bed, _keys) = start(Options::fake(2));
    let node = &bed.nodes[0];
    let note = bed.dir().join("note");
    let members = [bed.nodes[0].name.as_str(), bed.nodes[1].name.as_str()];
    for member in members {
        std::fs::write(&note, member).unwrap();
        run(node, &format!("storage volume create default v --target {member}"));
        run(node, &format!("storage volume file push {} default v/note --target {member}", note.display()));
    }
    assert!(stderr(node, "backup run nas default/v", false).contains("target"));
    for member in members {
        run(node, &format!("backup run nas default/v --target {member}"));
    }
    let refused = stderr(node, "backup restore nas default/v new", false);
    assert!(members.iter().all(|member| refused.contains(&format!("default/v@{member}"))), "{refused}");
    let listed = run(node, "backup list nas default/v --format csv");
    assert_eq!(listed.lines().count(), 2, "{listed}");
    for member in members {
        let series = format!("default/v@{member}");
        let listed = run(node, &format!("backup list nas {series} --format csv"));
        let label = listed.split(',').next().unwrap();
        for name in [series.as_str(), label] {
            run(node, &format!("backup restore nas {name} new"));
            assert_eq!(run(node, "storage volume file pull default new/note -"), member);
            run(node, "storage volume delete default new");
        }
        run(node, &format!("backup delete nas {label}"));
    }
    assert_eq!(run(node, "backup list nas --format csv").trim(), "");
}

#[test]
fn a_failed_evacuation_lists_what_has_happened_to_each_instance() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let node = &bed.nodes[0];
    let from = &bed.nodes[1].name;
    let to = &bed.nodes[0].name;
    run(node, &format!("storage volume create default v --target {from}"));
    for (name, action) in [("alone", "migrate"), ("bound", "migrate"), ("fixed", "stop"), ("paused", "migrate")] {
        run(node, &format!("create {name} --empty --target {from} -c cluster.evacuate={action}"));
    }
    for name in ["bound", "fixed"] {
        run(node, &format!("storage volume attach default v {name} /data"));
    }
    run(node, "start bound fixed paused");
    run(node, "pause paused");
    let output = node.basalt_raw(&["cluster", "evacuate", from, "--format", "csv"]).unwrap();
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(!output.status.success() && table.contains("instance fixed"), "{table}");
    for row in [
        format!("alone,default,{from},{to},moved,"),
        format!("bound,default,{from},,still running,"),
        format!("fixed,default,{from},,stopped,"),
        format!("paused,default,{from},,still paused,"),
    ] {
        assert!(table.contains(&row), "{row}: {table}");
    }
}

#[test]
#[ignore = "make deep"]
fn schedules_run_in_restricted_projects() {
    require!(facility::testbed());
    let (bed, _keys) = start(Options::fake(1));
    let node = &bed.nodes[0];
    run(node, "project create lab -c restricted=true -c restricted.snapshots=allow -c features.profiles=false");
    run(node, "--project lab create c --empty -c snapshots.schedule.stopped=true");
    run(node, "--project lab storage volume create default v");
    for object in [&["config", "set", "c"][..], &["storage", "volume", "set", "default", "v"]] {
        let keys = ["backups.target=nas", "backups.schedule=* * * * *", "snapshots.schedule=* * * * *"];
        node.basalt(&[&["--project", "lab"], object, &keys].concat()).unwrap();
    }
    let done = || {
        let has = |url: &str| node.api().get(url).map(|all| all.as_array().map_or(0, Vec::len));
        Ok(has("/1.0/backup-targets/nas/backups")? >= 2
            && has("/1.0/instances/c/snapshots?project=lab")? > 0
            && has("/1.0/storage-pools/default/volumes/custom/v/snapshots?project=lab")? > 0)
    };
    wait::until_true("both have a backup and a snapshot", Duration::from_secs(80), done).unwrap();
}

/// The commands go to the last member, and the data is on the first.
fn single_files(options: Options) {
    let (bed, _keys) = start(options);
    let owner = &bed.nodes[0].name;
    let node = bed.nodes.last().unwrap();
    let dir = bed.dir().display();
    run(node, &format!("create c --empty --target {owner}"));
    run(node, &format!("storage volume create default v --target {owner}"));
    run(node, "storage volume attach default v c /srv/data");
    let write = |text: &str| {
        std::fs::write(format!("{dir}/note"), text).unwrap();
        run(node, &format!("file push -p {dir}/note c/etc/app/note"));
        run(node, &format!("storage volume file push {dir}/note default v/note"));
    };
    write("first");
    run(node, "snapshot create c s1");
    run(node, "storage volume snapshot create default v s1");
    run(node, "backup run nas c default/v");
    write("second");
    for line in [
        "file pull c/s1/etc/app/note -",
        "file pull c/etc/app/note - --snapshot s1",
        "storage volume file pull default v/s1/note -",
        "storage volume file pull default v/note - --snapshot s1",
        "backup file pull nas c /etc/app/note -",
        "backup file pull nas c /srv/data/note -",
        "backup file pull nas default/v note -",
    ] {
        assert_eq!(run(node, line), "first", "{line}");
    }
    for line in [
        "file list c/s1/etc/app",
        "storage volume file list default v --snapshot s1",
        "backup file list nas c /etc/app",
        "backup file list nas default/v",
    ] {
        assert_eq!(run(node, line).trim(), "note", "{line}");
    }
    assert!(stderr(node, "file pull c/etc/app/note - --snapshot s2", false).contains("Snapshot"));
    assert!(stderr(node, "backup file pull nas c /etc/none -", false).contains("not found"));
    run(node, "backup run nas c");
    run(node, &format!("file pull -r c/s1/etc {dir}/first"));
    run(node, "snapshot delete c s1");
    run(node, "delete c");
    run(node, &format!("backup file pull -r nas c /etc {dir}/second"));
    for text in ["first", "second"] {
        assert_eq!(std::fs::read_to_string(format!("{dir}/{text}/app/note")).unwrap(), text);
    }

    run(node, "storage volume create default disk size=16MiB --type=block");
    run(node, "storage volume snapshot create default disk s1");
    run(node, "backup run nas default/disk");
    for line in ["backup file list nas default/disk", "storage volume file list default disk --snapshot s1"] {
        assert!(stderr(node, line, false).contains("under a new name"), "{line}");
    }
}

#[test]
fn single_files_are_pulled_from_snapshots_and_backups() {
    require!(facility::btrfs());
    single_files(Options { storage: "btrfs".into(), ..Options::fake(2) });
}

#[test]
#[ignore = "make deep"]
fn single_files_are_pulled_on_zfs() {
    require!(facility::testbed().or_else(facility::zfs));
    single_files(Options { storage: "zfs".into(), ..Options::fake(1) });
}

/// Appends each number to the root disk, and then to the volume.
const WRITER: &str = "setsid sh -c 'i=0; while :; do i=$((i+1)); echo $i >>/root/log; echo $i >>/srv/log; usleep 1000; done' \
                      </dev/null >/dev/null 2>&1 & until [ -s /srv/log ]; do usleep 1000; done";

/// Returns the number of records that a command prints. None may be missing.
fn records(node: &Node, line: &str) -> usize {
    let log = run(node, line);
    assert!(log.lines().zip(1usize..).all(|(record, number)| record == number.to_string()), "{line}: {log}");
    log.lines().count()
}

/// Checks that a root disk and a volume are from one moment, and returns the number of committed records.
fn consistent(node: &Node, instance: &str, volume: &str) -> usize {
    let begun = records(node, &format!("file pull {instance}/root/log -"));
    let committed = records(node, &format!("storage volume file pull default {volume}/log -"));
    assert!(committed > 0 && (committed..=committed + 1).contains(&begun), "{instance}: {begun}, {committed}");
    committed
}

/// Exports `db` into a directory, in several ways. Each names the disks that it omits.
fn export(node: &Node, dir: &Path) {
    let export = |file: &str, option: &str, succeeds| {
        let line = format!("export db {} --instance-only --compression none{option}", dir.join(file).display());
        stderr(node, &line, succeeds)
    };
    export("alone.tar", " --without-volumes", true);
    for file in ["", "nightly.tar"] {
        let text = export(file, " --with-volumes", true);
        assert!(text.contains("default/cache (backup=false)") && !text.contains("default/data"), "{text}");
    }
    std::fs::write(dir.join("taken.data.data.tar"), "mine").unwrap();
    export("taken.tar", " --with-volumes", false);
    assert_eq!(std::fs::read(dir.join("taken.data.data.tar")).unwrap(), b"mine");
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(".tar")).collect();
    names.sort();
    assert_eq!(
        names.join(" "),
        "alone.tar db.data.data.tar db.tar nightly.data.data.tar nightly.tar taken.data.data.tar"
    );
}

/// All ways to save it, in a `dir` pool. `migration::failover` runs a restored copy beside its original.
#[test]
fn a_writing_container_is_saved_with_its_volume() {
    require!(facility::containers());
    let (bed, keys) = start(Options::real(1));
    let node = &bed.nodes[0];
    let dir = bed.dir().display();
    migration::import_busybox(&bed).unwrap();
    run(node, "create busybox db -c backups.target=nas");
    for (volume, options) in [("data", "path=/srv"), ("cache", "path=/cache backup=false")] {
        run(node, &format!("storage volume create default {volume}"));
        run(node, &format!("config device add db {volume} disk pool=default source={volume} {options}"));
    }
    run(node, &format!("config device add db host disk source={dir}/absent path=/host required=false"));
    run(node, "start db");
    node.basalt(&["exec", "db", "--", "sh", "-c", WRITER]).unwrap();
    for text in [stderr(node, "backup run nas db", true), run(node, "info db")] {
        assert!(text.contains("default/cache (backup=false)") && text.contains("device host: host path"), "{text}");
        assert!(!text.contains("default/data") && text.contains("each backup pauses db"), "{text}");
    }
    run(node, "backup run nas db");
    let listed = run(node, "backup list nas --format compact,noheader");
    assert!(
        listed.lines().count() == 2
            && listed.contains("default/data")
            && listed.contains("m ago")
            && listed.contains("never"),
        "{listed}"
    );

    assert!(stderr(node, "backup restore nas db old", true).contains("restored as default/old-data"));
    let saved = consistent(node, "old", "old-data");
    assert_eq!(run(node, "config show old").matches("source:").count(), 1, "it shares no disk with the original");
    run(node, "backup restore nas db alone --volume default/data");
    assert_eq!(consistent(node, "old", "alone"), saved);

    assert!(stderr(node, "snapshot create db s0", true).contains("default/data (--with-volumes includes it)"));
    run(node, "snapshot create db s1 --with-volumes");
    run(node, "copy db/s1 then");
    run(node, "storage volume copy default/data/s1 default/then");
    consistent(node, "then", "then");
    export(node, bed.dir());
    run(node, &format!("import {dir}/db.tar imported"));
    run(node, &format!("storage volume import default {dir}/db.data.data.tar imported"));
    consistent(node, "imported", "imported");
    run(node, "stop --force db");
    let last = consistent(node, "db", "data");
    assert!(last > saved, "the original has continued");

    run(node, "snapshot rename db s1 good");
    run(node, "copy db twin");
    assert!(stderr(node, "snapshot restore twin good --with-volumes", false).contains("has no snapshot"));
    run(node, "snapshot delete twin good --with-volumes");
    assert!(stderr(node, "snapshot restore db good", true).contains("default/data was not restored: --with-volumes"));
    assert_eq!(records(node, "storage volume file pull default data/log -"), last);
    run(node, "start db");
    assert!(stderr(node, "snapshot restore db s0 --with-volumes", false).contains("has no snapshot"));
    run(node, "exec db -- rm /srv/log /root/log");
    assert!(stderr(node, "snapshot restore db good --with-volumes", true).contains("default/cache was not restored"));
    assert_eq!(consistent(node, "db", "data"), consistent(node, "then", "then"));
    run(node, "exec db -- true");
    run(node, "snapshot delete db good --with-volumes");
    assert_eq!(run(node, "storage volume snapshot list default data --format csv").trim(), "");

    let arguments = vec!["--backup-keys".to_owned(), keys.path().display().to_string()];
    let other = Testbed::cluster(&Options { arguments, ..Options::fake(1) }).unwrap();
    let new = &other.nodes[0];
    run(new, &format!("backup target create nas dir path={dir}/safe"));
    run(new, "backup restore nas db");
    assert_eq!(consistent(new, "db", "data"), saved);
    run(new, &format!("import {dir}/nightly.tar imported"));
    consistent(new, "imported", "imported-data");

    let all = node.api().get("/1.0/backup-targets/nas/backups?recursion=1").unwrap();
    for backup in all.as_array().unwrap().iter().rev() {
        run(node, &format!("backup delete nas {}", backup["id"].as_str().unwrap()));
    }
    let left = basalt_tests::host::run(&["find", &format!("{dir}/safe"), "-type", "f"]).unwrap();
    assert_eq!(left.lines().count(), 1, "{left}");
}

/// The agent is killed when the first volume, the second volume and the instance appear: in the target, then in the pool.
#[test]
#[ignore = "make deep"]
fn a_killed_backup_or_restore_of_a_group_is_complete_or_absent() {
    require!(facility::testbed());
    let (bed, _keys) = start(Options::fake(1));
    let node = &bed.nodes[0];
    let large = large_file(&bed);
    run(node, "create db --empty -c backups.target=nas");
    run(node, &format!("file push {large} db/large"));
    for volume in ["a", "b"] {
        run(node, &format!("storage volume create default {volume}"));
        run(node, &format!("storage volume file push {large} default {volume}/large"));
        run(node, &format!("storage volume attach default {volume} db /{volume}"));
    }
    let backups = "/1.0/backup-targets/nas/backups";
    let timeout = Duration::from_secs(150);
    node.api().call("POST", backups, &serde_json::json!({"name": "db"})).unwrap();
    for step in 1..=3 {
        let is_reached = || Ok(std::fs::read_dir(bed.dir().join("safe/data"))?.count() >= step);
        wait::until_true("the backup has reached the step", timeout, is_reached).unwrap();
        node.restart().unwrap();
    }
    wait::until_true("the backup is complete", timeout, || Ok(node.api().get(backups)?[0].is_string())).unwrap();
    let backup = node.api().get(backups).unwrap()[0].as_str().unwrap().to_owned();
    let objects = |name: &str| -> anyhow::Result<usize> {
        let all = [node.api().get("/1.0/storage-pools/default/volumes/custom")?, node.api().get("/1.0/instances")?];
        Ok(all.iter().map(|urls| urls.to_string().matches(name).count()).sum())
    };
    for step in 1..=3 {
        let name = format!("copy{step}");
        node.api().call("POST", &backup, &serde_json::json!({"name": name})).unwrap();
        wait::until_true("the restore has reached the step", timeout, || Ok(objects(&name)? >= step)).unwrap();
        node.restart().unwrap();
        let first = format!("/1.0/storage-pools/default/volumes/custom/{name}-a");
        let is_settled = || match objects(&name)? {
            3 => Ok(node.api().get(&first)?["config"]["volatile.restores"].is_null()),
            count => Ok(count == 0),
        };
        wait::until_true("all or nothing is left", timeout, is_settled).unwrap();
    }
    node.api().call("POST", &backup, &serde_json::json!({"name": "alone", "instance_only": true})).unwrap();
    node.restart().unwrap();
    let is_settled = || Ok(objects("alone")? == 0 || node.basalt(&["file", "list", "alone/"])?.contains("large"));
    wait::until_true("an instance without volumes is complete or absent", timeout, is_settled).unwrap();
    run(node, "backup target set nas verify.schedule=@daily");
    let is_verified = || Ok(node.api().get(&format!("{backups}?recursion=1"))?[0]["verified_at"].is_string());
    wait::until_true("the scheduled trial has succeeded", timeout, is_verified).unwrap();
    assert_eq!(objects("verify-").unwrap(), 0);
}

#[test]
#[ignore = "make deep"]
fn a_running_vm_is_saved_with_its_block_volume() {
    require!(facility::btrfs().or_else(facility::machines));
    let (bed, _keys) = start(Options { storage: "btrfs".into(), ..Options::real(1) });
    let node = &bed.nodes[0];
    let large = large_file(&bed);
    let with_disks = |script: &str| with_files(node, "*", &format!("[ $(stat -c %s $0) = {} ]; {script}", 24 * MIB));
    run(node, "create vm --empty --vm -c limits.memory=256MiB -c security.secureboot=false -d root,size=64MiB");
    run(node, "storage volume create default disk size=24MiB --type=block");
    assert_eq!(with_disks(&format!("dd if={large} of=$0 bs=1M conv=notrunc,fsync; echo ok")), "ok\n");
    run(node, "storage volume attach default disk vm");
    run(node, "start vm");
    assert_eq!(stderr(node, "backup run nas vm", true), "");
    run(node, "backup restore nas vm old");
    assert_eq!(with_disks(&format!("cmp -n {} $0 {large}; echo same", 20 * MIB)), "same\nsame\n");
    assert!(run(node, "config show old").contains("source: old-disk"));
    run(node, "start old");
    run(node, &format!("export vm {} --with-volumes --compression zstd", bed.dir().display()));
    run(node, &format!("import {}/vm.tar.zst new", bed.dir().display()));
    assert_eq!(with_disks(&format!("cmp -n {} $0 {large}; echo same", 20 * MIB)), "same\n".repeat(3));
    assert!(run(node, "config show new").contains("source: new-disk"));
    run(node, "start new");
    assert_eq!(run(node, "list -c s --format csv"), "RUNNING\n".repeat(3));
}
