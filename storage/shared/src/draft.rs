//! A draft is the content of a volume in a shared pool while that content is under construction.
//!
//! In this file, an image is an RBD image or a file in the shared storage, not an instance image. Each volume has a
//! register, a key-value store in the shared storage. The register holds the volume's manifest, which lists its images
//! and snapshots, and archives with the small files that accompany a disk, such as its firmware state. A `State` is the
//! content of a volume at one point: an image, its size, and such an archive.
//!
//! No manifest lists the image of a draft until the draft is committed, so no other member knows the image. Changes to
//! it therefore need not be crash-safe. The storage client that opens it also need not be recorded, as other clients
//! are so that another member can cut them off when it takes over the volume.

use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use basalt_model::{Epoch, SnapshotId};
use basalt_runtime::{ignore_missing, spawn_blocking};
use basalt_storage::{Attached, Content, Error, ErrorKind, StateGuid, copy, disk, filesystem, make_directory};

use crate::backend::Backend;
use crate::export::{Export, Source};
use crate::manifest::{ArchiveName, Snapshot, State, image_name, snapshot_name};
use crate::register::Register;
use crate::scratch::Scratch;
use crate::{SharedPool, files};

/// The size of the smallest ext4 file system that has a journal.
const MIN_FILE_SYSTEM_BYTES: u64 = 8 << 20;
/// How error messages refer to the source from which a volume is being created.
pub(crate) const ORIGIN_IN_ERRORS: &str = "the volume's origin";

#[derive(Debug)]
pub(crate) struct Draft {
    /// The temporary directory and images, which are removed unless the draft is committed.
    pub(crate) scratch: Scratch,
    /// The name of the volume's register and the epoch, from which the names of the draft's images and archives are
    /// derived.
    register_name: String,
    epoch: Epoch,
    pub(crate) content: Content,
    /// `None` until the draft has an image.
    state: Option<State>,
    /// Archives that are not in the register yet.
    archives: Vec<(ArchiveName, Vec<u8>)>,
    /// Whether the small files of a disk are unpacked, and may have changed.
    has_unpacked_files: bool,
}

impl Draft {
    pub(crate) fn new(pool: &SharedPool, register_name: String, epoch: Epoch, content: Content) -> Self {
        let scratch = Scratch::new(pool);
        Draft { scratch, register_name, epoch, content, state: None, archives: Vec::new(), has_unpacked_files: false }
    }

    fn backend(&self) -> &dyn Backend {
        &*self.scratch.pool.backend
    }

