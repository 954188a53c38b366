//! Makes the volumes of a shared pool usable on the host of the member that holds them, that is, has claimed them.
//!
//! An export presents a volume's image on this host, as a block device or a file. A disk's small files, such as its
//! firmware state, are stored as an archive in the shared storage, and unpacked locally.
//!
//! Each volume has a register, a key-value map in the shared storage. It stores that archive, the manifest (the list of
//! the volume's images and snapshots), and the Ceph clients that may write to the volume, so that the next member to
//! claim the volume can fence them. To retire this host's clients is to remove them from the register after they have
//! exited. The local record is what this host has stored about the volume.

use std::path::PathBuf;

use basalt_driver::RemoteDisk;
use basalt_model::VolumeId;
use basalt_storage::confined::Tree;
use basalt_storage::{Attached, Error, disk, make_directory, supports_idmap_mounts};

use crate::claim::Access;
use crate::commit::LockedVolume;
use crate::export::{Export, Source};
use crate::manifest::{ArchiveName, Manifest, State};
use crate::records::Record;
use crate::{SharedPool, files};

impl SharedPool {
    pub(crate) fn export(&self, id: VolumeId) -> Export<'_> {
        let volume_path = |directory: &str| self.local_directory.join(directory).join(id.to_string());
        Export { backend: &*self.backend, directory: volume_path("devices"), volume_directory: volume_path("volumes") }
    }

    /// Flushes this host's cached changes of a held volume to the shared storage.
    pub async fn flush(&self, id: VolumeId) -> Result<(), Error> {
        self.lock(id).await.flush().await
    }

    /// Restarts the export of a volume if it has failed permanently. Called before a guest starts.
    pub async fn repair(&self, id: VolumeId) -> Result<(), Error> {
        let volume = self.lock(id).await;
        let export = volume.export();
        let is_writable = volume.manifest().is_ok_and(|manifest| manifest.is_writable());
        if !export.is_up() || !export.has_failed(is_writable).await {
            return Ok(());
        }
        tracing::warn!(volume = %id, "opening a volume again after I/O errors");
        drop(volume);
        let volume = self.lock_and_claim(id, Access::Open).await?;
        volume.detach().await?;
        volume.attach().await.map(drop)
    }
}

impl Export<'_> {
    /// Returns the `Attached` value for a volume whose file system is mounted.
    pub(crate) async fn attached_files(&self) -> Result<Attached, Error> {
        let directory = self.volume_directory.clone();
        self.backend
            .run_blocking("attach volume", move || {
                disk::describe_attached(&directory, supports_idmap_mounts(&directory)?)
            })
            .await
    }

    /// Returns the `Attached` value for a disk whose small files have been unpacked.
    pub(crate) fn attached_disk(&self, disk: PathBuf, size: u64) -> Result<Attached, Error> {
        let state_directory = disk::ensure_state_directory(&self.volume_directory)
            .map_err(|error| self.backend.io_error("attach volume", error))?;
        Ok(Attached::Device { disk, state_directory, size })
    }
}

