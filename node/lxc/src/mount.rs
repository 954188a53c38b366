//! Mounts and unmounts directories and files of the host in the mount namespace of a running guest.
//!
//! ```text
//!   private copy of the host's mounts --> clone the source, read-only if requested --> enter the guest --> move_mount
//! ```
//! A thread that enters a namespace stays in it, so each change has a thread of its own. The thread's temporary mounts
//! disappear with it, even if the agent is killed.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use basalt_model::mount::MountFlag;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};

use crate::guest::{GuestNamespaces, run_on_own_thread};
use crate::mount_attributes::{add_flags, make_id_mapped};
use crate::mount_points::CreatedMountPoints;
use crate::process::Process;

/// An omitted argument of `mount`.
const NONE: Option<&str> = None;
/// Devices that LXC creates when a guest starts, unless a disk or device occupies the path.
const DEFAULT_DEVICES: [&str; 6] = ["/dev/full", "/dev/null", "/dev/random", "/dev/tty", "/dev/urandom", "/dev/zero"];

/// A directory or file of the host that the guest sees at `path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Disk {
    pub(crate) source: PathBuf,
    pub(crate) path: PathBuf,
    pub(crate) readonly: bool,
    /// Mount propagation. With `None`, later mounts on the host appear in the guest.
    pub(crate) propagation: Option<MsFlags>,
    /// Whether the mount is id-mapped, so that files have the same numeric uid and gid in the guest as on the host.
    pub(crate) is_id_mapped: bool,
}

/// Mounts the disk in the guest, creating the mount point if needed. Cleans up after a failure. `init` is the guest's
/// init process, and `directory` is the guest's runtime directory.
pub(crate) async fn attach(init: Process, disk: Disk, directory: PathBuf) -> io::Result<()> {
    let created_mount_points = CreatedMountPoints::in_directory(&directory);
    let path = disk.path.clone();
    let result = run_on_own_thread(move || {
        let user_namespace = File::open(format!("/proc/{}/ns/user", init.pid))?;
        // Opening the namespaces also verifies that the pid, and so the user namespace above, belongs to the guest.
        let guest = GuestNamespaces::open(init)?;
        // The list of mount points is opened first, because it is unreachable from the guest's mount namespace.
        let mut created_mount_points = CreatedMountPoints::in_directory(&directory).open_for_append()?;
        let is_dir = disk.source.is_dir();
        let tree = clone_mount_tree(&disk).map_err(error_with_field("source", &disk.source))?;
        if disk.is_id_mapped {
            make_id_mapped(&tree, &user_namespace).map_err(error_with_field("shift", &disk.source))?;
        }
        guest.enter_mount_namespace()?;
        let mount_result = guest
            .create_mount_point(&disk.path, is_dir, &mut created_mount_points)
            .and_then(|()| Ok(move_mount(&tree, "", CWD, &disk.path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?));
        mount_result.map_err(error_with_field("path", &disk.path))?;
        let propagation_result = disk.propagation.map_or(Ok(()), |flags| mount(NONE, &disk.path, NONE, flags, NONE));
        if propagation_result.is_err() {
            unmount(&disk.path, UnmountFlags::DETACH)?;
        }
        propagation_result.map_err(|error| error_with_field("propagation", &disk.path)(error.into()))
    })
    .await;
    if result.is_err()
        && let Err(error) = remove_mount_point(init, &created_mount_points, path).await
    {
        tracing::warn!(%error, "cannot remove what was made for a disk");
    }
    result
}

/// Unmounts the disk in the guest, if it is mounted, and removes a mount point that was created for it. Restores one of
/// the [`DEFAULT_DEVICES`] if the disk had replaced it. `directory` is the guest's runtime directory.
pub(crate) async fn detach(init: Process, disk: Disk, directory: &Path) -> io::Result<()> {
    let path = disk.path.clone();
    let lacks_default_device = run_on_own_thread(move || {
        let guest = GuestNamespaces::open(init)?;
        let device_and_inode =
            |path: &Path| std::fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
        let source_identity = device_and_inode(&disk.source);
        unshare(CloneFlags::CLONE_FS)?;
        guest.enter_mount_namespace()?;
        // Also unmount whatever the guest has mounted over the disk.
        loop {
            let is_disk_mount = source_identity.is_some() && device_and_inode(&disk.path) == source_identity;
            match unmount(&disk.path, UnmountFlags::DETACH) {
                Ok(()) if is_disk_mount => break,
                Ok(()) => {}
                Err(Errno::INVAL | Errno::NOENT) => break,
                Err(error) => return Err(error_with_field("path", &disk.path)(error.into())),
            }
        }
        let is_device = || std::fs::metadata(&disk.path).is_ok_and(|metadata| metadata.file_type().is_char_device());
        Ok(DEFAULT_DEVICES.iter().any(|default_device| disk.path == Path::new(default_device)) && !is_device())
    })
    .await?;
    let created_mount_points = CreatedMountPoints::in_directory(directory);
    if !lacks_default_device {
        return remove_mount_point(init, &created_mount_points, path).await;
    }
    let default_device =
        Disk { source: path.clone(), path: path.clone(), readonly: false, propagation: None, is_id_mapped: false };
    attach(init, default_device, directory.to_owned()).await?;
    // The default device keeps the mount point, so the path is only removed from the list.
    created_mount_points.forget(&path)
}

/// Removes the mount point of an unmounted disk, if it was created for that disk.
async fn remove_mount_point(init: Process, created_mount_points: &CreatedMountPoints, path: PathBuf) -> io::Result<()> {
    if !created_mount_points.contains(&path)? {
        return Ok(());
    }
    let mount_point = path.clone();
    run_on_own_thread(move || {
        let guest = GuestNamespaces::open(init)?;
        unshare(CloneFlags::CLONE_FS)?;
        guest.enter_mount_namespace()?;
        guest.remove_empty(&mount_point);
        Ok(())
    })
    .await?;
    created_mount_points.forget(&path)
}

/// Returns a function that prefixes an error with the key of the disk device that it concerns, such as `source` or
/// `shift` (which requests an id-mapped mount), and with a path.
fn error_with_field(field: &'static str, path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{field}: {}: {error}", path.display()))
}

/// Returns a detached copy of the source's mounts. Mounts that the host later makes below the source appear in the
/// guest, as with disks that LXC mounts at start. Mounts that the guest makes do not appear on the host.
fn clone_mount_tree(disk: &Disk) -> io::Result<OwnedFd> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(CWD, &disk.source, flags)?;
    if disk.readonly {
        add_flags(&tree, &[MountFlag::ReadOnly])?;
    }
    Ok(tree)
}

