//! Creates, finds, resizes, measures and destroys the volumes of a ZFS pool.
//!
//! In this file, a view is a temporary dataset, such as a clone through which a snapshot is read. It is "released" when
//! its user has finished, and destroyed later. A base is the snapshot of a disk from its last backup, which is kept for
//! the next incremental backup. `Flavour` says whether ZFS is the kernel module or zfs-fuse. To attach a volume is to
//! mount it and return its directory or block device.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::{Epoch, InstanceId, VolumeId};
use basalt_runtime::spawn_blocking;

use super::names::{self, CUSTOM, Dataset, EPOCH, READY, VOLUME_ID, VOLUME_KIND};
use super::parse::{self, Properties};
use super::place::Destination;
use super::quotas::{LIMIT_PROPERTIES, Quotas, RESERVATION_PROPERTIES, UNWRITTEN_PROPERTY};
use super::run::Zfs;
use super::{Flavour, ZfsStore, argv};
use crate::dir::make_empty;
use crate::{
    Accounting, Attached, Content, Error, FoundVolume, NewVolume, Origin, Space, VolumePurpose, Volumes, disk,
    filesystem,
};

/// The ZFS properties from which a [`Stamp`] is read. The first four are user properties of Basalt: the volume's id,
/// its epoch, the mark that it is complete, and whether it is a storage volume.
const STAMP_PROPERTIES: [&str; 10] = [
    VOLUME_ID,
    EPOCH,
    READY,
    VOLUME_KIND,
    "used",
    UNWRITTEN_PROPERTY,
    LIMIT_PROPERTIES[0],
    LIMIT_PROPERTIES[1],
    RESERVATION_PROPERTIES[0],
    RESERVATION_PROPERTIES[1],
];

/// What a volume's ZFS properties say about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) epoch: Epoch,
    pub(super) is_complete: bool,
    /// Whether this is a storage volume, as opposed to the root volume of an instance.
    is_custom_volume: bool,
    /// Bytes in use, excluding space that is only reserved.
    used_bytes: Option<u64>,
    quotas: Quotas,
}

impl ZfsStore {
    pub(super) fn new(zfs: Zfs, block_size: Option<u64>) -> Self {
        let dataset_names = zfs.dataset_names.clone();
        ZfsStore {
            zfs,
            dataset_names,
            origins_lock: Default::default(),
            unfinished_volumes: Default::default(),
            exchange_lock: Default::default(),
            released_datasets: Default::default(),
            unpack_lock: Default::default(),
            has_no_backup_bases: Default::default(),
            block_size,
        }
    }

    fn parse_stamp(id: VolumeId, properties: &Properties) -> Stamp {
        let has_matching_id = properties.local_value(VOLUME_ID) == Some(id.to_string().as_str());
        let epoch = if has_matching_id {
            properties.local_value(EPOCH).and_then(|text| text.parse().ok()).map(Epoch)
        } else {
            None
        };
        Stamp {
            epoch: epoch.unwrap_or_default(),
            is_complete: epoch.is_some() && properties.local_value(READY).is_some(),
            is_custom_volume: properties.local_value(VOLUME_KIND) == Some(CUSTOM),
            used_bytes: properties
                .number("used")
                .map(|used| used.saturating_sub(properties.number(UNWRITTEN_PROPERTY).unwrap_or(0))),
            quotas: Quotas::read(properties),
        }
    }

    pub(super) async fn read_stamp(&self, id: VolumeId) -> Result<Option<Stamp>, Error> {
        self.recover_unfinished_change(id).await?;
        let properties = self.zfs.get(&self.dataset_names.volume(id).name, &STAMP_PROPERTIES).await?;
        if properties.is_none() {
            // Do not report the volume as missing if the whole zpool is unavailable.
            self.zfs.check_pool().await?;
        }
        Ok(properties.map(|properties| Self::parse_stamp(id, &properties)))
    }

    pub(super) async fn require_volume(&self, id: VolumeId) -> Result<Stamp, Error> {
        let stamp = self.read_stamp(id).await?.filter(|stamp| stamp.is_complete);
        stamp.ok_or_else(|| Error::not_found(format!("volume {id} in {}", self.zfs.error_context)))
    }

    pub(super) async fn attach(&self, dataset: &Dataset) -> Result<Attached, Error> {
        self.zfs.mount(dataset).await?;
        if self.has_zvol(dataset).await? {
            return self.attach_zvol(dataset).await;
        }
        let flavour = self.zfs.flavour;
        let directory = dataset.mount_point.clone();
        let attach = move || {
            let idmap_mounts = match flavour {
                Flavour::Fuse => false,
                Flavour::Kernel => filesystem::supports_idmap_mounts(&directory)?,
            };
            disk::describe_attached(&directory, idmap_mounts)
        };
        spawn_blocking("attach volume", attach).await?.map_err(|error| self.io_error("attach volume", error))
    }

