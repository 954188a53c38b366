//! Implements the trait `Volumes` for a shared pool, which is storage that all members can reach, such as Ceph.
//!
//! A volume's data is in disk images (RBD images or files). Its manifest, which is kept in the shared storage, lists
//! its images and snapshots, and its record is this member's local copy of the manifest. A member must claim a volume,
//! which makes it the only writer, before it may commit a new manifest. An export presents an image on this host, as a
//! file that `qemu-storage-daemon` serves or as a block device.

use async_trait::async_trait;
use basalt_model::VolumeId;
use basalt_model::volume::Custody;
use basalt_storage::{
    Accounting, Attached, Content, Error, FoundVolume, NewVolume, Origin, Point, Space, Volumes, disk, filesystem,
};

use crate::SharedPool;
use crate::claim::Access;
use crate::commit::LockedVolume;
use crate::draft::ORIGIN_IN_ERRORS;
use crate::manifest::{Manifest, State};
use crate::records::Record;

impl SharedPool {
    /// Returns the record of a volume. If this member owns the volume but has not claimed it yet, claims it first.
    /// Otherwise the call waits neither for the storage nor for the volume's lock.
    pub(crate) async fn current_record(&self, id: VolumeId) -> Result<Option<Record>, Error> {
        if self.required_claim(id, Access::Read).is_some() {
            self.lock_and_claim(id, Access::Read).await?;
        }
        Ok(self.records.get(id))
    }

    pub(crate) async fn current_manifest(&self, id: VolumeId) -> Result<Manifest, Error> {
        let manifest = self.current_record(id).await?.and_then(|record| record.manifest);
        manifest.ok_or_else(|| Error::not_found(format!("volume {id}")))
    }
}

impl LockedVolume<'_> {
    /// Grows a disk in place, even under a running guest.
    async fn grow_disk(&self, manifest: Manifest, size: u64) -> Result<(), Error> {
        let backend = &*self.pool.backend;
        let export = self.export();
        let image = &manifest.current_state.image;
        self.pool.check_space().await?;
        self.check_claim(self.local_record().epoch).await?;
        // `is_opened_by_qemu` means that QEMU opens the image with its own storage client. Otherwise QEMU opens the
        // export's file.
        if !manifest.is_opened_by_qemu {
            self.attach().await?;
            let device = export.device();
            // Grow the image through the export, which is the only way for the daemon to learn the new size.
            let grow_file = move || {
                let file = std::fs::File::options().write(true).open(device)?;
                if file.metadata()?.len() < size { file.set_len(size) } else { Ok(()) }
            };
            self.run_blocking("grow disk", grow_file).await?;
            export.extend_partition_table(size).await?;
        } else {
            // An interrupted call may have left an export.
            export.force_close().await?;
            let is_unused = !backend.has_writer(image).await?;
            backend.grow_image(image, size).await?;
            // Move the backup GPT to the new end of the disk, unless a guest is running: the guest moves it itself.
            if is_unused {
                let earlier_watchers: &[String] = &[];
                let extend_result = match self.export_and_record_client(image, earlier_watchers).await {
                    Ok(()) => export.extend_partition_table(size).await,
                    failure => failure,
                };
                export.force_close().await.and(extend_result)?;
            }
        }
        // Read the actual size: an interrupted call may have grown the image further.
        let size = backend.image_size(image).await?;
        self.commit(Manifest { current_state: State { size, ..manifest.current_state }, ..manifest }).await?;
        // Attaching again updates the local description of the disk, from which the instance driver reads the size.
        self.attach().await.map(drop)
    }

    /// Resizes a file system in a clone, which then replaces the current image.
    async fn resize_files(&self, manifest: Manifest, size: u64) -> Result<(), Error> {
        match self.detach().await {
            Err(Error::Busy { .. }) => {
                let reason =
                    "a file system on shared storage cannot be resized while it is in use: stop its instances first";
                return Err(Error::invalid("size", reason));
            }
            result => result?,
        }
        // A draft is a new image under construction. `seal` closes it and returns its state.
        let mut draft = self.new_draft(manifest.content);
        self.clone_into_draft(&mut draft, Point::Now).await?;
        draft.resize_with_content(size).await?;
        let current_state = draft.seal().await?;
        self.commit_draft(draft, Manifest { current_state, ..manifest }).await.map(drop)
    }
}

#[async_trait]
impl Volumes for SharedPool {
    async fn list(&self) -> Result<Vec<FoundVolume>, Error> {
        Ok(self
            .records
            .volume_ids()
            .into_iter()
            .filter_map(|id| Some(self.records.get(id)?.to_found_volume(id)))
            .collect())
    }

