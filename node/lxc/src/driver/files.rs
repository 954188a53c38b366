//! Files that LXC keeps outside the runtime directories.

use std::path::{Path, PathBuf};

use basalt_runtime::{fs, ignore_missing};

/// Directory where LXC keeps a lock file for each container name it was ever given.
fn lock_directory(lxc_path: &Path) -> PathBuf {
    Path::new("/run/lxc/lock").join(lxc_path.strip_prefix("/").unwrap_or(lxc_path))
}

pub(super) fn remove_lock(lxc_path: &Path, name: &str) -> std::io::Result<()> {
    ignore_missing(fs::remove_file(lock_directory(lxc_path).join(format!(".{name}"))))
}
