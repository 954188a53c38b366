//! Records the mount points that were created in a guest for its devices. Such a mount point is removed together with
//! its device, whereas a path that the guest already had is kept.
//!
//! ```text
//!   <state directory>/lxc/<instance id>/made     the paths of the created mount points, one per line
//! ```
//! Each path is recorded before it is created, so that none is unknown after a crash.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use basalt_runtime::{block_in_place, fs};
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};
use rustix::io::Errno;

use crate::links;

/// The file that lists the created mount points of one guest.
#[derive(Debug)]
pub(crate) struct CreatedMountPoints(PathBuf);

impl CreatedMountPoints {
    /// `directory` is the guest's runtime directory.
    pub(crate) fn in_directory(directory: &Path) -> Self {
        CreatedMountPoints(directory.join("made"))
    }

    pub(crate) fn contains(&self, path: &Path) -> io::Result<bool> {
        Ok(self.read()?.iter().any(|recorded| recorded == path))
    }

    /// Opens the list, to append lines.
    pub(crate) fn open_for_append(&self) -> io::Result<File> {
        File::options().create(true).append(true).open(&self.0)
    }

    pub(crate) fn forget(&self, path: &Path) -> io::Result<()> {
        let mut mount_points = self.read()?;
        mount_points.retain(|recorded| recorded != path);
        self.write(&mount_points)
    }

    /// Records those of `paths` that do not exist below the guest's root directory `root`, because LXC will create them
    /// when the guest starts.
    pub(crate) fn add_missing<'a>(&self, root: &Path, paths: impl Iterator<Item = &'a str>) -> io::Result<()> {
        let old_mount_points = self.read()?;
        let mut mount_points = old_mount_points.clone();
        for path in paths.map(|path| links::resolve_in_root(root, Path::new(path))) {
            if !mount_points.contains(&path) && is_missing_in_root(root, &path) {
                mount_points.push(path);
            }
        }
        if mount_points == old_mount_points { Ok(()) } else { self.write(&mount_points) }
    }

    fn read(&self) -> io::Result<Vec<PathBuf>> {
        match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            text => Ok(text?.lines().map(PathBuf::from).collect()),
        }
    }

    fn write(&self, mount_points: &[PathBuf]) -> io::Result<()> {
        let lines: Vec<String> = mount_points.iter().map(|path| format!("{}\n", path.display())).collect();
        fs::write(&self.0, lines.concat())
    }
}

/// Whether `path` does not exist in a guest with this root. Links are resolved within the root.
fn is_missing_in_root(root: &Path, path: &Path) -> bool {
    block_in_place(|| {
        let Ok(root) = open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) else {
            return false;
        };
        let lookup = openat2(&root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::IN_ROOT);
        matches!(lookup, Err(Errno::NOENT))
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_paths_missing_in_the_guest_are_recorded() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("root");
        let mount_points = CreatedMountPoints::in_directory(directory.path());
        std::fs::create_dir_all(root.join("srv")).unwrap();
        // Leads to /srv of the guest, not to that of the host.
        std::os::unix::fs::symlink("/srv", root.join("link")).unwrap();
        std::fs::create_dir(root.join("srv/own")).unwrap();
        let paths = ["/srv", "/link/own", "/link/new", "/data"];
        for _ in 0..2 {
            mount_points.add_missing(&root, paths.into_iter()).unwrap();
            assert_eq!(mount_points.read().unwrap(), [Path::new("/srv/new"), Path::new("/data")]);
        }
        writeln!(mount_points.open_for_append().unwrap(), "/more").unwrap();
        mount_points.forget(Path::new("/data/")).unwrap();
        let is_recorded = |path: &str| mount_points.contains(Path::new(path)).unwrap();
        assert!(is_recorded("/more") && is_recorded("/srv/new") && !is_recorded("/data") && !is_recorded("/srv"));
    }
}
