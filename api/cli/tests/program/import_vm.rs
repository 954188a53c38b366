//! Which files become the disks of an imported VM.

use std::path::Path;

use crate::server::{Running, text};

const TWO_STORAGES: &str = "memory: 256\nscsi0: local-lvm:vm-100-disk-0,size=8M\nscsi1: tank:vm-100-disk-0,size=64M\n";
const OVF: &str = include_str!("../../src/cmd/import_vm/ovf/virtualbox.ovf");

/// Plans the import of a description with raw disks of so many MiB beside it. Returns the plan or the error.
fn plan((name, description): (&str, &str), disks: &[(&str, u64)], more: &[&str]) -> Result<String, String> {
    let running = Running::start(true);
    let directory = running.directory.path();
    std::fs::write(directory.join(name), description).unwrap();
    for (name, size) in disks {
        std::fs::File::create(directory.join(name)).unwrap().set_len(size << 20).unwrap();
    }
    let words = [&["import-vm", name, "--plan", "--firmware", "uefi", "--network", "lan"], more].concat();
    let output = running.command(&words).current_dir(directory).output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn has_qemu() -> bool {
    let is_there = Path::new("/usr/bin/qemu-nbd").exists();
    if !is_there {
        basalt_facility::skip("basalt import-vm", "there is no qemu-nbd");
    }
    is_there
}

#[test]
fn one_file_is_not_two_disks() {
    if !has_qemu() {
        return;
    }
    let disks = [("vm-100-disk-0", 8), ("data", 64)];
    // Equal sizes do not distinguish the two.
    for description in [TWO_STORAGES, &TWO_STORAGES.replace("64M", "8M")] {
        let why = plan(("100.conf", description), &disks, &[]).unwrap_err();
        assert!(why.contains("--disk scsi1=FILE"), "{why}");
    }
    let why = plan(("100.conf", TWO_STORAGES), &disks, &["--disk", "scsi1=./vm-100-disk-0"]).unwrap_err();
    assert!(why.contains("--disk scsi0=FILE"), "{why}");
    let made = plan(("100.conf", TWO_STORAGES), &disks, &["--disk", "scsi1=data"]).unwrap();
    assert!(made.contains("size: 8MiB\n") && made.contains("size: 64MiB\n"), "{made}");
}

#[test]
fn a_file_that_is_found_by_its_name_has_the_size_of_its_disk() {
    if !has_qemu() {
        return;
    }
    let conf = "memory: 256\nscsi0: tank:vm-100-disk-0,size=0.0625G";
    let ovf = OVF.replace("10737418240", "67108864");
    for (description, id, file) in
        [(("100.conf", conf), "scsi0", "vm-100-disk-0"), (("lab.ovf", ovf.as_str()), "vmdisk1", "lab-disk001.vmdk")]
    {
        for size in [8, 128] {
            let why = plan(description, &[(file, size)], &[]).unwrap_err();
            assert!(why.contains("64.00MiB") && why.contains(&format!("--disk {id}=FILE")), "{why}");
        }
        // Storages round sizes up.
        for size in [64, 68] {
            plan(description, &[(file, size)], &[]).unwrap();
        }
        plan(description, &[(file, 128)], &["--disk", &format!("{id}={file}")]).unwrap();
    }
}

#[test]
fn an_empty_disk_becomes_an_empty_volume() {
    if !has_qemu() {
        return;
    }
    let ovf = include_str!("../../src/cmd/import_vm/ovf/vmware.ovf");
    let disks = [("Mail & News-1.vmdk", 40 << 10), ("Mail & News-2.vmdk", 100 << 10)];
    let made = plan(("mail.ovf", ovf), &disks, &[]).unwrap();
    assert!(made.contains("volume: Mail-News-disk3\n") && made.contains("size: 8GiB\n"), "{made}");
}
