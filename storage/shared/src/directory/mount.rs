//! Checks how the directory of a `shared` pool is mounted. Such a pool relies on file locks to keep two members from
//! writing to one disk. A mount is refused if its locks do not guarantee that, or if members could see different files.

use basalt_storage::Error;

use super::Directory;
use super::scripts::shell_command;

const RECOVER_LOST_LOCKS: &str = "/sys/module/nfs/parameters/recover_lost_locks";
const IO_URING_DISABLED: &str = "/proc/sys/kernel/io_uring_disabled";
/// Prints the file system's type and options, and then up to three flags: `one-kernel` (a file declares that all
/// members share one kernel, as in tests), `recovers-locks` (the NFS client would take lost locks again) and
/// `no-io-uring` (QEMU cannot use io_uring). The arguments are the directory and the two paths above. If the directory
/// is automounted, `cd` triggers the mount, and the real file system is the last line that `findmnt` prints.
const DESCRIBE_MOUNT_SCRIPT: &str = r#"ls -d "$1/." >/dev/null; cd "$1"; mounts=$(findmnt --raw --noheadings --output FSTYPE,OPTIONS --target .)
    echo "$mounts" | tail -n 1; [ ! -e basalt/one-kernel ] || echo one-kernel; ! grep -qs Y "$2" || echo recovers-locks
    case $mounts in *nfs*) ! grep -qs '[12]' "$3" && said=$(qemu-img bench -f raw -i io_uring -c 1 -U /bin/sh 2>&1 >/dev/null) &&
        [ -z "$said" ] || echo no-io-uring; esac"#;

impl Directory {
    /// Checks the mount of the pool's directory. The check runs even while the file server is marked as unreachable.
    pub(super) async fn check_mount(&self) -> Result<(), Error> {
        let command = shell_command(DESCRIBE_MOUNT_SCRIPT, &[&self.source, RECOVER_LOST_LOCKS, IO_URING_DISABLED]);
        let description = self.run_as_probe("inspect mount", command).await?;
        let description =
            description.ok_or_else(|| self.invalid_source_error("does not exist: mount it on each member"))?;
        mount_problem(&String::from_utf8_lossy(&description))
            .map_or(Ok(()), |problem| Err(self.invalid_source_error(&problem)))
    }
}

/// Returns why the mount is unsafe, if it is, given the output of [`DESCRIBE_MOUNT_SCRIPT`].
fn mount_problem(description: &str) -> Option<String> {
    let mut words = description.split_whitespace();
    let file_system_type = words.next().unwrap_or_default();
    let options = words.next().unwrap_or_default();
    let options: Vec<&str> = options.split(',').collect();
    let flags: Vec<&str> = words.collect();
    if options.contains(&"ro") {
        return Some("is mounted read-only".into());
    }
    match file_system_type {
        "nfs" | "nfs4" if flags.contains(&"recovers-locks") => Some(
            "is on NFS, and lost locks would be taken again: unset the kernel parameter nfs.recover_lost_locks".into(),
        ),
        // With io_uring, a killed QEMU keeps its lock until its last write is complete. Without io_uring, QEMU would
        // fall back to I/O threads, with only a message in its log.
        "nfs" | "nfs4" if flags.contains(&"no-io-uring") => Some(
            "is on NFS, and QEMU cannot use io_uring, which fencing needs: set kernel.io_uring_disabled=0, and install \
             qemu-utils"
                .into(),
        ),
        "nfs" | "nfs4" => {
            let problem = nfs_problem(&options)?;
            Some(format!("is mounted {problem}: mount it with vers=4.2,hard,lookupcache=none"))
        }
        "ceph" | "fuse.ceph-fuse" => None,
        // A local file system is accepted only for tests. It would be unsafe on a member that is itself the NFS server:
        // local locks ignore the grace period in which NFS clients reclaim their locks after a restart of the server.
        "ext4" | "xfs" | "btrfs" | "zfs" if flags.contains(&"one-kernel") => None,
        _ => Some(format!("is on {file_system_type}, not on NFS or CephFS: mount it on each member")),
    }
}

fn nfs_problem(options: &[&str]) -> Option<String> {
    let option_value = |name: &str| options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
    let version = option_value("vers").unwrap_or_default();
    if version.strip_prefix("4.").is_none_or(|minor| minor == "0") {
        return Some(format!("with NFS {version}"));
    }
    let has_local_locks = |option: &str| option.starts_with("local_lock=") && option != "local_lock=none";
    let is_unsafe = |option: &&&str| {
        ["soft", "softerr", "softreval", "nolock", "nocto"].contains(option) || has_local_locks(option)
    };
    match options.iter().find(is_unsafe) {
        Some(option) => Some(format!("with {option}")),
        None => (option_value("lookupcache") != Some("none")).then(|| "without lookupcache=none".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::mount_problem;

    const SAFE: &str = "nfs4 rw,relatime,vers=4.2,rsize=524288,hard,proto=tcp,sec=sys,lookupcache=none,local_lock=none";

    #[test]
    fn only_mounts_with_reliable_locks_are_accepted() {
        for accepted in [SAFE, &SAFE.replace("4.2", "4.1"), "ceph rw,name=basalt", "zfs rw\none-kernel\n"] {
            assert_eq!(mount_problem(accepted), None, "{accepted}");
        }
        for (described, why) in [
            (SAFE.replace("4.2", "3"), "with NFS 3"),
            (SAFE.replace("4.2", "4.0"), "with NFS 4.0"),
            (SAFE.replace("hard", "soft"), "with soft"),
            (SAFE.replace("hard", "hard,nocto"), "with nocto"),
            (SAFE.replace("lock=none", "lock=posix"), "with local_lock=posix"),
            (SAFE.replace("lookupcache=none,", ""), "without lookupcache=none"),
            (SAFE.replace("rw,", "ro,"), "read-only"),
            (format!("{SAFE}\none-kernel\nrecovers-locks\n"), "nfs.recover_lost_locks"),
            (format!("{SAFE}\nno-io-uring\n"), "kernel.io_uring_disabled"),
            ("ext4 rw".into(), "is on ext4, not on NFS"),
            ("cifs rw\none-kernel".into(), "is on cifs, not on NFS"),
        ] {
            assert!(mount_problem(&described).is_some_and(|found| found.contains(why)), "{described}");
        }
    }
}
