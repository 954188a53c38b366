//! The storage volumes, the VM and the scheduled backups in the stored states.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_tests::api::Api;
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::Value;

use super::files::{Links, has_files};
use super::sample::{Place, Sample, pool, unpack};
use super::stored::still_says;
use super::{Release, SOON, from_05a1929, from_62dc527, text};

/// The objects in the stored state of a release. Paths are relative to the pool.
struct Objects {
    release: &'static Release,
    vm: &'static str,
    vm_snapshot: &'static str,
    disk: &'static str,
    cd: &'static str,
    /// The full backup of `c1`, from the time of its snapshot. The newest backup is an increment on it.
    first_backup: &'static str,
    /// Whether the backups of `c1` include its volume `data`.
    backups_include_volume: bool,
}

const OF_05A1929: Objects = Objects {
    release: &from_05a1929::RELEASE,
    vm: "instances/01a2b4a4-b0c2-7188-a35e-a98a10a379e8",
    vm_snapshot: "snapshots/01a2b4a4-b0c2-7188-a35e-a98a10a379e8/01a2b4a5-07b2-751a-9812-27b7b6bc012c",
    disk: "instances/01a2b4a4-0837-7303-8c59-d7e12f8ddf79/root.img",
    cd: "instances/01a2b4a4-127e-71b3-87ba-dbb4c93c2365/root.iso",
    first_backup: "c1/20261226-231646",
    backups_include_volume: false,
};

const OF_62DC527: Objects = Objects {
    release: &from_62dc527::RELEASE,
    vm: "instances/01a2e7dc-8a3e-74b7-8227-a94a0f11f98a",
    vm_snapshot: "snapshots/01a2e7dc-8a3e-74b7-8227-a94a0f11f98a/01a2e7dc-a2d6-76dc-9839-c12f8d1b38e0",
    disk: "instances/01a2e7dc-79e1-7414-81f2-74cbbd89d352/root.img",
    cd: "instances/01a2e7dc-7a63-763e-b97d-e0dbbe27c74f/root.iso",
    first_backup: "c1/20270105-215836",
    backups_include_volume: true,
};

#[test]
#[ignore = "make deep"]
fn volumes_devices_and_backups_of_05a1929_work() {
    use_volumes_devices_and_backups(&OF_05A1929);
}

#[test]
fn volumes_devices_and_backups_of_62dc527_work() {
    use_volumes_devices_and_backups(&OF_62DC527);
}

#[test]
fn backups_of_05a1929_restore_on_a_new_cluster() {
    restore_on_a_new_cluster(&OF_05A1929);
}

#[test]
fn backups_of_62dc527_restore_on_a_new_cluster() {
    restore_on_a_new_cluster(&OF_62DC527);
}

#[test]
#[ignore = "make deep"]
fn the_vm_of_05a1929_starts_with_its_hardware_and_data() {
    start_the_vm(&OF_05A1929);
}

#[test]
fn the_vm_of_62dc527_starts_with_its_hardware_and_data() {
    start_the_vm(&OF_62DC527);
}

/// Paths in the directory of the VM.
const ROOT_DISK: &str = "root.img";
const HARDWARE: &str = "state/hardware.json";
const VARIABLES: &str = "state/OVMF_VARS_4M.fd";
const TPM: &str = "state/tpm/tpm2-00.permall";

/// Checks the content and the owner of the only file in a volume.
fn volume_says(api: &Api, volume: &str, content: &str) {
    let path = format!("/1.0/storage-pools/default/volumes/custom/{volume}/files?path=/file");
    let file = api.call("GET", &path, &Value::Null).unwrap();
    assert_eq!(String::from_utf8_lossy(&file.bytes).trim_end(), content, "{volume}");
    assert_eq!([file.header("x-lxd-uid"), file.header("x-lxd-gid")], [Some("1000"); 2], "{volume}");
}

fn use_volumes_devices_and_backups(objects: &Objects) {
    require!(facility::containers());
    let sample = Sample::open(objects.release, Place::Moved);
    let api = &sample.api;
    sample.basalt("start c1");
    assert_eq!(sample.basalt("exec c1 -- cat /root/file /srv/file"), "changed\nchanged\n");
    let kinds = sample.basalt("exec c1 -- stat -c %F:%u:%g /srv/file /root/pipe /root/link");
    assert_eq!(kinds, "regular file:1000:1000\nfifo:0:0\nsymbolic link:0:0\n");
    wait::until_true("the proxy device serves the page of c1", SOON, || {
        let mut get = sample.bed.nodes[0].inside(Path::new("busybox"));
        Ok(get.args(["wget", "-Y", "off", "-qO-", "http://127.0.0.1:8080"]).output()?.stdout.starts_with(b"<h1>c1<"))
    })
    .unwrap();
    volume_says(api, "data", "changed");
    sample.basalt("storage volume copy default/data/s1 default/from-snapshot");
    volume_says(api, "from-snapshot", "kept");

    sample.basalt("backup restore nas default/data from-backup");
    volume_says(api, "from-backup", "kept");
    // Today's backup continues the release's series.
    api.write_file("c1", "/root/file", b"today").unwrap();
    sample.basalt("backup run nas c1");
    sample.basalt("backup restore nas c1 today");
    assert_eq!(api.read_file("today", "/root/file").unwrap(), "today");
    assert_eq!(api.read_file("today", "/etc/passwd").unwrap(), api.read_file("c1", "/etc/passwd").unwrap());
}

