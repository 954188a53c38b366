//! Detaches the storage volumes and host paths that a new instance or a copy would share with other instances. Two
//! guests that each assume exclusive use of a disk, such as two database servers, destroy its data.

use std::collections::BTreeSet;
use std::path::Path;

use basalt_model::device::{self, VolumeDisk};
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::disk;
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::{Content, CustomVolume, Origin};
use basalt_model::{StateView, VolumeId};
use basalt_types::Map;

use super::set_aside::detach_or_mask;
use crate::saved_disks::host_path;

/// Maximum number of instances that one warning names.
const MAX_NAMED_INSTANCES: usize = 5;

/// Maximum number of warnings. The number is limited because warnings are sent as response headers.
const MAX_WARNINGS: usize = 20;

const SHARE_ADVICE: &str = "To share it, use --share-disks or add the device afterwards";

/// Detaches all volumes from an instance that is restored in addition to its original, and from its snapshots, which
/// would attach them again when they are restored. The volumes in `restored_volumes` stay attached. So does a volume
/// that no other instance uses, if `is_unrelated` confirms that it does not belong to the original instance. Returns
/// descriptions of the detached devices.
pub(crate) fn detach_original_volumes(
    view: &StateView,
    instance: &mut Instance,
    snapshots: &mut [Snapshot],
    restored_volumes: &[VolumeId],
    is_unrelated: impl Fn(&CustomVolume) -> bool,
) -> Vec<String> {
    let mut descriptions = Vec::new();
    let unmodified_instance = instance.clone();
    for spec in snapshots.iter_mut().map(|snapshot| &mut snapshot.spec).chain([&mut instance.spec]) {
        for (device, VolumeDisk { pool, volume, .. }) in view.volume_disks(&instance.project, spec) {
            // Volumes of this name on any member count: the instance may move.
            let candidates: Vec<&CustomVolume> =
                view.volumes_named(&pool, &unmodified_instance.project, &volume).collect();
            if candidates.iter().any(|candidate| restored_volumes.contains(&candidate.id)) {
                continue;
            }
            let why = if candidates.is_empty() || !candidates.iter().all(|candidate| is_unrelated(candidate)) {
                "belongs to the original instance".to_owned()
            } else if let Some(users) = name_other_instances(
                &unmodified_instance,
                candidates.iter().flat_map(|candidate| view.instances_using(candidate)),
            ) {
                format!("is in use by {users}")
            } else {
                continue;
            };
            // A device that comes from a profile is masked with one of type `none`.
            detach_or_mask(view, &instance.project, spec, &device);
            descriptions.push(format!(
                "device {device}: storage volume {pool}/{volume} {why}. Restore or copy the volume under a new name, and \
                 attach that"
            ));
        }
    }
    descriptions
}

/// Detaches the writable host paths from an instance whose original still exists, and from its snapshots. Returns
/// descriptions of the detached devices.
pub(crate) fn detach_host_paths(view: &StateView, instance: &mut Instance, snapshots: &mut [Snapshot]) -> Vec<String> {
    let mut descriptions = Vec::new();
    let unmodified_instance = instance.clone();
    for spec in snapshots.iter_mut().map(|snapshot| &mut snapshot.spec).chain([&mut instance.spec]) {
        for (device, path) in writable_host_paths(view, &Instance { spec: spec.clone(), ..unmodified_instance.clone() })
        {
            detach_or_mask(view, &unmodified_instance.project, spec, &device);
            descriptions.push(host_path_warning(&device, &path));
        }
    }
    descriptions
}

/// Returns the warning that explains why a host path was detached from a copy.
pub(crate) fn host_path_warning(device: &str, path: &str) -> String {
    format!("device {device}: the original instance writes to host path {path}. {SHARE_ADVICE}")
}

