//! Programs of the host that some tests need.

use std::path::Path;

/// Why the programs of Btrfs cannot be used; `None` if they can.
pub(crate) fn missing_btrfs() -> Option<String> {
    let directories = ["/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(Path::new);
    let is_missing = |name: &&str| !directories.iter().any(|directory| directory.join(name).is_file());
    let missing = ["btrfs", "mkfs.btrfs"].into_iter().find(is_missing)?;
    Some(format!("{missing} is not installed (package btrfs-progs)"))
}
