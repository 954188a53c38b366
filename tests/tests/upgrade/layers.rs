//! The pool with qcow2 layers in a stored state.

use basalt_tests::{facility, host, require};

use super::from_62dc527::RELEASE;
use super::sample::{Place, Sample};
use super::text;

const DISK_SIZE: usize = 16 << 20;

/// The VMs `v2` and `v3` have empty disks, which share their lowest layer with the snapshot `s1`.
#[test]
fn layers_are_restored_copied_and_exported() {
    let absent = ["qemu-img", "qemu-storage-daemon"].into_iter().find(|program| host::which(program).is_none());
    require!(facility::containers().or_else(|| absent.map(|program| format!("{program} is not installed"))));
    let sample = Sample::open(&RELEASE, Place::Moved);
    sample.basalt("snapshot restore v2 s1");
    sample.basalt("copy v3 v4");
    // The shared layer must outlive the VM that it was made for.
    sample.basalt("delete v2");
    let archive = sample.bed.dir().join("v4.tar.gz");
    sample.basalt(&format!("export v4 {}", text(&archive)));
    host::run(&["tar", "-xf", text(&archive), "-C", text(sample.bed.dir())]).unwrap();
    for disk in ["backup/virtual-machine.img", "backup/virtual-machine-snapshots/s1.img"] {
        assert!(std::fs::read(sample.bed.dir().join(disk)).unwrap() == vec![0; DISK_SIZE], "{disk}");
    }
}