/// Returns the device name and the host path of each writable host path device of an instance.
pub(crate) fn writable_host_paths(view: &StateView, instance: &Instance) -> Vec<(String, String)> {
    let devices = view.expanded_devices(&instance.project, &instance.spec).into_iter();
    let writable_devices = devices.filter(|(_, properties)| !disk::READONLY.of(properties));
    writable_devices.filter_map(|(device, properties)| Some((device, host_path(&properties)?.to_owned()))).collect()
}

/// Detaches the writable disks that another instance also uses. Returns descriptions of the detached devices.
pub(crate) fn detach_shared_disks(view: &StateView, instance: &mut Instance) -> Vec<String> {
    let mut descriptions = Vec::new();
    for WritableDisk { device, label, other_users: users, .. } in writable_disks(view, instance) {
        let Some(users) = users else { continue };
        detach_or_mask(view, &instance.project, &mut instance.spec, &device);
        descriptions.push(format!("device {device}: {label} is in use by {users}. {SHARE_ADVICE}"));
    }
    descriptions
}

/// A storage volume or a host path that an instance can change.
struct WritableDisk {
    device: String,
    kind: DiskKind,
    /// The volume or the path as messages name it, such as `host path /srv`.
    label: String,
    /// Comma-separated names of the other instances that use the disk, if any.
    other_users: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskKind {
    Volume,
    HostPath,
}

fn writable_disks(view: &StateView, instance: &Instance) -> Vec<WritableDisk> {
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    let mut disks = Vec::new();
    for (device, volume) in referenced_volumes(view, instance) {
        let is_read_only = devices.get(&device).is_some_and(|properties| disk::READONLY.of(properties));
        if volume.content != Content::Iso && !is_read_only {
            let label = format!("storage volume {}/{}", volume.pool, volume.name);
            disks.push(WritableDisk {
                device,
                kind: DiskKind::Volume,
                label,
                other_users: name_other_users(view, instance, volume),
            });
        }
    }
    for (device, path) in writable_host_paths(view, instance) {
        let users = name_other_writers(view, instance, &path);
        disks.push(WritableDisk {
            device,
            kind: DiskKind::HostPath,
            label: format!("host path {path}"),
            other_users: users,
        });
    }
    disks
}

/// Where the source of a refreshed copy is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceLocation {
    ThisCluster,
    /// The source is on another server. It cannot use the volumes of this cluster, but it may use the same host paths,
    /// because that server may run on the same host.
    OtherServer,
}

/// A refresh gives `copy` the spec of its source. This function removes the source's writable disks from that `spec`.
/// If the copy has its own device with the same mount path or device name, that device takes the place of the removed
/// one. Devices for which `is_requested` is true were requested by the user and stay. Returns warnings.
pub(crate) fn keep_own_disks(
    view: &StateView,
    copy: &Instance,
    spec: &mut Spec,
    location: SourceLocation,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut copy_devices = view.expanded_devices(&copy.project, &copy.spec);
    copy_devices.extend(copy.spec.devices.clone());
    let source_devices = view.expanded_devices(&copy.project, spec);
    let copy_disks = writable_disks(view, copy);
    let mut kept_devices = Vec::new();
    let mut warnings = Vec::new();
    for WritableDisk { device, kind, label, other_users: users } in
        writable_disks(view, &Instance { spec: spec.clone(), ..copy.clone() })
    {
        if is_requested(&device) || copy_disks.iter().any(|disk| disk.label == label) {
            continue;
        }
        let path = source_devices.get(&device).and_then(|properties| disk::PATH.text(properties));
        let has_same_mount_path = |copy_device: &Map| {
            path.is_some_and(|path| disk::PATH.text(copy_device).map(Path::new) == Some(Path::new(path)))
        };
        let copy_device = copy_devices
            .iter()
            .find(|(_, copy_device)| has_same_mount_path(copy_device))
            .or_else(|| copy_devices.get_key_value(&device));
        let may_attach = match location {
            SourceLocation::ThisCluster => copy_device.is_none(),
            SourceLocation::OtherServer => kind == DiskKind::Volume,
        };
        let why = match users {
            Some(users) => format!("{label} is in use by {users}"),
            None if may_attach => continue,
            None => format!("{label} belongs to the original instance"),
        };
        detach_or_mask(view, &copy.project, spec, &device);
        let Some((name, copy_device)) = copy_device else {
            warnings.push(format!("left out: device {device}: {why}"));
            continue;
        };
        kept_devices.push((name.clone(), copy_device.clone()));
        let is_refreshed = view.volumes_of(copy).into_iter().any(|volume| {
            device::refers_to_volume(copy_device, &volume.pool, &volume.name)
                && refreshed_from(view, copy, volume).is_some()
        });
        if !is_refreshed {
            warnings.push(format!("{} keeps its own device {name}, without the data of the source: {why}", copy.name));
        }
    }
    spec.devices.extend(kept_devices);
    warnings.truncate(MAX_WARNINGS);
    warnings
}

