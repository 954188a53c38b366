//! Handles tests whose requirements the host does not meet. Used by the tests of every crate, and by nothing else.
//!
//! Such a test fails, unless the user has asked to skip it (`BASALT_SKIP=1`) or a kernel feature is missing, which no
//! package can provide. In those cases it prints `skipped: TEST: WHY` and passes.
//!
//! Test runners hide the output of a passed test, so the line is also added to the file that `BASALT_SKIPPED` names:
//! `make test` prints it at the end.
//!
//! Each test detects its own requirements, except those that tests of several crates share.

pub mod ceph;
pub mod zfs;

use std::io::Write as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Devices of the kernel or the hardware, which no package provides.
const DEVICES: [&str; 7] = [
    "/dev/zfs",
    "/dev/fuse",
    "/dev/kvm",
    "/dev/vhost-vsock",
    "/dev/net/tun",
    "/dev/btrfs-control",
    "/dev/loop-control",
];

/// What `ip` prints when the running kernel was built without a kind of interface, or without one of its options.
const NOT_IN_KERNEL: [&str; 2] = ["Error: Unknown device type.", "RTNETLINK answers: Operation not supported"];

/// Why something cannot be tested that real members, each with a kernel of its own, can do.
pub const ONE_KERNEL: &str = "all nodes of a testbed share one kernel";

/// Reports that a test is skipped, and why. The caller then returns.
///
/// A reason that names a missing device (`there is no /dev/kvm`), contains [`ONE_KERNEL`] or ends with a refusal of the
/// kernel, as `ip` prints it (`no VLANs: Error: Unknown device type.`), is accepted everywhere.
///
/// # Panics
/// For any other reason, unless `BASALT_SKIP` is set.
pub fn skip(test: &str, why: &str) {
    let line = format!("skipped: {test}: {why}");
    let asked = std::env::var("BASALT_SKIP").is_ok_and(|value| !value.is_empty());
    assert!(
        asked || names_missing_device(why) || refused_by_kernel(why) || why.contains(ONE_KERNEL),
        "{test} cannot run: {why}. As root, `make test` installs all requirements; `make test SKIP=1` skips such tests"
    );
    // Not `eprintln!`, which the test runner captures.
    let _ = writeln!(std::io::stderr(), "{line}");
    if let Some(file) = std::env::var_os("BASALT_SKIPPED") {
        let opened = std::fs::OpenOptions::new().create(true).append(true).open(file);
        // One write per line: many tests add to the file at the same time.
        let _ = opened.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    }
}

/// Returns the directory in which cargo puts the programs of the running program's profile, such as `target/debug`. Test
/// programs lie below it, at a depth that cargo does not promise. `None` if the program was copied elsewhere.
pub fn profile_directory() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    // Not by CACHEDIR.TAG, which cargo does not write if `make web` has created the target directory.
    program.ancestors().find(|directory| directory.join(".cargo-lock").is_file()).map(Path::to_owned)
}

fn names_missing_device(why: &str) -> bool {
    DEVICES.iter().any(|device| why.contains(device) && !Path::new(device).exists())
}

fn refused_by_kernel(why: &str) -> bool {
    NOT_IN_KERNEL.iter().any(|refusal| why.trim_end().ends_with(refusal))
}

/// Ends the calling test with [`skip`] when something is missing: takes an `Option` of the reason.
#[macro_export]
macro_rules! require {
    ($missing:expr) => {
        if let Some(why) = $missing {
            $crate::skip(module_path!(), &why);
            return;
        }
    };
}

/// Why a test cannot set owners or mount file systems; `None` if it can.
pub fn missing_root() -> Option<String> {
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    (!is_root).then(|| "not root".to_owned())
}

/// Why this host cannot attach the volumes of shared pools; `None` if it can.
pub fn missing_exports() -> Option<String> {
    let missing = ["/dev/fuse", "/dev/loop-control"].into_iter().find(|path| !Path::new(path).exists());
    let missing = missing.map(|device| format!("there is no {device}"));
    missing.or_else(|| missing_programs(&["qemu-storage-daemon", "qemu-img"])).or_else(missing_root)
}

fn missing_programs(programs: &[&str]) -> Option<String> {
    let directories = ["/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(Path::new);
    let is_missing = |name: &&&str| !directories.iter().any(|directory| directory.join(name).is_file());
    programs.iter().find(is_missing).map(|program| format!("{program} is not installed"))
}

/// Why this host cannot have Btrfs pools in files; `None` if it can.
pub fn missing_btrfs_pools() -> Option<String> {
    let missing = ["/dev/btrfs-control", "/dev/loop-control"].into_iter().find(|path| !Path::new(path).exists());
    missing.map(|device| format!("there is no {device}")).or_else(missing_root).or_else(missing_btrfs)
}

/// Why the programs of Btrfs cannot be used; `None` if they can.
pub fn missing_btrfs() -> Option<String> {
    missing_programs(&["btrfs", "mkfs.btrfs"]).map(|why| format!("{why} (package btrfs-progs)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_no_package_brings_is_always_accepted() {
        assert!(!names_missing_device("lxc is not installed"));
        assert_eq!(names_missing_device("there is no /dev/fuse"), !Path::new("/dev/fuse").exists());
        assert!(refused_by_kernel("no VLANs: Error: Unknown device type.\n"));
        assert!(!refused_by_kernel("no VLANs: Cannot find device \"eth7\""));
    }
}
