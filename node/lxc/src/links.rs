//! Resolves symbolic links, such as `/var/run`, in a guest's paths.
//!
//! LXC refuses a mount point whose path contains a link. If the link has an absolute target, LXC even looks for that
//! target on the host instead of in the guest. So paths are resolved before they are given to LXC.

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use basalt_runtime::fs;

/// The maximum number of links in one path, as in the kernel.
const MAX_LINKS: usize = 40;

/// Directories that are mounted at runtime, so their content is not on the root disk.
const RUNTIME_MOUNT_POINTS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Follows the links in `path`, an absolute path in a guest, as the guest would. `root` is the guest's root directory
/// on the host. Components that do not exist are kept, and a path with too many links is returned unchanged.
pub(crate) fn resolve_in_root(root: &Path, path: &Path) -> PathBuf {
    let mut resolved_path = PathBuf::from("/");
    let mut remaining_parts = reversed_components(path);
    let mut link_count = 0;
    while let Some(part) = remaining_parts.pop() {
        if part == ".." {
            resolved_path.pop();
            continue;
        }
        let next_path = resolved_path.join(&part);
        match link_target(root, &next_path) {
            None => resolved_path = next_path,
            Some(_) if link_count == MAX_LINKS => return path.to_owned(),
            Some(target) => {
                link_count += 1;
                if target.is_absolute() {
                    resolved_path = PathBuf::from("/");
                }
                remaining_parts.extend(reversed_components(&target));
            }
        }
    }
    resolved_path
}

/// Returns the parts of a path, the last one first.
fn reversed_components(path: &Path) -> Vec<OsString> {
    let parts = path.components().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    parts.rev().map(|part| part.as_os_str().to_owned()).collect()
}

/// Returns where `path` leads if it is a link.
fn link_target(root: &Path, path: &Path) -> Option<PathBuf> {
    if RUNTIME_MOUNT_POINTS.iter().any(|directory| path.starts_with(directory)) {
        return None;
    }
    fs::read_link(root.join(path.strip_prefix("/").ok()?)).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_lead_where_the_guest_sees_them_lead() {
        let root = tempfile::tempdir().unwrap();
        let inside = |path: &str| root.path().join(path);
        for directory in ["run", "var", "usr/bin", "dev"] {
            std::fs::create_dir_all(inside(directory)).unwrap();
        }
        for (target, link) in [
            ("/run", "var/run"),
            ("usr/bin", "bin"),
            ("../../../var/run/./lock", "var/lock"),
            ("/", "var/root"),
            ("/run", "dev/shm"),
            ("loop", "loop"),
        ] {
            symlink(target, inside(link)).unwrap();
        }
        for (path, expected) in [
            ("/srv/new", "/srv/new"),
            ("/var/run/app", "/run/app"),
            ("/var/run/", "/run"),
            ("/bin/tool", "/usr/bin/tool"),
            ("/var/lock/app", "/run/lock/app"),
            ("/var/root", "/"),
            ("/dev/shm/app", "/dev/shm/app"),
            ("/loop/app", "/loop/app"),
        ] {
            assert_eq!(resolve_in_root(root.path(), Path::new(path)), Path::new(expected), "{path}");
        }
    }
}