impl GuestNamespaces {
    /// Creates a directory or an empty file as a mount point unless it exists, and records it in the given list.
    fn create_mount_point(&self, path: &Path, is_dir: bool, created_mount_points: &mut File) -> io::Result<()> {
        match path.metadata() {
            Ok(metadata) if metadata.is_dir() == is_dir => return Ok(()),
            Ok(_) if is_dir => return Err(io::Error::other("the instance has a file there, not a directory")),
            Ok(_) => return Err(io::Error::other("the instance has a directory there, not a file")),
            Err(_) => {}
        }
        writeln!(created_mount_points, "{}", path.display())?;
        let missing_paths: Vec<&Path> = path.ancestors().take_while(|ancestor| !ancestor.is_dir()).collect();
        for missing_path in missing_paths.into_iter().rev() {
            self.run_in_parent_directory(missing_path, |directory, name| {
                if is_dir || missing_path != path {
                    return mkdirat(directory, name, Mode::from_raw_mode(0o777));
                }
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                openat(directory, name, flags, Mode::from_raw_mode(0o666)).map(drop)
            })?;
        }
        Ok(())
    }

    /// Removes a mount point if it is an empty directory or an empty file.
    fn remove_empty(&self, path: &Path) {
        let Ok(metadata) = path.symlink_metadata() else { return };
        let result = self.run_in_parent_directory(path, |directory, name| match metadata.is_dir() {
            true => unlinkat(directory, name, AtFlags::REMOVEDIR),
            false if metadata.is_file() && metadata.len() == 0 => unlinkat(directory, name, AtFlags::empty()),
            false => Ok(()),
        });
        if let Err(error) = result {
            tracing::debug!(path = %path.display(), %error, "cannot remove the mount point of the disk");
        }
    }
}
