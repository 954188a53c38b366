//! Which disks of an instance its backups and snapshots include.

use basalt_model::device::{self, Device};
use basalt_model::instance::Instance;
use basalt_model::keys::{Key, disk};
use basalt_model::{StateView, restriction};

use crate::error::Error;

/// Names each disk with data that a backup or snapshot omits, with the reason. `with_volumes` says whether the backup
/// or snapshot includes the instance's storage volumes.
pub(crate) fn describe_omitted_disks(view: &StateView, instance: &Instance, with_volumes: bool) -> Vec<String> {
    let backed_up_devices: Vec<String> =
        view.volumes_to_back_up(instance).into_iter().flat_map(|(_, devices)| devices).collect();
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    let omitted_devices = devices.iter().filter(|(name, _)| !(with_volumes && backed_up_devices.contains(name)));
    let descriptions = omitted_devices.filter_map(|(name, properties)| {
        let Device::Volume(volume_disk) = device::parse(properties).ok()? else {
            return host_path(properties).map(|path| format!("device {name}: host path {path}"));
        };
        let why = match disk::BACKUP.of(properties) {
            _ if backed_up_devices.contains(name) => "--with-volumes includes it",
            Some(_) => "backup=false",
            None => "an ISO image; backup=true includes it",
        };
        Some(format!("device {name}: storage volume {}/{} ({why})", volume_disk.pool, volume_disk.volume))
    });
    descriptions.collect()
}

/// Warns if a backup of an instance with its volumes pauses the instance for a long time, which happens if one of the
/// pools has to copy the data instead of cloning it.
pub(crate) fn long_pause_warning(view: &StateView, instance: &Instance) -> Option<String> {
    let backed_up_volumes = view.volumes_to_back_up(instance);
    if backed_up_volumes.is_empty() {
        return None;
    }
    let root_pool = view.root_pool(&instance.project, &instance.spec)?;
    let mut pools = backed_up_volumes
        .iter()
        .map(|(volume, _)| &volume.pool)
        .chain([&root_pool])
        .filter_map(|name| view.pools.get(name));
    let name = &instance.name;
    let pool = &pools.find(|pool| !pool.kind.has_instant_clones())?.name;
    Some(format!(
        "each backup pauses {name} until its disks in pool {pool} are copied: use ZFS or Btrfs, or exclude its volumes \
         with backup=false"
    ))
}

/// Returns the directory, file or block device of the member that a disk refers to.
pub(crate) fn host_path(properties: &basalt_types::Map) -> Option<&str> {
    // `disk::TYPE` has a value only for a device of type `disk`.
    disk::SOURCE.text(properties).filter(|source| source.starts_with('/') && disk::TYPE.of(properties).is_some())
}

/// Checks that the project that holds the instance's volumes does not block the request with its `restricted.*` key
/// `key`. That project may differ from the instance's project.
pub(crate) fn check_volume_project_restriction(
    view: &StateView,
    instance: &Instance,
    key: &Key<&'static str>,
) -> Result<(), Error> {
    let project = view.volume_project(&instance.project);
    if view
        .projects
        .get(&project)
        .is_some_and(|volume_project| restriction::is_blocked_by_restriction(volume_project, key))
    {
        return Err(Error::restricted(
            key.name(),
            &format!("project {:?} blocks this for its volumes", project.as_str()),
        ));
    }
    Ok(())
}
