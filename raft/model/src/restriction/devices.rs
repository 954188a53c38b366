//! Devices that a restricted project may have.

use std::collections::BTreeMap;

use super::{DISK_PATHS_KEY, NETWORKS_KEY, allow_list, allows_network, effective_value, is_blocked_by_restriction};
use crate::device::{self, Device, Reference, Side};
use crate::keys::project;
use crate::project::Project;

/// Checks a device against the project's restrictions. The error is the configuration key of the violated restriction.
pub(super) fn check(project: &Project, device_config: &BTreeMap<String, String>) -> Result<(), String> {
    let kind = device_config.get("type").map(String::as_str).unwrap_or_default();
    let key = format!("restricted.devices.{kind}");
    let parsed_device = device::parse(device_config).ok();
    let references = match &parsed_device {
        // The root disk is always allowed: every instance needs one. So is a TPM, which gives no access to the host.
        Some(Device::Root(_) | Device::Tpm | Device::None) => return Ok(()),
        Some(device) => device.references(),
        None => Vec::new(),
    };
    // A device is managed if it refers only to objects of the cluster, and to no resource of one member, such as a host
    // path or a host interface.
    let is_managed = parsed_device.is_some() && !references.iter().any(Reference::is_member_local);
    match effective_value(project, &key) {
        "allow" => {}
        "managed" if is_managed => {}
        _ => return Err(key),
    }
    // `listening_side` is the side that listens, and the other side connects. A proxy that connects on the host can
    // reach any server there, including Basalt's administrative socket.
    let connects_on_host =
        matches!(&parsed_device, Some(Device::Proxy(proxy)) if proxy.listening_side == Side::Instance);
    if connects_on_host && is_blocked_by_restriction(project, &project::RESTRICTED_CONTAINERS_LOWLEVEL) {
        return Err(project::RESTRICTED_CONTAINERS_LOWLEVEL.name().into());
    }
    // In an ID-mapped mount (the disk option `shift`), files have the same user IDs in the guest as on the host.
    if matches!(&parsed_device, Some(Device::Mount(mount)) if mount.options.is_id_mapped)
        && let Some(key) = restriction_on_host_user_ids(project)
    {
        return Err(key.into());
    }
    for reference in references {
        match reference {
            Reference::Network(network) if !allows_network(project, network.as_str()) => {
                return Err(NETWORKS_KEY.into());
            }
            Reference::Bridge(name) | Reference::Interface(name) if !allows_network(project, name) => {
                return Err(NETWORKS_KEY.into());
            }
            // The allowed paths only apply to disks, not to device nodes.
            Reference::Path(source) if kind == "disk" && !is_allowed_path(project, source) => {
                return Err(DISK_PATHS_KEY.into());
            }
            Reference::Pool(_)
            | Reference::Volume(..)
            | Reference::Network(_)
            | Reference::Acl(_)
            | Reference::Bridge(_)
            | Reference::Interface(_)
            | Reference::Member
            | Reference::Path(_)
            | Reference::Hardware => {}
        }
    }
    Ok(())
}

/// Returns the key of the project's restriction, if any, that forbids mounts in which a guest acts with the user IDs of
/// the host. The guest's root could leave setuid programs there that run as the host's root. Such mounts are forbidden
/// if the project limits its disks to certain host paths, or blocks low-level container options.
pub(super) fn restriction_on_host_user_ids(project: &Project) -> Option<&'static str> {
    let lowlevel = &project::RESTRICTED_CONTAINERS_LOWLEVEL;
    allow_list(project, DISK_PATHS_KEY)
        .map(|_| DISK_PATHS_KEY)
        .or(is_blocked_by_restriction(project, lowlevel).then_some(lowlevel.name()))
}

/// Whether a host path is in a directory that the project's disks may use. Compares only the text of the paths.
fn is_allowed_path(project: &Project, source: &str) -> bool {
    let Some(mut directories) = allow_list(project, DISK_PATHS_KEY) else { return true };
    directories.any(|directory| std::path::Path::new(source).starts_with(directory))
}