    async fn find(&self, id: VolumeId) -> Result<Option<FoundVolume>, Error> {
        let record = match self.current_record(id).await? {
            // A volume can be deleted before this member has ever used it, so check whether its register, the key-value
            // map with its claims and manifests in the shared storage, has any keys.
            // The custodian tells from the cluster's state what this member may do with a volume. `Custody::Delete`
            // means that the user is deleting the volume.
            None if self.member.custodian.custody(id) == Custody::Delete => {
                (!self.volume_register(id).list_keys().await?.is_empty()).then(Record::default)
            }
            record => record,
        };
        Ok(record.map(|record| record.to_found_volume(id)))
    }

    async fn ensure(&self, volume: &NewVolume, origin: Origin<'_>) -> Result<Attached, Error> {
        let mut build = match self.begin_build(volume).await? {
            Ok(build) => build,
            // Not a failure: the volume is already complete.
            Err(attached) => return Ok(attached),
        };
        match origin {
            Origin::Empty => {
                let default_size = (volume.content == Content::Block).then_some(disk::DEFAULT_SIZE);
                build.reset_to_empty(volume.size.or(default_size)).await?;
                // The minimum applies only if the volume has no configured size.
                let min_size = 0;
                build.fit_to_volume_size(min_size, ORIGIN_IN_ERRORS).await?;
            }
            Origin::Image(fingerprint) => {
                self.clone_image(fingerprint, &mut build.draft).await?;
                build.fit_to_volume_size(disk::DEFAULT_SIZE, &format!("image {fingerprint}")).await?;
            }
        }
        build.commit_as_content().await
    }

    async fn open(&self, id: VolumeId) -> Result<Option<Attached>, Error> {
        let volume = self.lock_and_claim(id, Access::Open).await?;
        if volume.local_record().manifest.is_none() { Ok(None) } else { volume.attach().await.map(Some) }
    }

    fn can_limit_files(&self) -> bool {
        true
    }

    fn has_file_system_per_volume(&self) -> bool {
        true
    }

    async fn resize(&self, id: VolumeId, size: Option<u64>, _: Accounting) -> Result<(), Error> {
        // If the size is unchanged, return without claiming the volume. Every start of a guest calls this function,
        // even on the target of a live migration, which must not claim the volume before the migration is committed.
        let current_manifest = self.current_manifest(id).await?;
        let is_change = |size: &u64| {
            current_manifest.content == Content::Iso || disk::aligned_size(*size) != current_manifest.current_state.size
        };
        let Some(size) = size.filter(is_change) else { return Ok(()) };
        let volume = self.lock_and_claim(id, Access::Change).await?;
        let manifest = volume.manifest()?;
        let aligned_size = disk::aligned_size(size);
        match manifest.content {
            Content::Iso => disk::grow(volume.attach().await?.volume_directory(), size),
            Content::Block if aligned_size < manifest.current_state.size => {
                Err(disk::cannot_shrink_error(manifest.current_state.size, size))
            }
            Content::Block => volume.grow_disk(manifest, aligned_size).await,
            Content::Files => volume.resize_files(manifest, aligned_size).await,
        }
    }

    async fn destroy(&self, id: VolumeId) -> Result<(), Error> {
        self.lock(id).await.destroy().await
    }

    async fn usage(&self, id: VolumeId) -> Result<u64, Error> {
        let State { image, size, .. } = self.current_manifest(id).await?.current_state;
        let export = self.export(id);
        if export.is_mounted() {
            let directory = export.volume_directory;
            return Ok(self.backend.run_blocking("measure volume", move || filesystem::space(&directory)).await?.used);
        }
        if let Some(bytes) = self.cached_usage(id, &image) {
            return Ok(bytes);
        }
        let bytes = self.backend.image_usage(&image).await?.min(size);
        self.cache_usage(id, image, bytes);
        Ok(bytes)
    }

    async fn space(&self) -> Result<Space, Error> {
        self.measure_space().await
    }

    /// Returns the pool's local directory, which is in the member's state directory. Instance images, and disks of
    /// unknown size, are written there before they are copied to the shared storage.
    fn directory_on_state_disk(&self) -> Option<&std::path::Path> {
        Some(&self.local_directory)
    }

    async fn fault(&self) -> Result<Option<String>, Error> {
        Ok(self.backend.link().fault().map(str::to_owned))
    }
}
