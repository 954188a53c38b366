//! A state directory on a loop device, which can hang, or lose the writes that were not synced.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::{Node, path};
use crate::host;

const EXTENSION: &str = "state-disk";
/// Ends all writes to the file system at its argument, without flushing anything: `EXT4_IOC_SHUTDOWN` with
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const SHUT_DOWN: &str =
    "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// A disk on which every write blocks until this is dropped.
#[derive(Debug)]
pub struct HangingDisk(PathBuf);

impl Drop for HangingDisk {
    fn drop(&mut self) {
        host::try_run(&["fsfreeze", "--unfreeze", path(&self.0)]);
    }
}

impl Node {
    fn disk_image(&self) -> PathBuf {
        self.dir.with_extension(EXTENSION)
    }

    /// Gives the state directory a file system of its own. Call this before the agent's first start.
    ///
    /// # Errors
    /// If the host refuses.
    pub fn add_state_disk(&self) -> Result<()> {
        let image = self.disk_image();
        host::run(&["truncate", "--size=2G", path(&image)])?;
        host::run(&["mkfs.ext4", "-q", "-E", "lazy_journal_init=1", path(&image)])?;
        self.mount_state_disk()
    }

    fn mount_state_disk(&self) -> Result<()> {
        host::run(&["mount", "-o", "loop,noinit_itable", path(&self.disk_image()), path(&self.dir)]).map(drop)
    }

    /// Makes the state disk hang.
    ///
    /// # Errors
    /// If the node has no disk of its own.
    pub fn hang_disk(&self) -> Result<HangingDisk> {
        ensure!(has_state_disk(&self.dir), "{} has no state disk", self.name);
        host::run(&["fsfreeze", "--freeze", path(&self.dir)])?;
        Ok(HangingDisk(self.dir.clone()))
    }

    /// Like [`Node::lose_power`], and the state disk loses everything that was not synced.
    ///
    /// # Errors
    /// If the node has no disk of its own, or the host refuses.
    pub fn lose_power_and_cache(&self) -> Result<()> {
        ensure!(has_state_disk(&self.dir), "{} has no state disk", self.name);
        self.lose_power()?;
        let directory = path(&self.dir);
        host::run(&["python3", "-c", SHUT_DOWN, directory])?;
        let holder = self.holder().to_string();
        host::run(&["nsenter", "--target", &holder, "--mount", "--", "umount", "--lazy", directory])?;
        host::run(&["umount", "--lazy", directory])?;
        // Mount namespaces of other guests may keep the old file system, and a mount of the same file would reuse it.
        let image = self.disk_image();
        let copy = image.with_extension("copy");
        host::run(&["cp", "--sparse=always", path(&image), path(&copy)])?;
        std::fs::rename(copy, image)?;
        self.mount_state_disk()
    }
}

/// Whether a directory is the mount point of such a disk. For any other, the tools would act on a disk of the host.
fn has_state_disk(directory: &Path) -> bool {
    let source = || host::try_run(&["findmnt", "--noheadings", "--output=SOURCE", "--mountpoint", path(directory)]);
    directory.with_extension(EXTENSION).exists() && source().is_some_and(|source| source.starts_with("/dev/loop"))
}

/// Ends the hang of the disks that a killed test has left in the directory of its testbed.
pub(super) fn thaw_all(testbed: &Path) {
    for entry in std::fs::read_dir(testbed).into_iter().flatten().flatten() {
        if entry.path().is_dir() && has_state_disk(&entry.path()) {
            drop(HangingDisk(entry.path()));
        }
    }
}
