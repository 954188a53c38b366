//! Size limits through project quotas, on ext4 and xfs that are mounted with `prjquota`.
//!
//! The files of a limited volume belong to a quota project of their own, which is unrelated to Basalt's projects. Each
//! file carries the project id, and new files inherit it from their directory. The id and the limit of a volume are
//! stored only in the file system. The id 0 means that a file is in no project.

mod call;

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_runtime::block_in_place;
use rustix::fs::{major, minor};

use super::limits::Limits;
use crate::confined::{NodeKind, Tree, Visit};

/// The quota projects of a file system.
#[derive(Debug)]
pub(super) struct ProjectQuotas {
    /// Any directory on the file system.
    directory: File,
}

impl ProjectQuotas {
    /// Returns `None` if the file system that holds `base` has no project quotas, or if `base` itself is in a project:
    /// files of another project cannot be renamed into a directory whose project is inherited.
    pub(super) fn find(base: &Path) -> io::Result<Option<Self>> {
        block_in_place(|| {
            let directory = File::open(base)?;
            let device = std::fs::metadata(base)?.dev();
            let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
            if !has_project_quotas(&mounts, major(device), minor(device)) || call::project_id(&directory)? != 0 {
                return Ok(None);
            }
            // Query any project, to test whether quota calls work.
            match call::quota(&directory, 1) {
                Ok(_) => Ok(Some(ProjectQuotas { directory })),
                Err(error) => {
                    tracing::warn!(path = %base.display(), %error, "quotas cannot be used on this file system");
                    Ok(None)
                }
            }
        })
    }

    /// Returns the project id of a directory tree, after assigning a new one if it has none.
    fn ensure_project_id(&self, directory: &Path) -> io::Result<u32> {
        let tree = Tree::open(directory)?;
        let top_directory = tree.reopen()?;
        let existing_id = call::project_id(&top_directory)?;
        if existing_id != 0 {
            return Ok(existing_id);
        }
        let project = self.unused_project_id()?;
        tree.walk::<io::Error>(&mut |path, node, visit| {
            let is_directory = node.attributes().kind == NodeKind::Dir;
            let result = match node.attributes().kind {
                // Skip the second visit of a directory, after its entries, and the top directory, whose path is empty.
                _ if visit == Visit::Leave || path.as_os_str().is_empty() => Ok(()),
                // A directory gets the project before it is listed, so that entries created concurrently inherit the
                // project. The protection (immutable and append-only flags) is suspended for the change.
                NodeKind::Dir => node.with_protection_suspended(|| {
                    call::assign_project(tree.subtree(path)?.reopen()?, project, is_directory)
                }),
                NodeKind::File => node.with_protection_suspended(|| {
                    call::assign_project(node.open_for_reading()?, project, is_directory)
                }),
                // These types use no data blocks.
                NodeKind::Symlink
                | NodeKind::Fifo
                | NodeKind::Socket
                | NodeKind::CharDevice
                | NodeKind::BlockDevice => Ok(()),
            };
            match result {
                // A guest has removed the entry.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            }
        })?;
        // The top directory gets the project last. If the assignment is interrupted, the tree thus still counts as
        // having no project, and the next call repeats the assignment.
        let is_directory = true;
        call::assign_project(&top_directory, project, is_directory)?;
        Ok(project)
    }

    /// Returns a random unused project id. Other software may use projects on this file system too.
    fn unused_project_id(&self) -> io::Result<u32> {
        loop {
            // A random number of at least 2^30 and less than 2^31.
            let project = (uuid::Uuid::new_v4().as_fields().0 >> 2) | (1 << 30);
            if call::quota(&self.directory, project)? == call::Quota::default() {
                return Ok(project);
            }
        }
    }
}

/// Whether the file system on this device is mounted with project quotas. `mounts` is the text of
/// `/proc/self/mountinfo`.
fn has_project_quotas(mounts: &str, major: u32, minor: u32) -> bool {
    let device = format!("{major}:{minor}");
    mounts.lines().any(|mount| {
        // The options of the file system come last.
        let mut options = mount.rsplit(' ').next().unwrap_or_default().split(',');
        mount.split(' ').nth(2) == Some(device.as_str()) && options.any(|option| option == "prjquota")
    })
}

impl Limits for ProjectQuotas {
    fn used(&self, directory: &Path) -> io::Result<u64> {
        Ok(call::quota(&self.directory, self.ensure_project_id(directory)?)?.used_bytes)
    }

    fn limit(&self, directory: &Path) -> io::Result<Option<u64>> {
        match call::project_id(File::open(directory)?)? {
            0 => Ok(None),
            project => Ok(Some(call::quota(&self.directory, project)?.limit_bytes).filter(|limit| *limit > 0)),
        }
    }

    fn set_limit(&self, directory: &Path, bytes: Option<u64>) -> io::Result<()> {
        let project = match bytes {
            Some(_) => self.ensure_project_id(directory)?,
            None => call::project_id(File::open(directory)?)?,
        };
        match (project, bytes) {
            // The directory has no project, and so no limit to remove.
            (0, _) => Ok(()),
            // The limit 0 means no limit. The id of a project without a limit can be reused once its files are removed.
            (project, bytes) => call::set_limit(&self.directory, project, bytes.unwrap_or(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn project_quotas_are_detected_from_the_mount_options() {
        let mounts = "\
25 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro
31 25 8:17 / /srv rw,relatime shared:9 - xfs /dev/sdb1 rw,attr2,inode64,prjquota
32 25 8:18 / /data/prjquota rw,relatime - ext4 /dev/sdb2 rw,usrquota
33 25 8:19 / /ext rw,relatime - ext4 /dev/sdb3 rw,prjquota
";
        let found =
            [(8, 1), (8, 17), (8, 18), (8, 19), (7, 0)].map(|(major, minor)| has_project_quotas(mounts, major, minor));
        assert_eq!(found, [false, true, false, true, false]);
    }
}