/// Returns the volume that `volume` was copied from, if that happened as part of making `copy`.
pub(super) fn copied_from(copy: &Instance, volume: &CustomVolume) -> Option<VolumeId> {
    match &volume.origin {
        Origin::Copy(origin) if volume.created_at == copy.created_at => Some(origin.source),
        _ => None,
    }
}

/// Returns the volume from which a refresh of `copy` updates `volume`.
pub(super) fn refreshed_from(view: &StateView, copy: &Instance, volume: &CustomVolume) -> Option<VolumeId> {
    if view.instances_using(volume).any(|user| user.id != copy.id) { None } else { copied_from(copy, volume) }
}

/// Names the other instances that write to a host path, or to its ancestors or descendants. Instances on all members
/// count, because the path may be a network mount.
fn name_other_writers(view: &StateView, instance: &Instance, path: &str) -> Option<String> {
    let overlaps_path = |other: &str| Path::new(other).starts_with(path) || Path::new(path).starts_with(other);
    let writes_to_path =
        |other: &&Instance| writable_host_paths(view, other).iter().any(|(_, other_path)| overlaps_path(other_path));
    name_other_instances(instance, view.instances.values().filter(writes_to_path))
}

/// Returns the volumes that the devices of an instance refer to, each with its device name: those on its own member, or
/// else those on any member. Devices taken from a copy's source may refer to volumes of another member.
fn referenced_volumes<'a>(view: &'a StateView, instance: &Instance) -> Vec<(String, &'a CustomVolume)> {
    let owner = instance.placement.owner().map(|(node, _)| node);
    let mut volumes = Vec::new();
    for (device, disk) in view.volume_disks(&instance.project, &instance.spec) {
        let volumes_with_name = || view.volumes_named(&disk.pool, &instance.project, &disk.volume);
        let owner = owner.filter(|owner| volumes_with_name().any(|volume| volume.owner == *owner));
        let matching_volumes = volumes_with_name().filter(|volume| owner.is_none_or(|owner| volume.owner == owner));
        volumes.extend(matching_volumes.map(|volume| (device.clone(), volume)));
    }
    volumes
}

/// Names the other instances that use `volume`, if there are any.
fn name_other_users(view: &StateView, instance: &Instance, volume: &CustomVolume) -> Option<String> {
    name_other_instances(instance, view.instances_using(volume))
}

/// Names all of the instances in `users` except `instance`. Those of other projects stay anonymous, because the caller
/// may not be allowed to see them.
fn name_other_instances<'a>(instance: &Instance, users: impl Iterator<Item = &'a Instance>) -> Option<String> {
    let other_users = users.filter(|user| user.id != instance.id);
    let display_name = |user: &Instance| {
        if user.project == instance.project {
            user.name.to_string()
        } else {
            "an instance of another project".to_owned()
        }
    };
    let names: BTreeSet<String> = other_users.map(display_name).collect();
    let remainder_text =
        (names.len() > MAX_NAMED_INSTANCES).then(|| format!("{} more", names.len() - MAX_NAMED_INSTANCES));
    let names: Vec<String> = names.into_iter().take(MAX_NAMED_INSTANCES).chain(remainder_text).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