    /// Checks that a mounted new volume has the requested content type, and grows its disk to the requested size.
    /// `origin` describes the source of the content in errors.
    pub(super) async fn check_and_resize(
        &self,
        dataset: &Dataset,
        volume: &NewVolume,
        min_bytes: u64,
        origin: &str,
    ) -> Result<(), Error> {
        if self.has_zvol(dataset).await? {
            disk::check_content(Content::Block, volume.content, origin)?;
            let device = self.wait_for_device(dataset).await?;
            let size_result = spawn_blocking("measure disk", move || disk::length(&device)).await?;
            let current_size = size_result.map_err(|error| self.io_error("measure disk", error))?;
            return self
                .grow_zvol(dataset, current_size, disk::new_size(current_size, volume.size, min_bytes, origin)?)
                .await;
        }
        let volume = *volume;
        let directory = dataset.mount_point.clone();
        let origin = origin.to_owned();
        spawn_blocking("fit disk", move || {
            disk::check_and_resize(&directory, volume.content, volume.size, min_bytes, &origin)
        })
        .await?
    }

    /// Grows the disk of a mounted volume.
    pub(super) async fn grow(&self, id: VolumeId, size: u64) -> Result<(), Error> {
        let directory = self.dataset_names.volume(id).mount_point;
        spawn_blocking("grow disk", move || disk::grow(&directory, size)).await?
    }

    pub(super) fn io_error(&self, step: &str, error: std::io::Error) -> Error {
        Error::io(&self.zfs.error_context, step, error)
    }

    /// Creates the dataset of a volume that begins empty, and mounts it.
    pub(super) async fn create_empty(&self, volume: &NewVolume, dataset: &Dataset) -> Result<(), Error> {
        let stamps = self.new_volume_properties(volume);
        self.zfs.run("create volume", argv::create(dataset, &stamps.properties())).await?;
        self.zfs.mount(dataset).await?;
        let directory = dataset.mount_point.clone();
        let volume = *volume;
        let fill = move || make_private(&directory).and_then(|()| make_empty(&directory, &volume));
        spawn_blocking("fill volume", fill).await?.map_err(|error| self.io_error("fill volume", error))
    }

    async fn create_from_origin(&self, volume: &NewVolume, dataset: &Dataset, origin: Origin<'_>) -> Result<(), Error> {
        let stamps = self.new_volume_properties(volume);
        let fingerprint = match origin {
            Origin::Empty => {
                self.create_empty(volume, dataset).await?;
                if self.makes_zvol(volume.content) {
                    let size = volume.size.unwrap_or(disk::DEFAULT_SIZE);
                    self.move_to_zvol(dataset, Some(size), volume.block_size).await?;
                }
                self.check_and_resize(dataset, volume, disk::DEFAULT_SIZE, &self.zfs.error_context).await?;
                return self.mark_complete(volume, dataset).await;
            }
            Origin::Image(fingerprint) => fingerprint,
        };
        // ZFS creates a clone and its properties atomically. So the clone can be marked as complete from the start,
        // unless its disk must be resized or its space reserved first.
        let is_ready_at_once = volume.content == Content::Files && !volume.size_accounting.reserves_space;
        let mut properties = stamps.properties();
        properties.extend(is_ready_at_once.then_some((READY, "yes")));
        self.clone_image(fingerprint, dataset, &properties, volume.content).await?;
        self.zfs.mount(dataset).await?;
        self.check_and_resize(dataset, volume, disk::DEFAULT_SIZE, &format!("image {fingerprint}")).await?;
        if is_ready_at_once { Ok(()) } else { self.mark_complete(volume, dataset).await }
    }

    /// Moves the mount points of volumes to the current path of the state directory, because each dataset keeps the
    /// path with which it was created. Must not run concurrently with calls that open a volume.
    pub(super) async fn update_mount_points(&self) -> Result<(), Error> {
        let directory = self.dataset_names.directory("instances");
        let datasets = self.zfs.get_children(&directory, &["mountpoint"]).await?;
        for (name, properties) in parse::children(&datasets, &directory) {
            let dataset = self.dataset_names.child("instances", name);
            let current_mount = properties.local_value("mountpoint");
            let mount = names::path_text(&dataset.mount_point);
            if current_mount.is_none_or(|current_mount| current_mount == mount) {
                continue;
            }
            // This fails while the volume's guest runs, and is retried when the pool is opened next.
            let result = self.zfs.run("move mount point", argv::set(&dataset.name, ("mountpoint", &mount))).await;
            if let Err(error) = result {
                tracing::warn!(dataset = dataset.name, %error, "volume is still mounted at its previous path");
            }
        }
        Ok(())
    }