impl LockedVolume<'_> {
    pub(crate) fn export(&self) -> Export<'_> {
        self.pool.export(self.id)
    }

    pub(crate) async fn attach(&self) -> Result<Attached, Error> {
        let manifest = self.manifest()?;
        let export = self.export();
        self.pool.record_use(self.id);
        if manifest.is_disk() {
            self.unpack_files(&manifest.current_state).await?;
        }
        // QEMU opens a remote image with its own client, so no export is needed.
        if manifest.is_opened_by_qemu {
            return export.attached_disk(
                self.write_remote_disk_file(&manifest.current_state).await?,
                manifest.current_state.size,
            );
        }
        if !export.is_up() {
            Box::pin(self.start_export(&manifest)).await?;
        }
        if manifest.is_disk() {
            return export.attached_disk(export.device(), manifest.current_state.size);
        }
        if !export.is_mounted() {
            export.mount(manifest.is_writable()).await?;
        }
        // A snapshot may have left the file system frozen.
        self.thaw().await;
        export.attached_files().await
    }

    async fn start_export(&self, manifest: &Manifest) -> Result<(), Error> {
        let export = self.export();
        let image = &manifest.current_state.image;
        // A crash may have left parts of an earlier export.
        export.force_close().await?;
        if manifest.is_writable() {
            let earlier_watchers = self.unregister_exited_clients().await?;
            return self.export_and_record_client(image, &earlier_watchers).await;
        }
        let snapshot = None;
        export.start(Source::ReadOnly(image, snapshot)).await?;
        export.mark_ready()
    }

    /// Exports an image for writing and records the new client. `earlier_watchers` lists the Ceph clients that had the
    /// image open before the export.
    pub(crate) async fn export_and_record_client(&self, image: &str, earlier_watchers: &[String]) -> Result<(), Error> {
        // A disk is always exported as a FUSE file, so that it can be grown by truncating the file. For a file system,
        // `try_map` first tries to map the image as a block device through the kernel's Ceph client.
        if self.manifest()?.is_disk() || !self.export().try_map(image).await? {
            self.export().start(Source::Writable(image)).await?;
        }
        self.record_clients(earlier_watchers).await?;
        self.export().mark_ready()
    }

    /// Closes a volume, unless it is in use. Use cannot be detected if QEMU opens the image directly.
    pub(crate) async fn detach(&self) -> Result<(), Error> {
        self.export().close().await?;
        self.unregister_exited_clients().await.map(drop)
    }

    /// Writes the file that tells QEMU how to open the image directly, and returns its path.
    async fn write_remote_disk_file(&self, state: &State) -> Result<PathBuf, Error> {
        let remote_disk =
            RemoteDisk { size: state.size, block_node_options: self.pool.backend.block_node(&state.image, None) };
        let directory = self.export().directory;
        let write_file = move || {
            let path = directory.join(RemoteDisk::FILE);
            if RemoteDisk::read(&path).ok().flatten().as_ref() != Some(&remote_disk) {
                make_directory(&directory, 0o700)?;
                Tree::open(&directory)?.replace(RemoteDisk::FILE, &serde_json::to_vec(&remote_disk)?, 0o600)?;
            }
            Ok(path)
        };
        self.run_blocking("describe disk", write_file).await
    }

    /// Unpacks the small files that belong to `state`, unless this archive has already been unpacked.
    async fn unpack_files(&self, state: &State) -> Result<(), Error> {
        let Some(archive) = &state.small_files_archive else { return Ok(()) };
        if self.local_record().unpacked_archive == state.small_files_archive {
            return Ok(());
        }
        let bytes = self.volume_register().get(&archive.key()).await?;
        let directory = self.export().volume_directory;
        let digest =
            self.run_blocking("unpack files of disk", move || files::unpack_durably(&bytes, &directory)).await?;
        self.set_record(Some(Record {
            unpacked_archive: state.small_files_archive.clone(),
            files_digest: digest,
            ..self.local_record()
        }))
        .await
    }

    /// Returns the digest of the small files if they have changed since they were saved.
    pub(crate) async fn unsaved_files_digest(&self) -> Result<Option<u64>, Error> {
        let record = self.local_record();
        let directory = self.export().volume_directory;
        let saved_archive = record.manifest.and_then(|manifest| manifest.current_state.small_files_archive);
        // `is_joined_for_migration`: this member has opened the volume for an incoming live migration, but has not
        // claimed it yet.
        if record.is_joined_for_migration || saved_archive.is_none() || saved_archive != record.unpacked_archive {
            return Ok(None);
        }
        let digest = self.run_blocking("inspect files of disk", move || files::digest(&directory)).await?;
        Ok(Some(digest).filter(|digest| *digest != record.files_digest))
    }

    pub(crate) async fn save_files(&self) -> Result<(), Error> {
        let Some(digest) = self.unsaved_files_digest().await? else { return Ok(()) };
        let directory = self.export().volume_directory;
        let archive = ArchiveName::new(self.local_record().epoch);
        let bytes = self.run_blocking("pack files of disk", move || files::pack(&directory)).await?;
        self.volume_register().put(&archive.key(), &bytes).await?;
        let manifest = self.manifest()?;
        let unpacked_archive = Some(archive);
        let manifest = Manifest {
            current_state: State { small_files_archive: unpacked_archive.clone(), ..manifest.current_state },
            ..manifest
        };
        self.commit_record(Record {
            manifest: Some(manifest),
            unpacked_archive,
            files_digest: digest,
            ..self.local_record()
        })
        .await
    }

    pub(crate) async fn flush(&self) -> Result<(), Error> {
        self.save_files().await?;
        let export = self.export();
        if export.is_up() { export.sync().await } else { Ok(()) }
    }
}
