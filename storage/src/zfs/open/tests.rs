//! What only ZFS in the kernel does, with scripted answers.

use std::sync::Arc;

use basalt_runtime::{Answer, ScriptedRunner, error_chain};

use super::*;

const ZPOOL: &str = "basalt-n1-fast";
const FOREIGN: &str = "cannot import 'basalt-n1-fast': pool was previously in use from another system.";

/// A pool whose zpool is not imported. All paths are in `directory`.
fn setup(directory: &Path, source: &str) -> (PoolSetup, Arc<ScriptedRunner>) {
    let runner = Arc::new(ScriptedRunner::new());
    runner.on_prefix(&["zpool", "list"], Answer::fail(1, "cannot open 'basalt-n1-fast': no such pool"));
    let member = MemberName::new("n1").unwrap();
    let host =
        StorageHost { state_dir: directory.into(), runner: runner.clone(), member_name: member, layer_switcher: None };
    let name = PoolName::new("fast").unwrap();
    let mut storage = read_storage(&host, &name, &BTreeMap::new()).unwrap();
    if !source.is_empty() {
        storage.source = Source::Device(directory.join(source));
        storage.import_directory = directory.join("disks/fast.import");
    }
    let location = LocationRecord::new(&host, &name, storage.vdev().unwrap());
    let names = Names { root_dataset: ZPOOL.into(), mount_directory: host.pool_dir(&name) };
    let zfs = Zfs {
        flavour: Flavour::Kernel,
        runner: runner.clone(),
        dataset_names: names,
        error_context: "pool fast".into(),
    };
    let owner = OwnerStamps { member: "n1".into(), state_dir: path_text(directory), pool: "fast".into() };
    (PoolSetup { zfs, storage, owner, location_record: location }, runner)
}

/// Writes the beginning of a label whose only entry is the name of the zpool.
fn label(disk: &Path, zpool: &str) {
    let words = |words: &[usize]| words.iter().flat_map(|word| (*word as u32).to_be_bytes()).collect::<Vec<_>>();
    let head = words(&[0x0101_0000, 0, 1, 28 + zpool.len().next_multiple_of(4), 0, 4]);
    let value = words(&[9, 1, zpool.len()]);
    std::fs::create_dir_all(disk.parent().unwrap()).unwrap();
    std::fs::write(disk, [&[0; 16 << 10][..], &head, b"name", &value, zpool.as_bytes(), &[0; 1024]].concat()).unwrap();
}

/// The commands that begin with these words, without them.
fn commands(runner: &ScriptedRunner, start: &str) -> Vec<String> {
    runner.argvs().iter().filter_map(|argv| argv.join(" ").strip_prefix(start).map(str::to_owned)).collect()
}

#[tokio::test]
async fn volumes_inherit_their_properties_in_new_and_old_pools() {
    let directory = tempfile::tempdir().unwrap();
    let (setup, runner) = setup(directory.path(), "");
    let mut found = format!("{ZPOOL}/instances\tacltype\toff\tdefault\n{ZPOOL}/instances\txattr\tdir\tlocal\n");
    for directory in ["branches", "deleted", "images"] {
        found
            .extend(INHERITED_PROPERTIES.map(|(name, value)| format!("{ZPOOL}/{directory}\t{name}\t{value}\tlocal\n")));
    }
    runner.on_prefix(&["zfs", "get"], Answer::ok(found)).on_prefix(&["zfs", "create"], Answer::ok(""));
    runner.on_prefix(&["zfs", "set"], Answer::fail(1, "out of space"));
    setup.create_directories().await.unwrap();
    assert!(commands(&runner, "zfs get ")[0].contains(" volmode,acltype,xattr,"));
    let set = ["volmode=dev", "acltype=posixacl"].map(|property| format!("{property} {ZPOOL}/instances"));
    assert_eq!(commands(&runner, "zfs set "), set);
    let created = commands(&runner, "zfs create -o canmount=off -o mountpoint=none ");
    assert_eq!(created, [format!("-o volmode=dev -o acltype=posixacl -o xattr=sa {ZPOOL}/views")]);
}

#[tokio::test]
async fn only_a_file_of_ours_is_imported_from_another_system_without_asking() {
    for (source, vdev) in [("", "disks/fast.img"), ("sdb", "sdb")] {
        let directory = tempfile::tempdir().unwrap();
        let (setup, runner) = setup(directory.path(), source);
        label(&directory.path().join(vdev), ZPOOL);
        runner.on_prefix(&["zpool", "import"], Answer::fail(1, FOREIGN));
        runner.on_prefix(&["zpool", "import", "-f"], Answer::ok(""));
        let found = setup.find_or_import().await.map_err(|error| error_chain(&error));
        match source {
            "" => assert_eq!(found, Ok(true)),
            _ => assert!(found.as_ref().unwrap_err().contains("run `zpool import -f "), "{found:?}"),
        }
    }
}

#[tokio::test]
async fn a_disk_is_found_under_another_name_but_a_clone_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let (setup, runner) = setup(directory.path(), "sdb");
    runner.on_prefix(&["zpool", "import"], Answer::ok(""));
    let imported = async || {
        assert!(setup.find_or_import().await.unwrap());
        std::fs::read_link(setup.storage.import_directory.join("vdev")).unwrap()
    };
    label(&at("sdb"), ZPOOL);
    label(&at("by-id/clone"), ZPOOL);
    std::os::unix::fs::symlink("../sdb", at("by-id/ours")).unwrap();
    assert_eq!(imported().await, at("sdb"));
    setup.location_record.save().unwrap();
    setup.storage.record_stable_disk_link(directory.path()).unwrap();

    std::fs::rename(at("sdb"), at("sdc")).unwrap();
    std::fs::remove_file(at("by-id/ours")).unwrap();
    assert!(setup.find_or_import().await.is_err(), "the disk is missing");
    std::os::unix::fs::symlink("../sdc", at("by-id/ours")).unwrap();
    assert_eq!(imported().await, at("by-id/ours"));
    for other in ["tank", ZPOOL] {
        label(&at("sdb"), other);
        setup.storage.record_stable_disk_link(directory.path()).unwrap();
        assert_eq!(imported().await, at("by-id/ours"), "a disk with {other} has its former name");
    }
    setup.location_record.forget().unwrap();
    setup.storage.remove().unwrap();
    assert_eq!(std::fs::read_dir(at("disks")).unwrap().count(), 0);
}

#[test]
fn the_udev_rules_know_all_directories_with_disks() {
    let rules = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/debian/basaltd.udev")).unwrap();
    let patterns = DIRECTORIES.map(|directory| crate::zfs::names::zvol_of(&format!("*/{directory}/*")) + "*");
    assert!(rules.contains(&format!("RESULT==\"{}\"", patterns.join("|"))), "{patterns:?}");
}
