#![allow(clippy::disallowed_methods)] // file systems are made by their own programs

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::Command;

use proptest::prelude::*;

use super::*;
use crate::layout::{ACPI_TABLES, BOOT_PARAMETERS, COMMAND_LINE, KERNEL_START};
use crate::memory;

const MEMORY: u64 = 8 << 20;

fn patched(size: usize, patches: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; size];
    for (offset, patch) in patches {
        bytes[*offset..][..patch.len()].copy_from_slice(patch);
    }
    bytes
}

/// A bzImage that needs this many MiB to unpack itself.
fn bz_image(needs: u8) -> Vec<u8> {
    let header: [(usize, &[u8]); 4] =
        [(0x1f1, &[1]), (0x202, b"HdrS\x0f\x02"), (0x211, &[1]), (0x22c, &[0xff, 0xff, 0xff, 0x7f])];
    patched(4096, &[&header[..], &[(0x236, &[1]), (0x262, &[needs << 4]), (0x600, b"entry")]].concat())
}

fn elf() -> Vec<u8> {
    let at = KERNEL_START.to_le_bytes();
    let header: [(usize, &[u8]); 5] =
        [(0, b"\x7fELF\x02\x01\x01"), (18, &[62]), (24, &at), (32, &[64]), (54, &[56, 0, 1])];
    patched(
        4096,
        &[&header[..], &[(64, &[1]), (73, &[4]), (88, &at), (96, &[5]), (104, &[5]), (0x400, b"entry")]].concat(),
    )
}

fn file(content: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(content).unwrap();
    file
}

/// Returns the first bytes of the kernel, its command line and its RAM disk.
fn boot(kernel: Option<&[u8]>, disk: Option<File>) -> Result<[String; 3], String> {
    let own = kernel.map(|kernel| (file(kernel), Some(file(b"own ram disk"))));
    let loader = Loader {
        host_kernel: own,
        root_disk: disk.map(Arc::new),
        kernel_arguments: "more".into(),
        processor_count: 2,
        interface_count: 1,
    };
    let memory = memory::reserve(MEMORY).unwrap();
    let entry = loader.load(memory).map_err(|error| format!("{error:#}"))?;
    let text = |address: u64, length: u32| {
        let mut bytes = vec![0; length as usize];
        memory.read_slice(&mut bytes, GuestAddress(address)).ok();
        String::from_utf8_lossy(&bytes).trim_end_matches('\0').to_owned()
    };
    assert_eq!(text(ACPI_TABLES, 8), "RSD PTR ");
    let [start, length] = memory.read_obj::<[u32; 2]>(GuestAddress(BOOT_PARAMETERS + 0x218)).unwrap();
    Ok([text(entry, 5), text(COMMAND_LINE, 200), text(start.into(), length)])
}

#[test]
fn both_formats_of_a_kernel_are_loaded() {
    for kernel in [bz_image(1), elf()] {
        assert_eq!(
            boot(Some(&kernel), None).unwrap(),
            ["entry", "root=/dev/vda rw console=ttyS0 more", "own ram disk"]
        );
    }
}

#[test]
fn a_file_that_is_no_kernel_is_refused_with_the_reason() {
    let for_arm = [&elf()[..18], &[183], &elf()[19..]].concat();
    for kernel in [&b""[..], b"#!/bin/sh\n", &[0; 9000], &for_arm] {
        assert_eq!(boot(Some(kernel), None).unwrap_err(), "the kernel is neither a bzImage nor an ELF file for x86-64");
    }
    assert!(boot(Some(&elf()[..0x402]), None).unwrap_err().starts_with("the kernel is damaged"));
    assert!(boot(Some(&bz_image(9)), None).unwrap_err().ends_with("alone take 11 MiB: raise limits.memory"));
    assert!(boot(None, Some(file(&[0; 9000]))).unwrap_err().ends_with("set vm.kernel, or use vm.engine=qemu"));
    assert!(
        format!("{:#}", open_regular_file("kernel", Path::new("/dev/null")).unwrap_err())
            .ends_with("not a regular file")
    );
}