    /// Returns the export of the draft's image, which makes it available on this host as a device or a mounted file
    /// system.
    pub(crate) fn export(&self) -> Export<'_> {
        self.scratch.export()
    }

    pub(crate) fn size(&self) -> Option<u64> {
        self.state.as_ref().map(|state| state.size)
    }

    fn state(&self) -> Result<State, Error> {
        self.state.clone().ok_or_else(|| Error::not_found("the state of the new volume"))
    }

    /// Discards the current state.
    pub(crate) async fn reset(&mut self) -> Result<(), Error> {
        self.export().close().await?;
        self.export().remove().await?;
        self.state = None;
        self.has_unpacked_files = false;
        Ok(())
    }

    async fn new_image(&mut self) -> Result<String, Error> {
        self.scratch.pool.check_space().await?;
        let image = image_name(&self.register_name, self.epoch);
        self.scratch.add_image(&image);
        Ok(image)
    }

    /// Makes an empty disk or an empty file system the current state. A disk keeps its directory of small files.
    pub(crate) async fn create(&mut self, size: u64) -> Result<(), Error> {
        let size = disk::aligned_size(size);
        if self.content != Content::Block && size < MIN_FILE_SYSTEM_BYTES {
            return Err(Error::invalid("size", "a file system on shared storage needs at least 8MiB"));
        }
        let image = self.new_image().await?;
        self.backend().create_image(&image, size).await?;
        self.state = Some(State { image, ancestor_count: 0, size, small_files_archive: None });
        if self.content == Content::Block {
            self.has_unpacked_files = true;
            let directory = self.export().volume_directory;
            return self.backend().run_blocking("make directory", move || make_directory(&directory, 0o700)).await;
        }
        self.start_export().await?;
        self.export().format_ext4().await?;
        let writable = true;
        self.export().mount(writable).await?;
        let directory = self.export().volume_directory;
        let restrict_mode = move || std::fs::set_permissions(directory, PermissionsExt::from_mode(0o700));
        self.backend().run_blocking("create file system", restrict_mode).await
    }

    /// Makes a clone of a snapshot of `source_state` the current state. The archive of `source_state` is read from
    /// `register`.
    pub(crate) async fn clone_snapshot(
        &mut self,
        register: &Register<'_>,
        source_state: &State,
        snapshot: &str,
    ) -> Result<(), Error> {
        self.reset().await?;
        let image = self.new_image().await?;
        let ancestor_count = self.backend().clone_image(source_state, snapshot, &image).await?;
        let mut state = State { image, ancestor_count, size: source_state.size, small_files_archive: None };
        if let Some(archive) = &source_state.small_files_archive {
            state.small_files_archive = Some(self.add_archive(register.get(&archive.key()).await?));
        }
        self.state = Some(state);
        Ok(())
    }

    fn add_archive(&mut self, bytes: Vec<u8>) -> ArchiveName {
        let archive = ArchiveName::new(self.epoch);
        self.archives.push((archive.clone(), bytes));
        archive
    }

    async fn start_export(&self) -> Result<(), Error> {
        let export = self.export();
        if export.is_up() {
            return Ok(());
        }
        export.start(Source::Writable(&self.state()?.image)).await?;
        // Creates the link to the device, which marks the export as ready for use.
        export.mark_ready()
    }

    /// Makes the draft usable on this host: mounts a file system, or provides a disk's device and unpacks its small
    /// files.
    pub(crate) async fn attach(&mut self) -> Result<Attached, Error> {
        self.start_export().await?;
        if self.content != Content::Block {
            if !self.export().is_mounted() {
                let writable = true;
                self.export().mount(writable).await?;
            }
            return self.export().attached_files().await;
        }
        let state = self.state()?;
        let packed_archive =
            self.archives.iter().find(|(archive, _)| Some(archive) == state.small_files_archive.as_ref());
        if let Some((_, bytes)) = packed_archive
            && !self.has_unpacked_files
        {
            let bytes = bytes.clone();
            let directory = self.export().volume_directory;
            self.backend().run_blocking("unpack files of disk", move || files::unpack(&bytes, &directory)).await?;
        }
        self.has_unpacked_files = true;
        self.export().attached_disk(self.export().device(), state.size)
    }

    /// Copies the disk file in the draft's directory into a new image, which becomes the current state.
    pub(crate) async fn upload_disk_file(&mut self) -> Result<(), Error> {
        let directory = self.export().volume_directory;
        let size = disk::check_directory(&directory, Content::Block, ORIGIN_IN_ERRORS)?;
        self.export().close().await?;
        self.create(size).await?;
        self.start_export().await?;
        let file = directory.join(disk::DISK_FILE);
        let device = self.export().device();
        let write_disk = move || {
            disk::copy_data(&File::open(&file)?, &File::options().write(true).open(device)?, size)?;
            std::fs::remove_file(file)
        };
        self.backend().run_blocking("write disk", write_disk).await
    }

    /// Makes a new file system of this size the current state, and copies a directory into it.
    pub(crate) async fn copy_directory(&mut self, from: PathBuf, size: u64) -> Result<(), Error> {
        self.create(size).await?;
        let to = self.export().volume_directory;
        // The last two arguments of `copy_volume` are the entries to exclude and a progress callback.
        let copy_files = move || copy::copy_volume(&from, &to, &[], &mut |_| {}).and_then(|()| filesystem::sync(&to));
        self.backend().run_blocking("copy files", copy_files).await.map_err(|error| match error.kind() {
            ErrorKind::NoSpace => Error::invalid("size", format!("the files do not fit into {} MiB", size >> 20)),
            ErrorKind::NotFound | ErrorKind::Invalid | ErrorKind::Unsupported | ErrorKind::Busy | ErrorKind::Host => {
                error
            }
        })
    }

    /// Changes the size of the image. Shrinking discards the data beyond the new size.
    pub(crate) async fn set_size(&mut self, size: u64) -> Result<(), Error> {
        let state = self.state()?;
        let size = disk::aligned_size(size);
        if size != state.size {
            self.flush_and_close().await?;
            self.backend().set_image_size(&state.image, size).await?;
            self.state = Some(State { size, ..state });
        }
        Ok(())
    }

    /// Resizes the image together with the partition table or file system in it.
    pub(crate) async fn resize_with_content(&mut self, size: u64) -> Result<(), Error> {
        let current_size = self.state()?.size;
        let size = disk::aligned_size(size);
        if size < current_size {
            return self.shrink(size).await;
        }
        if size == current_size {
            return Ok(());
        }
        self.set_size(size).await?;
        self.start_export().await?;
        match self.content {
            Content::Block => self.export().extend_partition_table(size).await,
            Content::Files | Content::Iso => self.export().grow_file_system().await,
        }
    }

    /// Shrinks a file system by copying its files to a new, smaller one. `resize2fs` is not used, because it cannot
    /// shrink the journal and the inode tables.
    async fn shrink(&mut self, size: u64) -> Result<(), Error> {
        self.attach().await?;
        let mut smaller_draft = Draft::new(&self.scratch.pool, self.register_name.clone(), self.epoch, self.content);
        smaller_draft.copy_directory(self.export().volume_directory, size).await?;
        smaller_draft.flush_and_close().await?;
        self.reset().await?;
        self.scratch.adopt_images(&mut smaller_draft.scratch);
        self.state = smaller_draft.state;
        Ok(())
    }

    /// Flushes before closing, because closing alone would not report a failed write.
    async fn flush_and_close(&self) -> Result<(), Error> {
        let export = self.export();
        if export.is_up() {
            export.sync().await?;
        }
        export.close().await
    }

    /// Closes the image, packs the small files of a disk into an archive, and returns the resulting state.
    pub(crate) async fn seal(&mut self) -> Result<State, Error> {
        self.flush_and_close().await?;
        if std::mem::take(&mut self.has_unpacked_files) {
            let directory = self.export().volume_directory;
            let bytes = self.backend().run_blocking("pack files of disk", move || files::pack(&directory)).await?;
            let files = Some(self.add_archive(bytes));
            self.state = Some(State { small_files_archive: files, ..self.state()? });
        }
        self.state()
    }

    pub(crate) async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<Snapshot, Error> {
        let state = self.seal().await?;
        let name = snapshot_name(id, self.epoch);
        self.backend().take_snapshot(&state.image, &name).await?;
        Ok(Snapshot { id, name, guid, started_at: filesystem::unix_time(), state })
    }

    /// Prepares for the commit of a manifest with `states`: stores the archives that they refer to in the register, and
    /// exempts the draft's images from being removed with the draft.
    pub(crate) async fn prepare_commit(&mut self, register: &Register<'_>, states: Vec<&State>) -> Result<(), Error> {
        for (archive, bytes) in &self.archives {
            if states.iter().any(|state| state.small_files_archive.as_ref() == Some(archive)) {
                register.put(&archive.key(), bytes).await?;
            }
        }
        self.scratch.disown_images();
        Ok(())
    }
}

impl Export<'_> {
    /// Moves the backup partition table to the new end of a grown disk, unless a guest is using the disk.
    pub(crate) async fn extend_partition_table(&self, size: u64) -> Result<(), Error> {
        let device = self.device();
        let extend_table =
            move || disk::extend_partition_table(&File::options().read(true).write(true).open(device)?, size);
        self.backend.run_blocking("grow disk", extend_table).await
    }
}

/// Makes an empty local directory.
pub(crate) async fn make_empty_directory(backend: &dyn Backend, directory: &Path) -> Result<(), Error> {
    let directory = directory.to_owned();
    let recreate_directory = move || -> io::Result<()> {
        ignore_missing(std::fs::remove_dir_all(&directory))?;
        make_directory(&directory, 0o700)
    };
    spawn_blocking("make directory", recreate_directory)
        .await?
        .map_err(|error| backend.io_error("make directory", error))
}
