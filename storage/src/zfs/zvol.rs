//! Disks that are ZFS block volumes (zvols). Only ZFS in the kernel supports them.
//!
//! ```text
//!   instances/<id>          the volume's dataset, with the VM's small state files
//!   instances/<id>/disk     the disk, as /dev/zvol/<root>/instances/<id>/disk
//! ```
//!
//! A zvol is a child of its volume's dataset, so it is renamed, destroyed and restored together with that dataset, and
//! one recursive snapshot covers both. ZFS cannot clone recursively, so the dataset and the zvol are cloned one after
//! the other. A cloned volume is therefore marked as complete, or replaces another volume, only once both clones exist.
//!
//! An existing disk is not converted: disks of earlier releases stay files, and so do all disks on zfs-fuse. A disk
//! that is received as a file, because its size is unknown, is moved to a zvol once it has been received completely.

mod device;

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basalt_runtime::{fs, spawn_blocking};

use super::names::{self, Dataset};
use super::{Flavour, ZfsStore, argv};
use crate::{Attached, Content, Error, TreeView, disk, filesystem};

/// How long udev may take to announce a device.
const UDEV_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, udev is asked to create the link again.
const UDEV_RETRIGGER_DELAY: Duration = Duration::from_secs(5);

impl ZfsStore {
    /// Whether a new volume with this content gets a zvol.
    pub(super) fn makes_zvol(&self, content: Content) -> bool {
        content == Content::Block && self.zfs.flavour == Flavour::Kernel
    }

    /// Whether a mounted volume has a zvol.
    pub(super) async fn has_zvol(&self, dataset: &Dataset) -> Result<bool, Error> {
        if self.zfs.flavour == Flavour::Fuse {
            return Ok(false);
        }
        let directory = dataset.mount_point.clone();
        let check = spawn_blocking("look for disk", move || disk::has_external_disk(&directory));
        check.await?.map_err(|error| self.io_error("look for disk", error))
    }