/// An ext4 file system with these features and a kernel, as Debian has it. It was not unmounted.
fn debian(features: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("root");
    let image = directory.path().join("image");
    let menu = b"menuentry x {\n linux /vmlinuz root=UUID=1 ro\n initrd /boot/first /boot/second\n}\n";
    let files: [(&str, &[u8]); 5] = [
        ("boot/grub/grub.cfg", menu),
        ("boot/k", &bz_image(1)),
        ("boot/first", b"one"),
        ("boot/second", b"two"),
        ("sbin/init", b""),
    ];
    for (path, content) in files {
        std::fs::create_dir_all(root.join(path).parent().unwrap())
            .and(std::fs::write(root.join(path), content))
            .unwrap();
    }
    std::os::unix::fs::symlink("boot/k", root.join("vmlinuz")).unwrap();
    let made =
        Command::new("/sbin/mkfs.ext4").args(["-q", "-O", features, "-d"]).args([&root, &image]).arg("2M").output();
    assert!(made.unwrap().status.success());
    let crashed = Command::new("/sbin/debugfs").args(["-w", "-R", "feature needs_recovery"]).arg(&image).output();
    assert!(crashed.unwrap().status.success());
    std::fs::read(image).unwrap()
}

/// A disk that has a file system in its second partition.
fn partitioned(system: &[u8], has_gpt: bool) -> File {
    let gpt: [(usize, &[u8]); 5] = [
        (512, b"EFI PART"),
        (584, &[2]),
        (592, &[4, 0, 0, 0, 128]),
        (1152, &[1]),
        (1184, &[8, 0, 0, 0, 0, 0, 0, 0, 0, 16]),
    ];
    let mbr: [(usize, &[u8]); 2] = [(466, &[0x83, 0, 0, 0, 8, 0, 0, 0, 0, 16]), (510, &[0x55, 0xaa])];
    file(&[&patched(4096, if has_gpt { &gpt } else { &mbr }), system].concat())
}

#[test]
fn the_kernel_is_the_one_that_the_boot_loader_names() {
    let system = debian("has_journal,metadata_csum");
    for disk in [
        file(&system),
        file(&debian("has_journal,^metadata_csum,^64bit")),
        partitioned(&system, true),
        partitioned(&system, false),
    ] {
        assert_eq!(boot(None, Some(disk)).unwrap(), ["entry", "root=UUID=1 ro console=ttyS0 more", "one\0two"]);
    }
    assert_eq!(
        boot(Some(&elf()), Some(partitioned(&system, true))).unwrap()[1],
        "root=/dev/vda2 rw console=ttyS0 more"
    );

    let mut fat = std::io::Cursor::new(vec![0; 1 << 20]);
    fatfs::format_volume(&mut fat, fatfs::FormatVolumeOptions::new()).unwrap();
    fat.set_position(0);
    let system = fatfs::FileSystem::new(&mut fat, fatfs::FsOptions::new()).unwrap();
    let entries = system.root_dir().create_dir("loader").unwrap().create_dir("entries").unwrap();
    entries.create_file("linux-6.1.conf").unwrap().write_all(b"linux /linux\noptions console=ttyS0,9600").unwrap();
    system.root_dir().create_file("linux").unwrap().write_all(&elf()).unwrap();
    drop(entries);
    system.unmount().unwrap();
    assert_eq!(boot(None, Some(partitioned(fat.get_ref(), true))).unwrap(), ["entry", "console=ttyS0,9600 more", ""]);
}

proptest! {
    #[test]
    fn no_damage_makes_the_loader_panic(damage in prop::collection::vec((0..0x270usize, any::<u8>()), 1..8)) {
        let disk = partitioned(&[0; 4096], damage.len() % 2 == 0);
        for mut kernel in [bz_image(1), elf()] {
            for (offset, byte) in &damage {
                kernel[*offset] = *byte;
                disk.write_all_at(&[*byte], 2 * *offset as u64).unwrap();
            }
            let _refused = boot(Some(&kernel), disk.try_clone().ok());
        }
    }
}
