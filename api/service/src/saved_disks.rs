//! Which disks of an instance its backups and snapshots include.

use basalt_model::device::{self, Device};
use basalt_model::instance::Instance;
use basalt_model::keys::{Key, disk};
use basalt_model::{StateView, restriction};

use crate::error::Error;

/// Names each disk with data that a backup or snapshot omits, with the reason.
pub(crate) fn describe_omitted_disks(view: &StateView, instance: &Instance, with_volumes: bool) -> Vec<String> {
    let saved: Vec<String> = view.volumes_to_back_up(instance).into_iter().flat_map(|(_, devices)| devices).collect();
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    let omitted = devices.iter().filter(|(name, _)| !(with_volumes && saved.contains(name)));
    let described = omitted.filter_map(|(name, properties)| {
        let Device::Volume(found) = device::parse(properties).ok()? else {
            return host_path(properties).map(|path| format!("device {name}: host path {path}"));
        };
        let why = match disk::BACKUP.of(properties) {
            _ if saved.contains(name) => "--with-volumes includes it",
            Some(_) => "backup=false",
            None => "an ISO image; backup=true includes it",
        };
        Some(format!("device {name}: storage volume {}/{} ({why})", found.pool, found.volume))
    });
    described.collect()
}

/// Warns if saving an instance with its volumes pauses it for a long time.
pub(crate) fn long_pause_warning(view: &StateView, instance: &Instance) -> Option<String> {
    let saved = view.volumes_to_back_up(instance);
    if saved.is_empty() {
        return None;
    }
    let root = view.root_pool(&instance.project, &instance.spec)?;
    let mut pools = saved.iter().map(|(volume, _)| &volume.pool).chain([&root]).filter_map(|name| view.pools.get(name));
    let name = &instance.name;
    let pool = &pools.find(|pool| !pool.kind.has_instant_clones())?.name;
    Some(format!(
        "each backup pauses {name} until its disks in pool {pool} are copied: use ZFS or Btrfs, or exclude its volumes \
         with backup=false"
    ))
}

/// Returns the directory, file or block device of the member that a disk refers to.
pub(crate) fn host_path(properties: &basalt_types::Map) -> Option<&str> {
    disk::SOURCE.text(properties).filter(|source| source.starts_with('/') && disk::TYPE.of(properties).is_some())
}

/// Checks a restriction in the project of the instance's volumes, which may be another one than its own.
pub(crate) fn check_allowed(view: &StateView, instance: &Instance, key: &Key<&'static str>) -> Result<(), Error> {
    let project = view.volume_project(&instance.project);
    if view.projects.get(&project).is_some_and(|found| restriction::blocks(found, key)) {
        return Err(Error::restricted(
            key.name(),
            &format!("project {:?} blocks this for its volumes", project.as_str()),
        ));
    }
    Ok(())
}