    /// The device of a volume's zvol, as soon as it can be used.
    pub(super) async fn wait_for_device(&self, dataset: &Dataset) -> Result<PathBuf, Error> {
        let name = names::zvol_of(&dataset.name);
        let started_at = Instant::now();
        let mut dataset_exists = false;
        let mut has_retriggered_udev = false;
        loop {
            let zvol_name = name.clone();
            let is_ready = spawn_blocking("look for device", move || device::is_ready(&zvol_name)).await?;
            if is_ready.map_err(|error| self.io_error("look for device", error))? {
                return Ok(device::link_path(&name));
            }
            if !dataset_exists && !self.zfs.exists(&name).await? {
                return Err(Error::not_found(format!("disk {name}, which another program may have destroyed,")));
            }
            dataset_exists = true;
            if !has_retriggered_udev && started_at.elapsed() > UDEV_RETRIGGER_DELAY {
                has_retriggered_udev = true;
                let zvol_name = name.clone();
                if let Err(error) =
                    spawn_blocking("announce device", move || device::retrigger_udev(&zvol_name)).await?
                {
                    tracing::warn!(disk = name, %error, "cannot ask udev for the link to a zvol");
                }
            }
            if started_at.elapsed() > UDEV_TIMEOUT {
                let reason = format!("{} did not appear: is udev running?", device::link_path(&name).display());
                return Err(self.io_error("look for device", io::Error::new(io::ErrorKind::TimedOut, reason)));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns what an engine needs to use a mounted volume with a zvol: the device, its size, and the directory for
    /// the VM's state files.
    pub(super) async fn attach_zvol(&self, dataset: &Dataset) -> Result<Attached, Error> {
        let directory = dataset.mount_point.clone();
        let device = self.wait_for_device(dataset).await?;
        let attach = spawn_blocking("attach disk", move || disk::describe_attached_device(&directory, device));
        attach.await?.map_err(|error| self.io_error("attach disk", error))
    }

    /// Adds the zvol device of a mounted volume to `view`, if the volume has a zvol. A `TreeView` holds the paths
    /// through which a volume's content is read.
    pub(super) async fn add_disk_to_view(&self, view: TreeView, dataset: &Dataset) -> Result<TreeView, Error> {
        if self.has_zvol(dataset).await? {
            Ok(view.with_device(self.wait_for_device(dataset).await?))
        } else {
            Ok(view)
        }
    }

    /// Clones the zvol of `snapshot`, if it has one, as a child of `dataset`, which is a clone of that snapshot.
    pub(super) async fn clone_zvol(&self, snapshot: &str, dataset: &str) -> Result<(), Error> {
        let from = names::zvol_of(snapshot);
        if self.zfs.flavour == Flavour::Fuse || !self.zfs.exists(&from).await? {
            return Ok(());
        }
        self.zfs.run("clone disk", argv::clone_disk(&from, &names::zvol_of(dataset))).await
    }

    /// Changes the size of a zvol. Shrinking discards the data beyond the new size.
    pub(super) async fn set_zvol_size(&self, dataset: &Dataset, size: u64) -> Result<(), Error> {
        let size = disk::aligned_size(size).to_string();
        self.zfs.run("resize disk", argv::set(&names::zvol_of(&dataset.name), ("volsize", &size))).await
    }

    /// Grows a zvol of `current_size` bytes, even under a running guest.
    pub(super) async fn grow_zvol(&self, dataset: &Dataset, current_size: u64, size: u64) -> Result<(), Error> {
        if size != current_size {
            self.set_zvol_size(dataset, size).await?;
        }
        // Move the backup partition table (GPT) to the new end of the disk. Do so even if the size is unchanged,
        // because an earlier call may have been interrupted after it resized the zvol.
        let device = self.wait_for_device(dataset).await?;
        let extend = move || disk::extend_partition_table(&File::options().read(true).write(true).open(device)?, size);
        spawn_blocking("grow disk", extend).await?.map_err(|error| self.io_error("grow disk", error))
    }

    /// Copies a disk file into a zvol, and removes the file. `dataset` is a mounted volume that is still being created.
    /// Does nothing if the volume has no disk file. `size` defaults to the size of the file. `block_size` is the
    /// requested block size of the zvol in bytes.
    pub(super) async fn move_to_zvol(
        &self,
        dataset: &Dataset,
        size: Option<u64>,
        block_size: Option<u64>,
    ) -> Result<(), Error> {
        let file = dataset.mount_point.join(disk::DISK_FILE);
        let length = match fs::symlink_metadata(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata.map_err(|error| self.io_error("look for disk", error))?.len(),
        };
        let size = size.unwrap_or(length);
        if self.zfs.exists(&names::zvol_of(&dataset.name)).await? {
            self.empty_zvol(dataset, size).await?
        } else {
            let block_size = self.block_size(Content::Block, block_size);
            let command = argv::create_disk(&names::zvol_of(&dataset.name), disk::aligned_size(size), block_size);
            self.zfs.run("create disk", command).await?;
        }
        let device = self.wait_for_device(dataset).await?;
        let directory = dataset.mount_point.clone();
        let copy = move || -> io::Result<()> {
            let from = File::open(&file)?;
            let to = File::options().write(true).open(device)?;
            // Check the space first: a zvol in a full pool reports only a generic I/O error. `blocks` counts the
            // allocated 512-byte blocks of the file.
            if std::os::unix::fs::MetadataExt::blocks(&from.metadata()?) * 512 > filesystem::free_bytes(&directory)? {
                return Err(io::ErrorKind::StorageFull.into());
            }
            disk::copy_data(&from, &to, length)?;
            to.sync_all()?;
            fs::remove_file(file)
        };
        spawn_blocking("write disk", copy).await?.map_err(|error| self.io_error("write disk", error))
    }

    /// Discards the data of a zvol, and gives it `size` bytes.
    async fn empty_zvol(&self, dataset: &Dataset, size: u64) -> Result<(), Error> {
        // Shrinking frees the data, except for the one block that a zvol must keep.
        self.set_zvol_size(dataset, disk::SIZE_ALIGNMENT).await?;
        let device = self.wait_for_device(dataset).await?;
        let clear = move || -> io::Result<()> {
            let device = File::options().write(true).open(device)?;
            let zeros = vec![0; usize::try_from(disk::SIZE_ALIGNMENT).unwrap_or(0)];
            std::os::unix::fs::FileExt::write_all_at(&device, &zeros, 0)?;
            device.sync_all()
        };
        spawn_blocking("empty disk", clear).await?.map_err(|error| self.io_error("empty disk", error))?;
        self.set_zvol_size(dataset, size).await
    }

    /// Flushes the host's cache of a mounted volume's disk, if the disk is a zvol.
    pub(super) async fn sync_zvol(&self, dataset: &Dataset) -> Result<(), Error> {
        if !self.has_zvol(dataset).await? {
            return Ok(());
        }
        let device = self.wait_for_device(dataset).await?;
        let sync = spawn_blocking("sync disk", move || File::open(device)?.sync_all());
        sync.await?.map_err(|error| self.io_error("sync disk", error))
    }
}
