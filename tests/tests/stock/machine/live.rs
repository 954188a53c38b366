//! Changes to the hardware of the VM while it runs, as its system sees them.

use basalt_tests::wait;

use super::{guest, ready};
use crate::stock::{Bed, TIMEOUT};

/// Waits until a script succeeds in the guest, which sees changes a moment after the command.
fn succeeds(bed: &Bed, script: &str) {
    let done = || bed.try_run(&["exec", "v1", "--", "sh", "-c", script]).map(|_| true);
    wait::until_true(&format!("in v1: {script}"), TIMEOUT, done).unwrap();
}

pub(super) fn limits(bed: &Bed) {
    ready(bed);
    let start: i64 = guest(bed, "awk '/MemTotal/ { print $2 }' /proc/meminfo").parse().unwrap();
    // Emulated VMs get more memory only when they start, and with secure boot also more CPUs.
    let is_emulated = guest(bed, "grep -q 'QEMU TCG' /proc/cpuinfo && echo yes || echo no") == "yes";
    // It has started with 1GiB. Less comes first: later, it could return pages of the additional memory, which is slow.
    for (limit, more) in [("896MiB", -128_i64), ("1152MiB", if is_emulated { 0 } else { 128 })] {
        bed.run(&["config", "set", "v1", &format!("limits.memory={limit}")]);
        // In KiB. The last block may be missing.
        let [least, most] = [more - 16, more + 16].map(|change| start + change * 1024);
        succeeds(bed, &format!("awk '/MemTotal/ {{ exit !($2 > {least} && $2 < {most}) }}' /proc/meminfo"));
    }
    bed.run(&["config", "unset", "v1", "limits.memory"]);

    let asked = bed.output(&["config", "set", "v1", "limits.cpu=2"]);
    let said = String::from_utf8_lossy(&asked.stderr);
    assert!(asked.status.success(), "{said}");
    assert_eq!(bed.line(&["config", "get", "v1", "limits.cpu"]), "2");
    assert_eq!(guest(bed, "grep -c ^processor /proc/cpuinfo"), if is_emulated { "1" } else { "2" });
    if bed.ours() {
        assert_eq!(said.contains("at its next start"), is_emulated, "{said}");
    }
    bed.run(&["config", "unset", "v1", "limits.cpu"]);
}

pub(super) fn devices(bed: &Bed) {
    ready(bed);
    let volume = |words: &[&str]| bed.run(&[&["storage", "volume"], words].concat());
    volume(&["create", "default", "more", "--type=block", "size=8MiB", "--target", &bed.home]);
    volume(&["attach", "default", "more", "v1"]);
    succeeds(bed, "[ $(blockdev --getsize64 /dev/sdb) = 8388608 ] && echo text >/dev/sdb");
    volume(&["detach", "default", "more", "v1"]);
    succeeds(bed, "[ ! -e /sys/block/sdb ]");
    volume(&["delete", "default", "more"]);

    import_iso(bed);
    bed.run(&["config", "device", "add", "v1", "cd", "disk", "pool=default", "source=setup"]);
    succeeds(bed, "[ \"$(head -c 5 /dev/sr0)\" = hello ]");
    bed.run(&["config", "device", "remove", "v1", "cd"]);
    succeeds(bed, "[ ! -e /sys/block/sr0 ]");
    volume(&["delete", "default", "setup"]);

    bed.run(&["config", "device", "add", "v1", "eth1", "nic", "network=basaltbr0"]);
    succeeds(bed, "[ $(ls /sys/class/net | grep -c ^enp) = 2 ]");
    bed.run(&["config", "device", "remove", "v1", "eth1"]);
    succeeds(bed, "[ $(ls /sys/class/net | grep -c ^enp) = 1 ]");
}

/// Makes the guest bind its next virtio device 10 s after the mount point has been created, as a busy guest does.
const BIND_LATE: &str = "cd /sys/bus/virtio; echo 0 >drivers_autoprobe; (
    until [ -d /srv/files ]; do sleep 1; done; sleep 10
    echo 1 >drivers_autoprobe; for device in $(ls devices); do echo $device >drivers_probe; done
) </dev/null >/dev/null 2>&1 &";

pub(super) fn directory(bed: &Bed) {
    ready(bed);
    let directory = bed.home().join("shared");
    std::fs::create_dir_all(&directory).unwrap();
    let source = format!("source={}", directory.display());
    let add = ["config", "device", "add", "v1", "files", "disk", &source, "path=/srv/files"];
    guest(bed, BIND_LATE);
    bed.run(&add);
    guest(bed, "printf hello >/srv/files/note");
    assert_eq!(std::fs::read(directory.join("note")).unwrap(), b"hello");
    bed.run(&["config", "device", "remove", "v1", "files"]);
    succeeds(bed, "[ ! -e /srv/files/note ]");

    bed.run(&["pause", "v1"]);
    let error = bed.refused(&add);
    assert!(error.contains("resume the VM first") && error.contains("not saved"), "{error}");
    bed.run(&[if bed.lxc() { "start" } else { "resume" }, "v1"]);
}

/// Makes the volume `setup` of an ISO image. LXD's client can only use such volumes.
fn import_iso(bed: &Bed) {
    let file = bed.home().join("setup.iso");
    let mut image = b"hello".to_vec();
    image.resize(1 << 20, 0);
    std::fs::write(&file, image).unwrap();
    let file = file.to_str().unwrap();
    let line = ["storage", "volume", "import", "default", file, "setup", "--type=iso", "--target", bed.home.as_str()];
    if bed.lxc() {
        bed.bed.follower().unwrap().basalt(&line).unwrap();
    } else {
        bed.run(&line);
    }
}
