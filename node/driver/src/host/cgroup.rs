//! Control groups, version 2, version 1, or both at once (hybrid), read and written as files.
//!
//! ```text
//!   <mount of a hierarchy>/<prefix of this node>/<instance id>           weights relative to other instances
//!                                                             /payload   the guest: limits, usage, freezer
//!                                                             /monitor   the engine's monitor process
//!                                                             /pivot     where LXC's monitor moves, so that it
//!                                                                        can remove the other two groups
//! ```
//! A controller belongs to one hierarchy: a version 1 mount of its own, or the unified one.

mod disk;
mod files;
mod limits;
// Cgroup layouts of typical hosts, for tests.
pub mod samples;
mod soft_limit;
// Limits on disk I/O.
mod throttle;
mod usage;
mod weights;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use basalt_runtime::fs;

pub use files::Group;
pub use limits::{Setting, live_settings, start_settings};

/// Cgroup version of the hierarchy that has a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    V1,
    V2,
}

/// The cgroup hierarchies mounted on this host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Layout {
    /// Mount points of the version 1 hierarchies, by controller. Named hierarchies have keys such as `name=systemd`.
    v1_hierarchies: BTreeMap<String, PathBuf>,
    /// The mount point of the unified hierarchy, and its controllers.
    v2_hierarchy: Option<(PathBuf, BTreeSet<String>)>,
    /// Sizes of the huge pages that this kernel can have, in KiB.
    huge_page_sizes_kib: BTreeSet<u64>,
    /// Whether version 2 can limit swap.
    can_limit_swap: bool,
}

impl Layout {
    /// Reads the layout that this process sees.
    pub fn read_from_host() -> io::Result<Self> {
        let mut layout = Self::parse(&fs::read_to_string("/proc/self/mountinfo")?);
        if let Some((mount, controllers)) = &mut layout.v2_hierarchy {
            let names = fs::read_to_string(mount.join("cgroup.controllers"))?;
            controllers.extend(names.split_whitespace().map(str::to_owned));
            // The root group never has `memory.swap.max`, so look for that file in its children.
            let has_limit = |group: std::fs::DirEntry| fs::exists(group.path().join("memory.swap.max"));
            layout.can_limit_swap = fs::read_dir(mount)?.flatten().any(has_limit);
            if !layout.v1_hierarchies.is_empty() {
                // LXC sets no version 2 limits on a hybrid host, and only LXC guests use the `hugetlb` controller.
                controllers.remove("hugetlb");
            }
        }
        for entry in fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten() {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let size = name.strip_prefix("hugepages-").and_then(|size| size.strip_suffix("kB")?.parse::<u64>().ok());
            layout.huge_page_sizes_kib.extend(size);
        }
        Ok(layout)
    }

    fn parse(mountinfo: &str) -> Self {
        let mut layout = Layout::default();
        for line in mountinfo.lines() {
            let Some((mount_fields, type_fields)) = line.split_once(" - ") else { continue };
            // See proc_pid_mountinfo(5): the fifth field is the mount point, and the fields after the separator are the
            // file system type, the source and the options.
            let Some(mount) = mount_fields.split(' ').nth(4).map(PathBuf::from) else { continue };
            let mut type_fields = type_fields.split(' ');
            match (type_fields.next(), type_fields.next(), type_fields.next()) {
                (Some("cgroup2"), ..) => layout.v2_hierarchy = layout.v2_hierarchy.or(Some((mount, BTreeSet::new()))),
                (Some("cgroup"), _, Some(options)) => {
                    let names = options.split(',').filter(|option| !matches!(*option, "rw" | "ro" | "xattr"));
                    for name in names.filter(|name| !name.starts_with("release_agent") && *name != "clone_children") {
                        layout.v1_hierarchies.entry(name.to_owned()).or_insert_with(|| mount.clone());
                    }
                }
                _ => {}
            }
        }
        layout
    }

    /// Cgroup version of this controller, if the host has it.
    pub fn version(&self, controller: &str) -> Option<Version> {
        if self.v1_hierarchies.contains_key(controller) {
            return Some(Version::V1);
        }
        self.v2_hierarchy.as_ref().filter(|(_, controllers)| controllers.contains(controller)).map(|_| Version::V2)
    }

    /// Mount point of the hierarchy with this controller.
    fn mount(&self, controller: &str) -> Option<&Path> {
        let unified_mount = || {
            self.v2_hierarchy
                .as_ref()
                .filter(|(_, controllers)| controllers.contains(controller))
                .map(|(mount, _)| mount)
        };
        self.v1_hierarchies.get(controller).or_else(unified_mount).map(PathBuf::as_path)
    }

    /// All hierarchies, each once.
    fn mounts(&self) -> BTreeSet<&Path> {
        self.v1_hierarchies
            .values()
            .chain(self.v2_hierarchy.as_ref().map(|(mount, _)| mount))
            .map(PathBuf::as_path)
            .collect()
    }

    /// Whether only the unified hierarchy is mounted.
    pub fn is_unified(&self) -> bool {
        self.v1_hierarchies.is_empty() && self.v2_hierarchy.is_some()
    }

    /// Whether processes can be frozen.
    pub fn can_freeze(&self) -> bool {
        self.v1_hierarchies.contains_key("freezer") || self.v2_hierarchy.is_some()
    }

    /// Whether no hierarchy is mounted.
    pub fn is_empty(&self) -> bool {
        self.v1_hierarchies.is_empty() && self.v2_hierarchy.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::samples::{hybrid, unified};
    use super::*;

    #[test]
    fn controllers_are_found_in_their_hierarchies() {
        let layout = hybrid();
        assert_eq!(layout.version("memory"), Some(Version::V1));
        assert_eq!(layout.mount("memory"), Some(Path::new("/sys/fs/cgroup/memory")));
        assert_eq!(layout.version("io"), None);
        assert_eq!(layout.mounts().len(), 9);
        assert!(layout.can_freeze() && !layout.is_unified());
        let layout = unified();
        assert_eq!(layout.version("memory"), Some(Version::V2));
        assert_eq!(layout.mount("pids"), Some(Path::new("/sys/fs/cgroup")));
        assert!(layout.is_unified());
        assert!(Layout::parse("1 2 0:1 / / rw - ext4 /dev/vda rw").is_empty());
    }
}
