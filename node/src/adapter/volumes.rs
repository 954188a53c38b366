//! Implements the `Volumes` port: the space that this member's storage volumes use, uploads that become volumes, and
//! changes to pools.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::volume::CustomVolume;
use basalt_model::{Cluster, Fingerprint, NodeId, PoolName, VolumeId};
use basalt_pools::Pools;
use basalt_pools::image_cache::ImageCache;
use basalt_port::PortError;
use basalt_port::volumes::{IncomingVolume, VolumeUpload, VolumeUsage, Volumes};
use basalt_step::StepError;
use basalt_step::port_error::{from_step_error, from_storage_error};
use basalt_storage::image::reserve::ReserveMeter;
use basalt_storage::{Attached, Build, BuildStart, NewVolume, Store};
use basalt_transfer::external::{ContentSource, IncomingVolumes};
use bytes::Bytes;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use crate::peer::estimates::Estimates;

/// Accesses volumes through the pools. New volumes are handed to the agent, which creates them.
#[derive(Debug)]
pub struct NodeVolumes {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    /// Estimates the sizes of volumes on any member.
    pub estimates: Estimates,
    pub image_cache: Arc<ImageCache>,
    pub incoming_volumes: Arc<IncomingVolumes>,
}

impl NodeVolumes {
    fn store(&self, pool: &PoolName) -> Result<Store, PortError> {
        self.pools.get(pool).map_err(PortError::Unavailable)
    }
}

#[async_trait]
impl Volumes for NodeVolumes {
    async fn usage(&self, id: VolumeId) -> Result<Option<VolumeUsage>, PortError> {
        let pool = self.cluster.view().pool_of(id).ok_or_else(|| PortError::NotFound("Storage volume".into()))?;
        let store = self.store(&pool)?;
        let size = match store.volumes.open(id).await.map_err(from_storage_error)? {
            None => return Ok(None),
            Some(Attached::Directory(_)) => None,
            Some(Attached::Device { size, .. }) => Some(size),
        };
        let used_bytes = store.volumes.usage(id).await.map_err(from_storage_error)?;
        Ok(Some(VolumeUsage { used_bytes, size }))
    }

    async fn bytes_to_move(&self, id: VolumeId, member: NodeId, pool: &PoolName) -> Option<u64> {
        self.estimates.bytes_to_move(id, member, pool).await
    }

    async fn minimum_size(&self, id: VolumeId) -> Option<u64> {
        self.estimates.minimum_size(id).await
    }

    /// Returns how many Btrfs subvolumes of a received volume had to be stored as plain directories.
    fn flattened_subvolumes(&self, id: VolumeId) -> u64 {
        self.pools.transfers.flattened_subvolumes(id)
    }

    async fn in_use_reason(&self, id: VolumeId) -> Option<String> {
        // An error counts as "not in use". A damaged volume, or one in a missing pool, cannot be opened, but it must
        // remain possible to delete it.
        self.estimates.sender.in_use_reason(id).await.ok().flatten()
    }

    fn can_limit_files(&self, pool: &PoolName) -> bool {
        // Whether the pool can enforce a size limit on a file system volume is unknown while the pool is not open.
        // Return true then, so that the user is not warned that the limit has no effect.
        self.store(pool).ok().is_none_or(|store| store.volumes.can_limit_files())
    }

