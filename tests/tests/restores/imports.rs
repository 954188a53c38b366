//! An export with volumes comes back with its own copies of them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_tests::compat::{Cli, Client};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{run, stderr, with_files};

fn write_note(node: &Node, dir: &Path, volume: &str, text: &str) {
    std::fs::write(dir.join("note"), text).unwrap();
    run(node, &format!("storage volume file push {}/note default {volume}/note", dir.display()));
}

/// Checks an imported `db`: the note in the volume of its device `data`, and the large file there and in its root disk.
fn check(node: &Node, dir: &Path, project: &str, instance: &str, volume: &str) {
    let run = |line: String| run(node, &format!("--project {project} {line}"));
    let [pool, source] = ["pool", "source"].map(|key| run(format!("config device get {instance} data {key}")));
    let pool = pool.trim();
    let source = source.trim();
    assert_eq!(format!("{pool}/{source}"), volume);
    assert_eq!(run(format!("storage volume file pull {pool} {source}/note -")), "exported");
    let pulled = dir.join("pulled");
    for from in [format!("file pull {instance}/large"), format!("storage volume file pull {pool} {source}/large")] {
        run(format!("{from} {}", pulled.display()));
        assert!(std::fs::read(&pulled).unwrap() == std::fs::read(dir.join("large")).unwrap(), "{from}");
        std::fs::remove_file(&pulled).unwrap();
    }
}

fn everything(node: &Node) -> [String; 2] {
    ["list -c n --format csv", "storage volume list default --format csv"].map(|line| run(node, line))
}

/// A file that is missing, of another export or damaged leaves nothing behind.
fn refusals(node: &Node, dir: &Path) {
    let before = everything(node);
    let refused = || {
        let text = stderr(node, &format!("import {}/monday.tar bad", dir.display()), false);
        assert_eq!(everything(node), before, "{text}");
        text
    };
    let volume = dir.join("monday.data.pgdata.tar");
    let kept = dir.join("kept");
    std::fs::rename(&volume, &kept).unwrap();
    assert!(refused().contains("monday.data.pgdata.tar* is missing"));
    std::fs::copy(dir.join("db.data.pgdata.tar.gz"), &volume).unwrap();
    assert!(refused().contains("monday.data.pgdata.tar is damaged, or from another export"));
    std::fs::rename(&kept, &volume).unwrap();
    for (file, is_volume) in [(volume, true), (dir.join("monday.tar"), false)] {
        let whole = std::fs::read(&file).unwrap();
        std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
        assert_eq!(refused().contains("storage volume default/pgdata of device data"), is_volume);
        std::fs::write(&file, whole).unwrap();
    }
    let text = stderr(node, &format!("import {}/monday.tar alone --without-volumes", dir.display()), true);
    assert!(text.contains("exported data of storage volume default/pgdata"), "{text}");
    assert!(!run(node, "config show alone").contains("pgdata"));
}

/// Neither dots in names nor the ending `.iso` confuse the import of what was exported.
fn ambiguous_names(node: &Node, path: &Path) {
    let dir = path.display();
    run(node, &format!("create n1 --empty --target {}", node.name));
    for (device, volume) in [("a.b", "c"), ("a", "b.c")] {
        run(node, &format!("storage volume create default {volume} --target {}", node.name));
        run(node, &format!("storage volume attach default {volume} n1 {device} /{device}"));
        write_note(node, path, volume, device);
    }
    run(node, &format!("export n1 {dir} --with-volumes"));
    run(node, &format!("import {dir}/n1.tar.gz n2"));
    for (device, volume) in [("a.b", "c"), ("a", "b.c")] {
        assert_eq!(run(node, &format!("storage volume file pull default n2-{volume}/note -")), device);
    }

    run(node, &format!("storage volume import default {dir}/large cd --type iso"));
    assert!(stderr(node, &format!("storage volume export default cd {dir}/cd.iso"), true).contains("not an ISO image"));
    run(node, &format!("storage volume import default {dir}/cd.iso cd2"));
    let size = |volume| run(node, &format!("storage volume get default {volume} size"));
    assert_eq!(size("cd2"), size("cd"));
}

