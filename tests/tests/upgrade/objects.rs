//! What release 05a1929 was the first to store: storage volumes, a VM and scheduled backups.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_tests::api::Api;
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::Value;

use super::files::{Links, has_files};
use super::from_05a1929::RELEASE;
use super::sample::{Place, Sample, pool, unpack};
use super::stored::still_says;
use super::{SOON, text};

/// Paths in the pool.
const VM: &str = "instances/01a2b4a4-b0c2-7188-a35e-a98a10a379e8";
const VM_SNAPSHOT: &str = "snapshots/01a2b4a4-b0c2-7188-a35e-a98a10a379e8/01a2b4a5-07b2-751a-9812-27b7b6bc012c";
const DISK: &str = "instances/01a2b4a4-0837-7303-8c59-d7e12f8ddf79/root.img";
const CD: &str = "instances/01a2b4a4-127e-71b3-87ba-dbb4c93c2365/root.iso";

/// Paths in the directory of the VM.
const ROOT_DISK: &str = "root.img";
const HARDWARE: &str = "state/hardware.json";
const VARIABLES: &str = "state/OVMF_VARS_4M.fd";
const TPM: &str = "state/tpm/tpm2-00.permall";

/// The full backup of `c1`, from the time of its snapshot. The newest backup is an increment on it.
const FIRST_BACKUP: &str = "c1/20261226-231646";

/// Checks the content and the owner of the only file in a volume.
fn volume_says(api: &Api, volume: &str, content: &str) {
    let path = format!("/1.0/storage-pools/default/volumes/custom/{volume}/files?path=/file");
    let file = api.call("GET", &path, &Value::Null).unwrap();
    assert_eq!(String::from_utf8_lossy(&file.bytes).trim_end(), content, "{volume}");
    assert_eq!([file.header("x-lxd-uid"), file.header("x-lxd-gid")], [Some("1000"); 2], "{volume}");
}

/// Compares an instance with the container or snapshot `original` of the stored state, where `/root/file` has `content`.
fn is_like(api: &Api, instance: &str, unpacked: &Path, (original, content): (&str, &str)) {
    let (_, directory) = RELEASE.containers.iter().find(|(name, _)| *name == original).unwrap();
    assert_eq!(api.read_file(instance, "/root/file").unwrap().trim_end(), content, "{instance}");
    has_files(api, instance, &pool(unpacked).join(directory).join("rootfs"), Links::OneForEachTarget);
}

#[test]
fn volumes_devices_and_backups_work() {
    require!(facility::containers());
    let sample = Sample::open(&RELEASE, Place::Moved);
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

#[test]
fn backups_restore_on_a_new_cluster() {
    require!(facility::containers());
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), text(keys.path()).to_owned()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::real(1) }).unwrap();
    let (node, api) = (&bed.nodes[0], &bed.nodes[0].api());
    let basalt = |line: &str| node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let unpacked = unpack(&RELEASE, &bed, "sample");
    std::fs::copy(unpacked.join("keys/nas.key"), keys.path().join("nas.key")).unwrap();
    basalt(&format!("backup target create nas dir path={}", text(&unpacked.join("backups"))));

    basalt("backup restore nas default/data");
    volume_says(api, "data", "kept");
    basalt("backup restore nas c1");
    is_like(api, "c1", &unpacked, ("c1", "changed"));
    basalt(&format!("backup restore nas {FIRST_BACKUP} first"));
    is_like(api, "first", &unpacked, ("c1/s1", "kept"));
    basalt("start c1");
    assert_eq!(basalt("exec c1 -- cat /root/file /srv/file"), "changed\nkept\n");
}

fn missing_for_the_vm() -> facility::Missing {
    let boards = || host::try_run(&["qemu-system-x86_64", "-machine", "help"]).unwrap_or_default();
    facility::machines()
        .or_else(|| host::which("swtpm").is_none().then(|| "swtpm is not installed".into()))
        .or_else(|| (!boards().contains("pc-q35-10.0")).then(|| "QEMU 10.0 or newer is not installed".into()))
}

/// The VM has no system, so its data is judged by the files that QEMU is given.
#[test]
fn the_vm_starts_with_its_hardware_and_data() {
    require!(missing_for_the_vm());
    let sample = Sample::open(&RELEASE, Place::Moved);
    let (used, stored) = (pool(&sample.used), pool(&sample.reference));
    let read = |path: &Path| std::fs::read(path).unwrap();
    let has_data_of = |original: &str| {
        for name in [ROOT_DISK, HARDWARE, VARIABLES, TPM] {
            assert!(read(&used.join(VM).join(name)) == read(&stored.join(original).join(name)), "{name} of {original}");
        }
    };
    has_data_of(VM);
    let files = [used.join(VM).join(ROOT_DISK), used.join(VM).join(VARIABLES), used.join(DISK), used.join(CD)];
    // An open file keeps its inode from being reused by a replacement.
    let held = files.each_ref().map(|file| std::fs::File::open(file).unwrap());

    sample.basalt("start v1");
    let process = format!("/proc/{}", sample.api.get("/1.0/instances/v1/state").unwrap()["pid"]);
    let arguments = std::fs::read_to_string(format!("{process}/cmdline")).unwrap();
    let open = std::fs::read_dir(format!("{process}/fd")).unwrap().filter_map(|fd| fd.ok()?.path().metadata().ok());
    let open: Vec<(u64, u64)> = open.map(|file| (file.dev(), file.ino())).collect();
    // swtpm keeps the state in its working directory.
    let tpm = used.join(VM).join("state/tpm").canonicalize().unwrap();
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
    let hardware = |pool: &Path| serde_json::from_slice::<Value>(&read(&pool.join(VM).join(HARDWARE))).unwrap();
    let (before, now) = (hardware(&stored), hardware(&used));
    assert!(still_says(&before["places"], &now["places"]), "before {before}, now {now}");
    for volume in [DISK, CD] {
        assert!(read(&used.join(volume)) == read(&stored.join(volume)), "{volume}");
    }

    // So that the restore has something to undo, even if the firmware has not written anything yet.
    std::fs::write(used.join(VM).join(VARIABLES), "changed").unwrap();
    sample.basalt("snapshot restore v1 s1");
    has_data_of(VM_SNAPSHOT);
}