    async fn receive(&self, volume: &CustomVolume) -> Result<Box<dyn VolumeUpload>, PortError> {
        let store = self.store(&volume.pool)?;
        // The size is not known yet: the disk grows as it is written.
        let size = None;
        let new_volume = NewVolume::custom(volume.id, volume.epoch, volume.content, size);
        // A `Build` is a volume under construction. It is filled one state at a time: each snapshot, and then the
        // current content. An upload has only the current content, which starts empty.
        let BuildStart::New(mut build) = store.streams.build(&new_volume, None).await.map_err(from_storage_error)?
        else {
            return Err(PortError::Conflict("the storage volume exists already".into()));
        };
        let keeps_content = false;
        let Attached::Device { disk, .. } = build.begin_state(keeps_content, size).await.map_err(from_storage_error)?
        else {
            return Err(PortError::Invalid("only disks can be uploaded raw".into()));
        };
        let pool = volume.pool.clone();
        let file = File::options().write(true).open(disk).await.map_err(|error| write_error(&pool, &error))?;
        let incoming_volume =
            UploadedVolume { id: volume.id, build, incoming_volumes: Arc::clone(&self.incoming_volumes) };
        let reserve_meter = store.volumes.directory_on_state_disk().map(ReserveMeter::new);
        Ok(Box::new(Upload { pool, file, reserve_meter, written_bytes: 0, incoming_volume }))
    }

    async fn unpacked_images(&self, pool: &PoolName) -> Vec<Fingerprint> {
        match self.store(pool) {
            Ok(store) => store.images.list().await.unwrap_or_default(),
            Err(_) => Vec::new(),
        }
    }

    async fn remove_image(&self, pool: &PoolName, fingerprint: &Fingerprint) -> Result<(), PortError> {
        let store = self.store(pool)?;
        self.image_cache.discard_unpacked(pool, &store, fingerprint).await.map_err(from_storage_error)
    }

    async fn grow_pool(&self, pool: &PoolName, size: u64) -> Result<(), PortError> {
        self.store(pool)?;
        self.pools.grow(self.cluster.raft_status().local_id, pool, size).await.map_err(from_storage_error)
    }

    async fn remount_pool(&self, pool: &PoolName, options: &str) -> Result<(), PortError> {
        self.pools.remount(self.cluster.raft_status().local_id, pool, options).await.map_err(from_storage_error)
    }
}

fn write_error(pool: &PoolName, error: &io::Error) -> PortError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            PortError::NoSpace(format!("storage pool {pool} is full"))
        }
        _ => PortError::Internal(format!("cannot write to storage pool {pool}: {error}")),
    }
}

/// A disk that is being received.
#[derive(Debug)]
struct Upload {
    pool: PoolName,
    file: File,
    /// Protects the reserve of the state directory's disk, if the pool is on that disk.
    reserve_meter: Option<ReserveMeter>,
    /// Bytes written so far.
    written_bytes: u64,
    incoming_volume: UploadedVolume,
}

#[async_trait]
impl VolumeUpload for Upload {
    async fn write(&mut self, bytes: Bytes) -> Result<(), PortError> {
        if let Some(meter) = &mut self.reserve_meter {
            meter.check_write(bytes.len() as u64).await.map_err(from_storage_error)?;
        }
        self.file.write_all(&bytes).await.map_err(|error| write_error(&self.pool, &error))?;
        self.written_bytes += bytes.len() as u64;
        Ok(())
    }

    async fn finish(mut self: Box<Self>) -> Result<(u64, Box<dyn IncomingVolume>), PortError> {
        // The last chunk may not have reached the disk yet.
        self.file.flush().await.map_err(|error| write_error(&self.pool, &error))?;
        self.file.sync_all().await.map_err(|error| write_error(&self.pool, &error))?;
        Ok((self.written_bytes, Box::new(self.incoming_volume)))
    }
}

/// A volume whose data is fully uploaded. The agent only has to finish its `Build`.
#[derive(Debug)]
struct UploadedVolume {
    id: VolumeId,
    build: Box<dyn Build>,
    incoming_volumes: Arc<IncomingVolumes>,
}

#[async_trait]
impl IncomingVolume for UploadedVolume {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let id = self.id;
        let incoming_volumes = Arc::clone(&self.incoming_volumes);
        // When the agent creates the volume, it takes this offer and calls `fill`.
        incoming_volumes.offer(id, self).await.map_err(from_step_error)
    }
}

#[async_trait]
impl ContentSource for UploadedVolume {
    async fn fill(self: Box<Self>, _: &Store, _: &NewVolume) -> Result<(), StepError> {
        self.build.finish().await?;
        Ok(())
    }
}