/// By default, one file has the volumes. Neither its import nor a copy writes to those of the original.
fn one_file_and_copies(bed: &Testbed, other: &Node) {
    let node = &bed.nodes[0];
    let dir = bed.dir();
    let file = dir.join("whole.tar.gz");
    run(node, &format!("import {} whole --target {}", file.display(), other.name));
    check(node, dir, "default", "whole", "default/whole-pgdata");
    assert_eq!(run(node, "storage volume file pull default whole-pgdata/note - --snapshot s0"), "snapshot");

    run(node, "start whole");
    run(node, "copy whole twin");
    check(node, dir, "default", "twin", "default/twin-whole-pgdata");
    assert_eq!(run(node, "storage volume snapshot list default whole-pgdata --format csv").lines().count(), 1);
    write_note(node, dir, "twin-whole-pgdata", "test");
    check(node, dir, "default", "whole", "default/whole-pgdata");
    run(node, "copy whole twin --refresh");
    check(node, dir, "default", "twin", "default/twin-whole-pgdata");

    let before = everything(node);
    let whole = std::fs::read(&file).unwrap();
    for quarters in [1, 3] {
        std::fs::write(&file, &whole[..whole.len() * quarters / 4]).unwrap();
        stderr(node, &format!("import {} cut", file.display()), false);
        assert_eq!(everything(node), before);
    }
}

fn as_tenant(bed: &Testbed, file: &str) {
    let node = &bed.nodes[0];
    run(node, "project create bare -c limits.cpu=4 -c features.profiles=false");
    let text = stderr(node, "launch nope c --project bare", false);
    assert!(text.contains("nope") && text.contains("limits.cpu"), "all that is missing is named at once: {text}");
    run(node, "project create lab -c restricted=true -c restricted.snapshots=allow -c features.profiles=false");
    let token = run(node, "trust token tenant --projects lab");
    let tenant = Cli::named(Client::Basalt, bed, "tenant").unwrap();
    tenant.run(&["remote", "add", "cluster", token.split_whitespace().last().unwrap(), "--switch"]);
    // The remote has selected the only project.
    tenant.run(&["import", file]);
    check(node, bed.dir(), "lab", "db", "default/db-pgdata");
    let piped = tenant.output_with_input(&["--project", "lab", "import", "-", "piped"], &std::fs::read(file).unwrap());
    let text = String::from_utf8_lossy(&piped.stderr);
    assert!(piped.status.success() && text.contains("exported data of storage volume default/wal"), "{text}");
}