fn restore_on_a_new_cluster(objects: &Objects) {
    require!(facility::containers());
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), text(keys.path()).to_owned()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::real(1) }).unwrap();
    let node = &bed.nodes[0];
    let api = &bed.nodes[0].api();
    let basalt = |line: &str| node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let unpacked = unpack(objects.release, &bed, "sample");
    std::fs::copy(unpacked.join("keys/nas.key"), keys.path().join("nas.key")).unwrap();
    basalt(&format!("backup target create nas dir path={}", text(&unpacked.join("backups"))));

    // Compares an instance with the container or snapshot `original` of the stored state, where `/root/file` has `content`.
    let is_like = |instance: &str, original: &str, content: &str| {
        let (_, directory) = objects.release.containers.iter().find(|(name, _)| *name == original).unwrap();
        assert_eq!(api.read_file(instance, "/root/file").unwrap().trim_end(), content, "{instance}");
        has_files(api, instance, &pool(&unpacked).join(directory).join("rootfs"), Links::OneForEachTarget);
    };

    let volume = if objects.backups_include_volume { "separate" } else { "data" };
    basalt(&format!("backup restore nas default/data {volume}"));
    volume_says(api, volume, "kept");
    basalt("backup restore nas c1");
    is_like("c1", "c1", "changed");
    basalt(&format!("backup restore nas {} first", objects.first_backup));
    is_like("first", "c1/s1", "kept");
    basalt("start c1");
    if objects.backups_include_volume {
        assert_eq!(basalt("exec c1 -- cat /root/file /srv/file"), "changed\nchanged\n");
        volume_says(api, "first-data", "kept");
    } else {
        assert_eq!(basalt("exec c1 -- cat /root/file /srv/file"), "changed\nkept\n");
    }
}

fn missing_for_the_vm() -> facility::Missing {
    let boards = || host::try_run(&["qemu-system-x86_64", "-machine", "help"]).unwrap_or_default();
    facility::machines()
        .or_else(|| host::which("swtpm").is_none().then(|| "swtpm is not installed".into()))
        .or_else(|| (!boards().contains("pc-q35-10.0")).then(|| "QEMU 10.0 or newer is not installed".into()))
}

/// The VM has no system, so its data is judged by the files that QEMU is given.
fn start_the_vm(objects: &Objects) {
    require!(missing_for_the_vm());
    let sample = Sample::open(objects.release, Place::Moved);
    let used = pool(&sample.used);
    let stored = pool(&sample.reference);
    let read = |path: &Path| std::fs::read(path).unwrap();
    let has_data_of = |original: &str| {
        for name in [ROOT_DISK, HARDWARE, VARIABLES, TPM] {
            assert!(
                read(&used.join(objects.vm).join(name)) == read(&stored.join(original).join(name)),
                "{name} of {original}"
            );
        }
    };
    has_data_of(objects.vm);
    let files = [
        used.join(objects.vm).join(ROOT_DISK),
        used.join(objects.vm).join(VARIABLES),
        used.join(objects.disk),
        used.join(objects.cd),
    ];
    // An open file keeps its inode from being reused by a replacement.
    let held = files.each_ref().map(|file| std::fs::File::open(file).unwrap());

    sample.basalt("start v1");
    let process = format!("/proc/{}", sample.api.get("/1.0/instances/v1/state").unwrap()["pid"]);
    let arguments = std::fs::read_to_string(format!("{process}/cmdline")).unwrap();
    let open = std::fs::read_dir(format!("{process}/fd")).unwrap().filter_map(|fd| fd.ok()?.path().metadata().ok());
    let open: Vec<(u64, u64)> = open.map(|file| (file.dev(), file.ino())).collect();
    // swtpm keeps the state in its working directory.
    let tpm = used.join(objects.vm).join("state/tpm").canonicalize().unwrap();
    let has_tpm = |pid| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|directory| directory == tpm);
    assert!(host::pids().into_iter().any(has_tpm), "no program emulates the TPM in {}", tpm.display());
    sample.basalt("stop v1 --force");
    for (file, held) in files.iter().zip(held) {
        let held = held.metadata().unwrap();
        assert!(open.contains(&(held.dev(), held.ino())), "QEMU does not use {}", file.display());
    }
    for wanted in ["pc-q35-10.0", "OVMF_CODE_4M.fd", "-tpmdev"] {
        assert!(arguments.contains(wanted), "{wanted}: {arguments}");
    }
    let hardware = |pool: &Path| serde_json::from_slice::<Value>(&read(&pool.join(objects.vm).join(HARDWARE))).unwrap();
    let before = hardware(&stored);
    let now = hardware(&used);
    assert!(still_says(&before["places"], &now["places"]), "before {before}, now {now}");
    for volume in [objects.disk, objects.cd] {
        assert!(read(&used.join(volume)) == read(&stored.join(volume)), "{volume}");
    }

    // So that the restore has something to undo, even if the firmware has not written anything yet.
    std::fs::write(used.join(objects.vm).join(VARIABLES), "changed").unwrap();
    sample.basalt("snapshot restore v1 s1");
    has_data_of(objects.vm_snapshot);
}