    pub(super) async fn remove(&self, dataset: &Dataset) -> Result<(), Error> {
        self.zfs.unmount(dataset).await?;
        self.zfs.destroy("destroy", &dataset.name).await
    }
}

/// Makes the volume's own directory accessible only to the agent (mode 0700).
pub(super) fn make_private(directory: &Path) -> std::io::Result<()> {
    std::fs::set_permissions(directory, std::os::unix::fs::PermissionsExt::from_mode(0o700))
}

fn found_volume(id: VolumeId, stamp: Stamp) -> FoundVolume {
    let Stamp { epoch, is_complete, is_custom_volume, used_bytes, quotas: _ } = stamp;
    let belongs_to = if is_custom_volume { VolumePurpose::Custom } else { VolumePurpose::Instance(InstanceId(id.0)) };
    FoundVolume { id, belongs_to, epoch, bytes_used: used_bytes, is_complete }
}

#[async_trait]
impl Volumes for ZfsStore {
    async fn list(&self) -> Result<Vec<FoundVolume>, Error> {
        let directory = self.dataset_names.directory("instances");
        let datasets = self.zfs.get_children(&directory, &STAMP_PROPERTIES).await?;
        let volumes = parse::children(&datasets, &directory).filter_map(|(name, properties)| {
            let id = name.parse().ok()?;
            Some(found_volume(id, Self::parse_stamp(id, properties)))
        });
        Ok(volumes.collect())
    }

    async fn find(&self, id: VolumeId) -> Result<Option<FoundVolume>, Error> {
        Ok(self.read_stamp(id).await?.map(|stamp| found_volume(id, stamp)))
    }

    async fn ensure(&self, volume: &NewVolume, origin: Origin<'_>) -> Result<Attached, Error> {
        let dataset = match self.prepare_destination(volume).await? {
            Destination::AlreadyComplete(attached) => return Ok(attached),
            Destination::Free(dataset) => dataset,
        };
        if let Err(error) = self.create_from_origin(volume, &dataset, origin).await {
            self.remove_incomplete(volume.id, &dataset).await;
            return Err(error);
        }
        // Replaces the previous volume with this id, if there is one, and attaches the new volume.
        self.activate(volume, &dataset).await
    }

    async fn open(&self, id: VolumeId) -> Result<Option<Attached>, Error> {
        match self.read_stamp(id).await? {
            Some(stamp) if stamp.is_complete => self.attach(&self.dataset_names.volume(id)).await.map(Some),
            Some(_) | None => Ok(None),
        }
    }

    fn can_limit_files(&self) -> bool {
        true
    }

    async fn resize(&self, id: VolumeId, size: Option<u64>, accounting: Accounting) -> Result<(), Error> {
        let Stamp { quotas: current_quotas, is_custom_volume: is_custom, .. } = self.require_volume(id).await?;
        // Skip unchanged quotas: setting a property is slow, even to its current value. The dataset of a disk has no
        // quota, so a request to give a disk a size never returns here.
        if current_quotas == Quotas::of_files(size, accounting) {
            return Ok(());
        }
        let dataset = self.dataset_names.volume(id);
        let is_size_unchanged = match (self.attach(&dataset).await?, size) {
            // The disk is a file in the dataset here, and a zvol in the next arm.
            (Attached::Device { disk, size: length, .. }, Some(size)) if disk.starts_with(&dataset.mount_point) => {
                self.grow(id, size).await?;
                disk::aligned_size(size) == length
            }
            (Attached::Device { size: length, .. }, Some(size)) => match disk::aligned_size(size) {
                size if size < length => return Err(disk::cannot_shrink_error(length, size)),
                size => {
                    self.grow_zvol(&dataset, length, size).await?;
                    size == length
                }
            },
            (Attached::Device { .. }, None) => true,
            (Attached::Directory(_), _) => current_quotas.size() == size,
        };
        match self.apply_quotas(&dataset, current_quotas, size, accounting).await {
            // The accounting of a root volume follows the defaults of its pool. If these defaults have changed and
            // cannot be applied to the volume, its instance must still start.
            Err(error) if is_size_unchanged && !is_custom => {
                tracing::warn!(volume = %id, %error, "the pool's new defaults were not applied to the volume");
                Ok(())
            }
            result => result,
        }
    }