#[test]
fn an_export_is_imported_with_its_own_volumes() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let node = &bed.nodes[0];
    let other = &bed.nodes[1];
    let path = bed.dir();
    let dir = bed.dir().display();
    // It does not fit into the part of a file that is sent with its index.
    let mut large = vec![0; 1 << 20];
    StdRng::seed_from_u64(7).fill_bytes(&mut large);
    std::fs::write(path.join("large"), large).unwrap();
    run(node, "storage create fast dir");
    run(node, &format!("create db --empty --target {}", node.name));
    for (device, volume) in [("data", "pgdata"), ("logs", "wal")] {
        run(node, &format!("storage volume create default {volume} --target {}", node.name));
        run(node, &format!("storage volume attach default {volume} db {device} /{device}"));
    }
    run(node, &format!("file push {dir}/large db/large"));
    run(node, &format!("storage volume file push {dir}/large default pgdata/large"));
    // The volume of a stopped container is not mounted, so these would reach the root disk instead.
    for command in [format!("file push --create-dirs {dir}/large db/data/new"), "file pull db/data/large -".to_owned()]
    {
        let refusal = stderr(node, &command, false);
        assert!(refusal.contains("storage volume file"), "{command}: {refusal}");
    }
    write_note(node, path, "pgdata", "snapshot");
    run(node, "snapshot create db s0 --with-volumes");
    write_note(node, path, "pgdata", "exported");
    run(node, &format!("export db {dir} --with-volumes"));
    for (file, compression) in [("monday.tar", "none"), ("x.tar.xz", "xz"), ("b.tar.bz2", "bzip2")] {
        run(node, &format!("export db {dir}/{file} --with-volumes --instance-only --compression {compression}"));
    }
    run(node, &format!("export db {dir}/whole.tar.gz"));
    write_note(node, path, "pgdata", "live");

    let text = stderr(node, &format!("import {dir}/db.tar.gz db2"), true);
    assert!(text.contains("restored as default/db2-wal") && !text.contains("left out"), "{text}");
    check(node, path, "default", "db2", "default/db2-pgdata");
    assert_eq!(run(node, "storage volume file pull default db2-pgdata/note - --snapshot s0"), "snapshot");
    run(node, "snapshot restore db2 s0");
    assert_eq!(run(node, "config device get db2 data source").trim(), "db2-pgdata");
    write_note(node, path, "db2-pgdata", "copy");

    run(node, &format!("import {dir}/x.tar.xz db3 --storage fast --target {}", other.name));
    check(node, path, "default", "db3", "fast/db3-pgdata");
    assert_eq!(run(node, "list db3 -c L --format csv").trim(), other.name);
    as_tenant(&bed, &format!("{dir}/db.tar.gz"));
    refusals(node, path);
    one_file_and_copies(&bed, other);
    ambiguous_names(node, path);
    assert_eq!(run(node, "storage volume file pull default pgdata/note -"), "live");

    // In place of the original, a volume keeps its name if that is free.
    run(node, "delete db");
    run(node, "storage volume delete default pgdata");
    run(node, &format!("import {dir}/b.tar.bz2"));
    check(node, path, "default", "db", "default/pgdata");
    assert_eq!(run(node, "config device get db logs source").trim(), "db-wal");

    // The server's reason for an export that breaks off arrives through another member.
    with_files(node, "large", &format!("mkdir -p $(dirname $0)/{}", "z/".repeat(520)));
    let text = stderr(other, &format!("export alone {dir}/deep.tar --compression none"), false);
    assert!(text.contains("cannot export alone") && text.contains("512"), "{text}");
}

#[test]
fn nobody_gains_access_without_acls_on_zfs() {
    require!(facility::testbed().or_else(facility::zfs).or_else(facility::btrfs));
    require!(Path::new("/dev/zfs").exists().then(|| "ZFS has ACLs here".to_owned()));
    let bed = Testbed::cluster(&Options { storage: "zfs".into(), ..Options::fake(1) }).unwrap();
    let node = &bed.nodes[0];
    let dir = bed.dir().display();
    run(node, "storage create full btrfs size=1GiB");
    run(node, "storage volume create full data");
    std::fs::write(bed.dir().join("secret"), "text").unwrap();
    run(node, &format!("storage volume file push {dir}/secret full data/secret"));
    // user::rw, user:1234:rw, group::-, mask::rw, other::-
    let acl = "0x0200000001000600ffffffff02000600d204000004000000ffffffff10000600ffffffff20000000ffffffff";
    let script = format!("setfattr -n system.posix_acl_access -v {acl} $0; stat -c %a $0");
    assert_eq!(with_files(node, "secret", &script), "660\n");

    let refused = stderr(node, "storage volume move full/data default/data", false);
    assert!(refused.contains("ACL of rootfs/secret") && refused.contains("choose another pool"), "{refused}");
    run(node, "storage volume copy full/data default/copied");
    for (name, option) in [("plain", "--volume-only"), ("optimized", "--optimized-storage")] {
        run(node, &format!("storage volume export full data {dir}/{name}.tar.gz {option}"));
        run(node, &format!("storage volume import default {dir}/{name}.tar.gz {name}"));
    }
    for name in ["copied", "plain", "optimized"] {
        run(node, &format!("storage volume file pull default {name}/secret {dir}/{name}"));
        assert_eq!(bed.dir().join(name).metadata().unwrap().mode() & 0o777, 0o600, "{name}");
    }
}
