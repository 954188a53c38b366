//! Deals with file systems on which the Raft log cannot reserve space. The log fills its segment files with zeros in
//! advance, so that it can still be written when the disk is full. This works only if a write replaces a file's blocks
//! in place. On a copy-on-write file system a write needs new blocks, so a member with a full disk could not even store
//! its vote in an election.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags, statfs};
use tracing::warn;

const BTRFS_MAGIC: i64 = 0x9123_683E;
const ZFS_MAGIC: i64 = 0x2FC1_2FC1;

/// On btrfs, disables copy-on-write for the files that are created in `dir` from now on.
pub(super) fn disable_copy_on_write(dir: &Path) {
    let set_nocow = || -> io::Result<()> {
        let dir = File::open(dir)?;
        Ok(ioctl_setflags(&dir, ioctl_getflags(&dir)? | IFlags::NOCOW)?)
    };
    if is_on_file_system(dir, BTRFS_MAGIC)
        && let Err(error) = set_nocow()
    {
        warn!(%error, dir = %dir.display(), "btrfs reserves no space for the replicated log: a full disk prevents voting");
    }
}

/// Logs how to reserve space on ZFS, where only the administrator can do so. A reservation includes what the dataset
/// already holds, so the log needs a dataset of its own.
pub(super) fn warn_if_on_zfs(dir: &Path) {
    if is_on_file_system(dir, ZFS_MAGIC) {
        warn!(
            "ZFS reserves no space for the replicated log: when its pool is full, this member cannot vote, \
             unless {} is a separate dataset with refreservation=1G",
            dir.display()
        );
    }
}

fn is_on_file_system(dir: &Path, magic: i64) -> bool {
    statfs(dir).is_ok_and(|stats| stats.f_type == magic)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::log::Log;
    use super::*;

    /// A mounted file system, which is unmounted on drop.
    struct Mounted<'a>(&'a Path);

    impl Drop for Mounted<'_> {
        fn drop(&mut self) {
            let _ = nix::mount::umount2(self.0, nix::mount::MntFlags::MNT_DETACH);
        }
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a test makes its own file system")]
    fn segments_on_btrfs_are_written_in_place() {
        let missing = ["/dev/btrfs-control", "/dev/loop-control"].into_iter().find(|path| !Path::new(path).exists());
        if let Some(device) = missing {
            return basalt_facility::skip(module_path!(), &format!("there is no {device}"));
        }
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        let directory = dir.path().join("mount");
        File::create(&image).unwrap().set_len(256 << 20).unwrap();
        std::fs::create_dir(&directory).unwrap();
        let make = "mkfs.btrfs -q \"$0\" && mount -o loop \"$0\" \"$1\"";
        let made = Command::new("sh").args(["-ec", make]).arg(&image).arg(&directory).output().unwrap();
        if !made.status.success() {
            let why = String::from_utf8_lossy(&made.stderr).into_owned();
            return basalt_facility::skip(module_path!(), &format!("no btrfs can be mounted here: {why}"));
        }
        let mounted = Mounted(&directory);
        let log = mounted.0.join("raft");
        let segment_bytes = 1 << 20;
        Log::create(&log, segment_bytes).unwrap();
        let flags = std::fs::read_dir(&log).unwrap().map(|file| {
            let file = File::open(file.unwrap().path()).unwrap();
            ioctl_getflags(&file).unwrap()
        });
        let flags: Vec<IFlags> = flags.collect();
        assert!(!flags.is_empty() && flags.iter().all(|flags| flags.contains(IFlags::NOCOW)), "{flags:?}");
    }
}