    async fn destroy(&self, id: VolumeId) -> Result<(), Error> {
        self.destroy_released_datasets().await;
        let dataset = self.dataset_names.volume(id);
        let properties = self.zfs.get(&dataset.name, &["origin"]).await?;
        // A dataset that still has clones cannot be destroyed. It is moved below the dataset `deleted`, where
        // `collect_garbage` destroys it once the clones are gone.
        let has_deferred_removals = self.remove_datasets(id).await?;
        self.unfinished_volumes.lock().remove(&id);
        let images_prefix = format!("{}/", self.dataset_names.directory("images"));
        let origin = properties.as_ref().and_then(|properties| properties.get("origin"));
        // An image is removed only on request. Any other origin snapshot may have been kept only for this clone.
        if has_deferred_removals || origin.is_some_and(|origin| !origin.starts_with(&images_prefix)) {
            self.collect_garbage().await?;
        }
        Ok(())
    }

    async fn usage(&self, id: VolumeId) -> Result<u64, Error> {
        let used_bytes = self.require_volume(id).await?.used_bytes.unwrap_or(0);
        let unwritten_bytes = self.unwritten_zvol_bytes(&self.dataset_names.volume(id)).await?;
        Ok(used_bytes.saturating_sub(unwritten_bytes).saturating_sub(self.backup_base_bytes(id).await?))
    }

    /// Returns the bytes that count towards the volume's size limit.
    async fn limited_bytes(&self, id: VolumeId, accounting: Accounting) -> Result<u64, Error> {
        let dataset = self.dataset_names.volume(id);
        self.sync(&dataset).await?;
        if accounting.counts_snapshots {
            return self.usage(id).await;
        }
        let properties = self.zfs.get(&dataset.name, &["referenced"]).await?;
        Ok(properties.and_then(|properties| properties.number("referenced")).unwrap_or(0))
    }

    async fn space(&self) -> Result<Space, Error> {
        self.destroy_released_datasets().await;
        let properties = self.zfs.get(&self.dataset_names.root_dataset, &["used", "available"]).await?;
        let properties = properties.ok_or_else(|| self.zfs.pool_gone_error())?;
        let used = properties.number("used").unwrap_or(0);
        let space = Space { total: used.saturating_add(properties.number("available").unwrap_or(0)), used };
        self.release_bases_if_full(space).await;
        Ok(space)
    }

    /// Returns a description of the problem if the zpool is not healthy.
    async fn fault(&self) -> Result<Option<String>, Error> {
        let root = &self.dataset_names.root_dataset;
        let zpool = root.split_once('/').map_or(root.as_str(), |(zpool, _)| zpool);
        let result = self.zfs.runner.run(argv::health(zpool)).await;
        let output = result.map_err(|error| self.zfs.command_error("look at health", error))?.stdout_text();
        let health = output.trim();
        Ok((health != "ONLINE").then(|| format!("zpool {zpool} is {health}: see `zpool status {zpool}`")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_runtime::{Answer, ScriptedRunner};

    use super::super::names::Names;
    use super::*;

    #[tokio::test]
    async fn a_size_that_is_applied_is_not_set_again() {
        let text = "11111111-1111-4111-8111-111111111111";
        let id: VolumeId = text.parse().unwrap();
        for (limit, size) in [("1024", Some(1024)), ("0", None)] {
            let properties = [(VOLUME_ID, text), (EPOCH, "1"), (READY, "yes"), ("refquota", limit)];
            let lines = properties.map(|(name, value)| format!("p/instances/{text}\t{name}\t{value}\tlocal\n"));
            let runner = Arc::new(ScriptedRunner::new());
            runner.on_prefix(&["zfs", "get"], Answer::ok(lines.concat()));
            let names = Names { root_dataset: "p".into(), mount_directory: "/nonexistent".into() };
            let zfs = Zfs {
                flavour: Flavour::Kernel,
                runner: runner.clone(),
                dataset_names: names,
                error_context: "pool p".into(),
            };
            let store = ZfsStore::new(zfs, None);
            store.resize(id, size, Accounting::default()).await.unwrap();
            assert_eq!(runner.argvs().len(), 1, "{:?}", runner.argvs());
            let resized = store.resize(id, Some(2048), Accounting::default()).await;
            assert!(resized.is_err(), "it is resized, which needs the volume");
        }
    }
}
