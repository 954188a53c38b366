//! Device files that the host creates for a container to bind-mount. An unprivileged container cannot create any, and
//! it cannot use the host's own device files, because their owning users and groups are not in its ID map.
//!
//! ```text
//!   STATE/lxc/<id>/devices/c-4-64-1000000-1000020-660   kind, major and minor number, owner and group on the host, mode
//! ```
//! The name encodes all attributes of a file. So an LXC configuration that mounts the file records the device
//! completely, and a changed device is a different file.

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use basalt_driver::{Container, DeviceFile, Error, GuestSpec};
use basalt_model::device::FileKind;
use basalt_model::id_map::{HostIds, IdKind};
use basalt_model::keys::instance::SECURITY_IDMAP_SIZE;
use basalt_runtime::block_in_place;
use nix::sys::statvfs::{FsFlags, statvfs};
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use rustix::io::Errno;

/// Returns the rule that lets a privileged container use the device.
pub(crate) fn cgroup_rule(file: &DeviceFile) -> String {
    format!("{} {}:{} rwm", type_letter(file.kind), file.major, file.minor)
}

/// Returns the path of the file on the host. `directory` is the guest's runtime directory.
pub(crate) fn host_path(directory: &Path, container: &Container, file: &DeviceFile) -> Result<PathBuf, Error> {
    let DeviceFile { major, minor, mode, .. } = file;
    let (uid, gid) = host_owner_ids(container, file)?;
    Ok(directory.join("devices").join(format!("{}-{major}-{minor}-{uid}-{gid}-{mode:o}", type_letter(file.kind))))
}

/// Creates the device files of a guest that do not exist yet. Returns the name of each device for which that fails,
/// with the error.
pub(crate) fn create_all(directory: &Path, guest: &GuestSpec) -> Vec<(String, Error)> {
    let create_file = |file: &DeviceFile| -> Result<(), Error> {
        let container = guest.container()?;
        let path = host_path(directory, container, file)?;
        let (uid, gid) = host_owner_ids(container, file)?;
        let result = create_device_node(&path, file, uid, gid, host_ids_of_root(container));
        result.map_err(|error| Error::Host(format!("device {}: cannot create its file: {error}", file.device)))
    };
    guest.device_files.iter().filter_map(|file| Some((file.device.clone(), create_file(file).err()?))).collect()
}

fn type_letter(kind: FileKind) -> char {
    match kind {
        FileKind::Character => 'c',
        FileKind::Block => 'b',
    }
}

/// Returns the ids of the owner and group on the host.
fn host_owner_ids(container: &Container, file: &DeviceFile) -> Result<(u32, u32), Error> {
    let map_id = |key: &str, kind: IdKind, id: u32| {
        let describe_problem =
            || format!("device {}: {key}: the container has no id {id}: see {SECURITY_IDMAP_SIZE}", file.device);
        to_host_id(container, kind, id).ok_or_else(|| Error::Unsupported(describe_problem()))
    };
    Ok((map_id("uid", IdKind::User, file.uid)?, map_id("gid", IdKind::Group, file.gid)?))
}

/// Returns the host uid and gid of the container's root.
pub(crate) fn host_ids_of_root(container: &Container) -> [Option<u32>; 2] {
    [IdKind::User, IdKind::Group].map(|kind| to_host_id(container, kind, 0))
}

/// Returns the id on the host of a user or group of the container; `None` if the container has no such id.
fn to_host_id(container: &Container, kind: IdKind, id: u32) -> Option<u32> {
    let Some(container_range) = container.id_map else { return Some(id) };
    let contains_id =
        |ids: &&HostIds| ids.kind == kind && (ids.first_guest_id..ids.first_guest_id + ids.count).contains(&id);
    // The entries of `raw.idmap` replace parts of the container's range.
    match container.low_level.host_ids.iter().find(contains_id) {
        Some(ids) => Some(ids.first_host_id + (id - ids.first_guest_id)),
        None => (id < container_range.size).then(|| container_range.base + id),
    }
}

fn create_device_node(
    path: &Path,
    file: &DeviceFile,
    uid: u32,
    gid: u32,
    root_ids: [Option<u32>; 2],
) -> io::Result<()> {
    block_in_place(|| {
        let directory = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        // The container's root user mounts the files when the container starts, and so owns the directory. No other
        // user of the host may reach the files, because their modes are meant for the container's users.
        let [root_uid, root_gid] = root_ids;
        lchown(directory, root_uid, root_gid)?;
        let kind = match file.kind {
            FileKind::Character => FileType::CharacterDevice,
            FileKind::Block => FileType::BlockDevice,
        };
        match mknodat(CWD, path, kind, Mode::from_raw_mode(file.mode), makedev(file.major, file.minor)) {
            // An existing file may come from a process that was killed before it set the owner and mode.
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        lchown(path, Some(uid), Some(gid))?;
        // The umask may have cleared some mode bits.
        std::fs::set_permissions(path, Permissions::from_mode(file.mode))?;
        if statvfs(path)?.flags().contains(FsFlags::ST_NODEV) {
            Err(io::Error::other(format!(
                "{} is on a file system mounted with nodev: remount it without nodev",
                directory.display()
            )))
        } else {
            Ok(())
        }
    })
}
