//! A small image of a virtual machine: the busybox of the container image below Debian's kernel. It starts in 256 MiB by
//! UEFI with secure boot on, or in 192 MiB by a BIOS, asks for an address on `enp5s0`, runs the host's agent, and has a
//! shell on its serial console.
//!
//! Making one takes some ten seconds of CPU time, and the first time a download of 70 MB from a Debian mirror. So both
//! the packages and the image are cached in [`CACHE`]; a changed recipe makes a new image.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use flate2::Crc;
use rustix::fs::{FlockOperation, flock};

use crate::archive::{Archive, metadata_with};
use crate::busybox::{INIT, busybox_root};

/// Downloaded packages and finished images, shared by all users of this host.
const CACHE: &str = "/var/cache/basalt-image";

/// Packs the disk; runs on the host.
const MAKE: &str = include_str!("machine/make.sh");

/// The script and the files that it reads from its own directory: name, content.
const PARTS: &[(&str, &str)] =
    &[("make.sh", MAKE), ("grub.cfg", include_str!("machine/grub.cfg")), ("initrd", include_str!("machine/initrd"))];

/// Files of the guest: path, mode, content.
const FILES: &[(&str, u32, &str)] = &[
    ("etc/inittab", 0o644, include_str!("machine/inittab")),
    ("etc/init.d/rcS", 0o755, include_str!("machine/rcS")),
    ("etc/hotplug", 0o755, include_str!("machine/hotplug")),
    ("etc/share", 0o755, include_str!("machine/share")),
    // acpid runs this when the power button is pressed.
    ("etc/acpi/PWRF/00000080", 0o755, "#!/bin/sh\nexec poweroff\n"),
    ("etc/agent", 0o755, include_str!("machine/agent")),
];

const RULES: &str = "  /etc/hostname:\n    when: [create, copy, rename]\n    template: hostname.tpl\n";
const HOSTNAME: &[u8] = b"{{ instance.name }}\n";

/// Debian's packages with the programs that `make.sh` runs.
const PACKAGES: &str = "cpio dosfstools e2fsprogs fdisk kmod mtools qemu-utils syslinux syslinux-common";

/// Writes the image, a unified tar.gz. Needs root, Debian's apt and [`PACKAGES`].
///
/// # Errors
/// When a program is missing, a package cannot be downloaded or the file cannot be written.
pub fn machine(file: &Path) -> Result<()> {
    let cache = Path::new(CACHE);
    let packages = cache.join("packages");
    std::fs::create_dir_all(&packages).with_context(|| format!("create {}", packages.display()))?;
    // Test suites that run in parallel ask for the image at the same time. Closing the file releases the lock.
    let lock = File::create(cache.join("lock")).context("create the lock file")?;
    flock(&lock, FlockOperation::LockExclusive).context("lock the cache of images")?;
    let cached = cache.join(format!("{:08x}.tar.gz", recipe()));
    if !cached.exists() {
        let work = tempfile::tempdir_in(cache).context("create a work directory")?;
        let image = work.path().join("rootfs.img");
        pack(work.path(), &packages, &image)?;
        let unified = work.path().join("unified.tar.gz");
        unify(&image, &unified)?;
        std::fs::rename(&unified, &cached).context("store the image in the cache")?;
    }
    std::fs::copy(&cached, file).with_context(|| format!("write {}", file.display()))?;
    Ok(())
}

/// Checksum of everything that the image is made of, except for the packages: those stay as first downloaded.
fn recipe() -> u32 {
    let mut sum = Crc::new();
    let texts = PARTS.iter().map(|(_, text)| *text).chain(FILES.iter().map(|(_, _, text)| *text));
    for text in texts.chain([INIT, RULES]) {
        sum.update(text.as_bytes());
    }
    sum.sum()
}

/// Makes the disk.
fn pack(work: &Path, packages: &Path, image: &Path) -> Result<()> {
    let root = work.join("root");
    std::fs::create_dir(&root)?;
    busybox_root(&root)?;
    let root = root.join("rootfs");
    for (path, mode, text) in FILES {
        let path = root.join(path);
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        std::fs::set_permissions(&path, Permissions::from_mode(*mode))?;
    }
    for (name, text) in PARTS {
        std::fs::write(work.join(name), text)?;
    }
    let done = Command::new("bash").arg(work.join("make.sh")).args([root.as_path(), packages, image]).output();
    let done = done.context("run bash")?;
    ensure!(
        done.status.success(),
        "cannot make the disk (needs root, and the packages {PACKAGES}): {}",
        String::from_utf8_lossy(&done.stderr).trim()
    );
    Ok(())
}

fn unify(image: &Path, file: &Path) -> Result<()> {
    let mut archive = Archive::create(file)?;
    let metadata = metadata_with("Busybox in a virtual machine, built on this host", RULES);
    archive.file("metadata.yaml", 0o644, metadata.as_bytes())?;
    archive.directory("templates", 0o755)?;
    archive.file("templates/hostname.tpl", 0o644, HOSTNAME)?;
    archive.file("rootfs.img", 0o644, &std::fs::read(image).context("read the disk")?)?;
    archive.finish()
}
