//! Prepares the disk devices of an instance whose source is a storage volume.
//!
//! On disk, files have the uids and gids that guests see, so that all containers and VMs see the same ones: each
//! container gets an id-mapped mount. If the file system does not support that, the ids are changed ("shifted") on disk
//! to the container's id map: see [`FilesystemVolume`].

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use basalt_driver::{Disk, Medium, MountOptions};
use basalt_model::device::VolumeDisk;
use basalt_model::instance::Instance;
use basalt_model::keys::volume::SECURITY_SHARED;
use basalt_model::mount::MountFlag;
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{InstanceId, StateView, VolumeId};
use basalt_pools::VolumeGuard;
use basalt_pools::layout::attached_volumes;
use basalt_runtime::spawn_blocking;
use basalt_step::StepError;
use basalt_storage::confined::{NodeKind, Tree};
use basalt_storage::{Attached, Root};

use crate::Context;

/// An attached file system volume. The uids and gids of its files may have to be shifted on disk for a guest.
#[derive(Debug)]
pub(crate) struct FilesystemVolume {
    pub(crate) device: String,
    pub(crate) volume: VolumeId,
    /// The volume's root directory on the host.
    pub(crate) root: Root,
}

/// Builds the disk for a volume, with its [`FilesystemVolume`] if it is a file system. `None` if it is missing and
/// optional.
pub(super) async fn build(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    device: &str,
    disk_config: &VolumeDisk,
    is_running: bool,
) -> Result<Option<(Disk, Option<FilesystemVolume>)>, StepError> {
    let error = match open_as_disk(ctx, view, instance, device, disk_config).await {
        Ok(volume_disk) => return Ok(Some(volume_disk)),
        Err(error) => error,
    };
    let is_optional = !disk_config.required && matches!(error, StepError::Host(_));
    // An optional volume that cannot be opened is left out. For a running guest that would detach the volume, which
    // must not happen only because the pool is unresponsive.
    if is_optional && (!is_running || pool_responds(ctx, view, instance, disk_config).await) {
        tracing::info!(device, why = %error, "skipping a storage volume that is not there");
        return Ok(None);
    }
    Err(error.with_device_name(device))
}

/// Whether the pool responds to a lookup of the volume.
async fn pool_responds(ctx: &Context, view: &StateView, instance: &Instance, disk_config: &VolumeDisk) -> bool {
    let Some(volume) = view.volume_on(ctx.local_member, &instance.project, disk_config) else { return true };
    match ctx.pools.get(&volume.pool) {
        Ok(store) => store.volumes.open(volume.id).await.is_ok(),
        Err(_) => false,
    }
}

async fn open_as_disk(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    device: &str,
    disk_config: &VolumeDisk,
) -> Result<(Disk, Option<FilesystemVolume>), StepError> {
    let name = &disk_config.volume;
    let local_volume =
        view.volume_on_or_arriving(ctx.local_member, &instance.project, disk_config).filter(|volume| volume.is_ready());
    let volume = local_volume.ok_or_else(|| format!("storage volume {name} is not on this member"))?;
    if let Some(reason) = view.volume_busy_reason(volume) {
        return Err(StepError::Busy(format!("storage volume {name} {reason}")));
    }
    let attachment = ctx.pools.get(&volume.pool)?.volumes.open(volume.id).await?;
    let missing_message = || format!("storage volume {name} is missing from storage pool {}", volume.pool);
    let disk = Disk { device: device.to_owned(), readonly: disk_config.readonly, ..Disk::default() };
    match attachment.ok_or_else(missing_message)? {
        Attached::Device { disk: source, .. } => {
            let medium = match volume.content {
                Content::Iso => Medium::Cd,
                Content::Block if SECURITY_SHARED.of(&volume.config) => Medium::SharedDisk,
                Content::Block | Content::Files => Medium::Disk,
            };
            Ok((Disk { source, medium, ..disk }, None))
        }
        Attached::Directory(root) => {
            let subpath = PathBuf::from(&disk_config.subpath);
            check_subpath(root.path.clone(), subpath.clone()).await?;
            // A container cannot reach the volume's directory itself, so the host bind-mounts it with these options.
            let mut options = MountOptions {
                is_id_mapped: root.supports_idmap_mounts,
                is_non_recursive: true,
                ..disk_config.options.clone()
            };
            // Without `nodev`, a privileged container could create a device file for another container to open.
            if !options.flags.contains(&MountFlag::NoDev) {
                options.flags.push(MountFlag::NoDev);
            }
            let disk = Disk { source: root.path.clone(), subpath, path: disk_config.path.clone(), options, ..disk };
            Ok((disk, Some(FilesystemVolume { device: device.to_owned(), volume: volume.id, root })))
        }
    }
}

/// Checks that a volume has the directory or file to expose to a guest. No path component may be a symbolic
/// link, because a guest could point the link elsewhere.
async fn check_subpath(root: PathBuf, subpath: PathBuf) -> Result<(), StepError> {
    if subpath.as_os_str().is_empty() {
        return Ok(());
    }
    let path = subpath.display().to_string();
    let stat_kind = move || -> io::Result<NodeKind> { Ok(Tree::open(&root)?.stat(&subpath)?.kind) };
    let stat_result = spawn_blocking("inspect a storage volume", stat_kind).await;
    match stat_result.map_err(|panic| panic.to_string())? {
        Ok(NodeKind::Symlink) => Err(StepError::Refused(format!("source: {path} in the storage volume is a link"))),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(StepError::Host(format!("source: the storage volume has no {path}")))
        }
        Err(error) => Err(StepError::Refused(format!("source: {path} in the storage volume: {error}"))),
    }
}

/// Takes a read lock on each attached volume, so that its content cannot be replaced until the guards are dropped.
/// Waits at most `lock_timeout` for each lock.
pub(crate) async fn lock_attached_volumes(
    ctx: &Context,
    id: InstanceId,
    lock_timeout: Duration,
) -> Result<Vec<VolumeGuard>, StepError> {
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return Ok(Vec::new()) };
    let volumes = attached_volumes(&view, ctx.local_member, instance).into_iter();
    let volumes: BTreeMap<VolumeId, &CustomVolume> = volumes.map(|(_, _, volume)| (volume.id, volume)).collect();
    let mut guards = Vec::new();
    for (id, volume) in volumes {
        let busy_error = |reason: &str| StepError::Busy(format!("storage volume {} {reason}", volume.name));
        let lock_result = tokio::time::timeout(lock_timeout, ctx.pools.volume_lock(id).read()).await;
        guards.push(lock_result.map_err(|_| busy_error("is being copied: start the instance afterwards"))?);
        // Check after locking: a job may have been requested during the wait.
        let current_view = ctx.cluster.view();
        if let Some(reason) = current_view.volumes.get(&id).and_then(|volume| current_view.volume_busy_reason(volume)) {
            return Err(busy_error(reason));
        }
    }
    Ok(guards)
}
