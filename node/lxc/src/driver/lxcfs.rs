//! Replaces the lxcfs mounts in running guests after lxcfs has exited.
//!
//! The mounts belong to one lxcfs process, and break when it exits. Package upgrades reload lxcfs without stopping it,
//! but it may crash or be restarted by hand. The broken mounts are then removed, so that guests see the kernel's own
//! files in `/proc` and `/sys`. Once a new lxcfs process runs, its files are mounted.

use std::path::Path;

use basalt_driver::{GuestStatus, State};
use basalt_runtime::{block_in_place, fs, ignore_missing};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::LxcDriver;
use crate::mount::Disk;
use crate::process::Process;
use crate::record::Directory;
use crate::{lxcfs, mount};

/// Records the guest's init process, and the files to mount once lxcfs runs again. The list is ignored if the guest has
/// another init process, which means that it has been restarted.
const MISSING_MOUNTS_FILE: &str = "lxcfs.json";

impl LxcDriver {
    /// Replaces the files of an lxcfs that has ended. Does nothing while another operation works on the guest.
    pub(super) async fn remount_stale_lxcfs(&self, status: &GuestStatus) {
        if status.state != State::Running {
            return;
        }
        let Some(init) = status.pid.and_then(Process::find) else { return };
        let mounts = fs::read_to_string(format!("/proc/{}/mountinfo", init.pid)).unwrap_or_default();
        let lxcfs_directory = &self.host.lxcfs_directory;
        let directory = self.directory(status.id);
        let stale_files = stale_files(&mounts, &device_number(lxcfs_directory));
        if stale_files.is_empty()
            && !(fs::exists(directory.file(MISSING_MOUNTS_FILE)) && lxcfs::is_running(lxcfs_directory))
        {
            return;
        }
        let Some(_lock) = self.locks.try_lock(status.id) else { return };
        let to_disk = |file: &String| Disk {
            source: lxcfs_directory.join(file),
            path: Path::new("/").join(file),
            readonly: false,
            propagation: None,
            is_id_mapped: false,
        };
        let log_failure = |file: &str, error: std::io::Error| {
            tracing::warn!(instance = %status.id, file, %error, "cannot replace a stale lxcfs file");
        };
        let mut files = read_missing_mounts(&directory, init);
        for file in stale_files {
            match mount::detach(init, to_disk(&file), directory.path()).await {
                Ok(()) => files.push(file),
                Err(error) => log_failure(&file, error),
            }
        }
        let record_result = if lxcfs::is_running(lxcfs_directory) {
            for file in &files {
                if let Err(error) = mount::attach(init, to_disk(file), directory.path().to_owned()).await {
                    log_failure(file, error);
                }
            }
            ignore_missing(fs::remove_file(directory.file(MISSING_MOUNTS_FILE)))
        } else {
            record_missing_mounts(&directory, init, &files)
        };
        if let Err(error) = record_result {
            log_failure(MISSING_MOUNTS_FILE, error);
        }
    }
}

/// Reads which files are missing in this run of the guest.
fn read_missing_mounts(directory: &Directory, init: Process) -> Vec<String> {
    let json = fs::read(directory.file(MISSING_MOUNTS_FILE)).unwrap_or_default();
    match serde_json::from_slice::<(Process, Vec<String>)>(&json) {
        Ok((recorded_init, files)) if recorded_init == init => files,
        Ok(_) | Err(_) => Vec::new(),
    }
}

fn record_missing_mounts(directory: &Directory, init: Process, files: &[String]) -> std::io::Result<()> {
    directory.write_if_changed(MISSING_MOUNTS_FILE, &serde_json::to_string(&(init, files))?)
}

/// Returns the `major:minor` number of the device that a directory is on. Uses only the kernel's cached attributes,
/// because a request to lxcfs may hang.
fn device_number(directory: &Path) -> String {
    block_in_place(|| {
        let stat = statx(CWD, directory, AtFlags::STATX_DONT_SYNC, StatxFlags::BASIC_STATS);
        stat.map(|stat| format!("{}:{}", stat.stx_dev_major, stat.stx_dev_minor)).unwrap_or_default()
    })
}

/// Finds the lxcfs files in a guest's mount table that are not on `device`, the device number of the running lxcfs.
fn stale_files(mounts: &str, device: &str) -> Vec<String> {
    let parse_stale_file = |line: &str| {
        let (mount_fields, fs_fields) = line.split_once(" - ")?;
        let mut fields = mount_fields.split(' ').skip(2);
        let mount_device = fields.next()?;
        let source = fields.next()?;
        let path = fields.next()?;
        let is_lxcfs_file = fs_fields.starts_with("fuse.lxcfs ") && source == path;
        path.strip_prefix('/')
            .filter(|path| is_lxcfs_file && mount_device != device && lxcfs::provides_file(path))
            .map(str::to_owned)
    };
    mounts.lines().filter_map(parse_stale_file).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_mounts_are_ignored_for_another_init_process() {
        let temp = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(temp.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(directory.path()).unwrap();
        let init = Process::find(std::process::id()).unwrap();
        let other = Process::find(1).unwrap();
        assert!(read_missing_mounts(&directory, init).is_empty());
        record_missing_mounts(&directory, init, &["proc/uptime".to_owned()]).unwrap();
        assert_eq!(read_missing_mounts(&directory, init), ["proc/uptime"]);
        assert!(read_missing_mounts(&directory, other).is_empty());
    }

    #[test]
    fn files_of_an_ended_lxcfs_are_found() {
        let mounts = "\
            700 690 0:52 / /proc rw,nosuid - proc proc rw\n\
            701 700 0:47 /proc/uptime /proc/uptime rw,nosuid master:9 - fuse.lxcfs lxcfs rw,user_id=0,allow_other\n\
            702 700 0:61 /proc/stat /proc/stat rw,nosuid - fuse.lxcfs lxcfs rw,user_id=0,allow_other\n\
            703 691 0:47 /sys/devices/system/cpu/online /sys/devices/system/cpu/online rw - fuse.lxcfs lxcfs rw\n\
            704 690 0:70 / /var/lib/lxcfs rw - fuse.lxcfs lxcfs rw\n\
            705 690 0:70 /etc/shadow /etc/shadow rw - fuse.lxcfs lxcfs rw\n";
        assert_eq!(stale_files(mounts, "0:61"), ["proc/uptime", "sys/devices/system/cpu/online"]);
        assert_eq!(stale_files(mounts, "8:1").len(), 3, "no lxcfs runs");
    }
}
