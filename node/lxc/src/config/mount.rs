//! Builds the `lxc.mount.entry` lines of a container's LXC configuration.

use std::path::Path;

use basalt_driver::{DeviceFile, Disk, Error, GuestSpec};

use super::IDMAP_OPTION;
use crate::{links, staged};

/// The line for a disk device. `directory` is the guest's runtime directory. The line mounts either the disk's host
/// path, or a bind mount of that path that the host has prepared (module `staged`).
pub(super) fn disk_entry(directory: &Path, guest: &GuestSpec, disk: &Disk) -> Result<String, Error> {
    let Some(path) = &disk.path else {
        return Err(Error::Unsupported(format!("device {}: containers do not have their own disks", disk.device)));
    };
    let entry_kind = if staged::exposes_directory(disk) { "dir" } else { "file" };
    let readonly_option = if disk.readonly { ",ro" } else { "" };
    let propagation = disk.options.propagation.map(|mode| format!(",{mode}")).unwrap_or_default();
    let idmap_option = if is_shifted(guest, disk) { format!(",{IDMAP_OPTION}") } else { String::new() };
    let options = format!("rbind,create={entry_kind}{readonly_option}{propagation}{idmap_option}");
    Ok(format_mount_entry(
        &staged::mount_source(directory, disk)?,
        &resolve_guest_path(guest, &disk.device, path)?,
        &options,
    ))
}

/// The line for the device node at the host path `source`. It is a bind mount like that of a disk, and is hot-plugged
/// in the same way.
pub(super) fn file_entry(guest: &GuestSpec, source: &Path, file: &DeviceFile) -> Result<String, Error> {
    Ok(format_mount_entry(source, &resolve_guest_path(guest, &file.device, &file.path)?, "rbind,create=file"))
}

/// Resolves the symbolic links in the guest path of a device, as LXC requires. Refuses the guest's root directory, a
/// path with `..`, and a path that a later mount would hide.
fn resolve_guest_path(guest: &GuestSpec, device: &str, path: &str) -> Result<String, Error> {
    let root = &guest.container()?.root.path;
    let resolved_path = links::resolve_in_root(root, Path::new(path));
    if resolved_path.parent().is_none() || path.split('/').any(|part| part == "..") {
        return Err(Error::Unsupported(format!("device {device}: path {path:?}")));
    }
    // LXC mounts id-mapped disks after all others, so such a disk would hide any other mount below its path.
    let is_mounted_last = guest.disks.iter().any(|disk| disk.device == device && is_shifted(guest, disk));
    let would_hide_path = |disk: &&Disk| {
        !is_mounted_last
            && is_shifted(guest, disk)
            && disk
                .path
                .as_ref()
                .is_some_and(|disk_path| resolved_path.starts_with(links::resolve_in_root(root, Path::new(disk_path))))
    };
    match guest.disks.iter().find(would_hide_path) {
        Some(Disk { device: covering_device, .. }) => Err(Error::Unsupported(format!(
            "device {device}: path {path:?} is below that of device {covering_device}, whose files keep their owners (shift=true, \
             or a storage volume): choose another one"
        ))),
        None => Ok(resolved_path.to_string_lossy().into_owned()),
    }
}

/// Whether the disk needs an id-mapped mount. A privileged container uses the host's IDs, so its disks never
/// need one.
fn is_shifted(guest: &GuestSpec, disk: &Disk) -> bool {
    disk.options.is_id_mapped && guest.container().is_ok_and(|container| container.id_map.is_some())
}

/// Formats the value of an `lxc.mount.entry` line, in the syntax of fstab(5).
pub(super) fn format_mount_entry(source: &Path, guest_path: &str, options: &str) -> String {
    let source = escape_fstab_path(&source.to_string_lossy());
    let guest_path = escape_fstab_path(guest_path.trim_start_matches('/'));
    format!("{source} {guest_path} none {options} 0 0")
}

/// Escapes a path as in fstab(5), where blanks end a field.
fn escape_fstab_path(path: &str) -> String {
    path.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011")
}
