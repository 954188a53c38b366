//! Opens a dir pool, and creates, finds, measures and removes its volumes.
//!
//! `DirStoreInner` is the state that all clones of a `DirStore` share; its methods do blocking I/O. To attach a volume
//! is to make it ready for use, as a directory or as a disk. The disk of a layered volume is a chain of qcow2 layers.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{Epoch, Fingerprint, InstanceId, PoolName, VolumeId};
use basalt_runtime::spawn_blocking;

use super::stamp::{self, PoolStamp, STAMP_FILE_NAMES, VolumeStamp, volume_of_snapshots};
use super::trees::allocated_bytes;
use super::{DirStore, DirStoreInner, PoolBase};
use crate::cancellation::Cancellation;
use crate::{
    Accounting, Attached, Content, Error, FoundVolume, InitialPermissions, NewVolume, Origin, Point, ROOTFS, Space,
    StorageHost, VolumePurpose, Volumes, disk, filesystem,
};

impl DirStore {
    /// Opens the pool in the existing directory `base`, and removes the incomplete objects that an earlier agent
    /// process has left. Does blocking I/O.
    pub(super) fn open(pool: PoolName, base: &PoolBase, host: StorageHost) -> Result<Self, Error> {
        let StorageHost { state_dir, runner, layer_switcher, .. } = host;
        let io_error = |error| Error::io(format!("pool {pool}"), "open", error);
        let capabilities = (base.detect_capabilities)(&base.path).map_err(io_error)?;
        let idmap_mounts = filesystem::supports_idmap_mounts(&base.path).map_err(io_error)?;
        let device_of = |path: &Path| rustix::fs::stat(path).map(|stat| stat.st_dev);
        let is_on_state_disk = device_of(&base.path).is_ok_and(|pool_device| device_of(&state_dir) == Ok(pool_device));
        let inner = DirStoreInner {
            pool,
            pool_directory: base.path.clone(),
            supports_idmap_mounts: idmap_mounts,
            is_on_state_disk,
            device_number: device_of(&base.path).ok(),
            runner,
            layer_switcher,
            chain_locks: Default::default(),
            next_temp_number: Default::default(),
            unused_directories: Default::default(),
            periodic_draft_cache: Default::default(),
            capabilities,
        };
        for leftover in inner.list_names("tmp")? {
            inner.remove_temp(&inner.pool_directory.join("tmp").join(leftover));
        }
        // The entries of `tmp` are numbered. Skip the numbers of leftovers that could not be removed.
        inner.skip_leftover_numbers()?;
        // An exchange replaces a volume's directory with a new one. Complete or roll back the exchanges that a crash
        // has interrupted.
        inner.recover_exchanges()?;
        match inner.finish_renames() {
            Ok(()) => inner.remove_orphaned_snapshots(None)?,
            // Skip the removal of orphaned snapshots, which would delete the snapshots of the half-renamed volume.
            Err(error) => tracing::warn!(pool = %inner.pool, %error, "cannot complete the rename of a volume"),
        }
        let lock = stamp::lock(&base.lock_file()).ok().map(Arc::new);
        Ok(DirStore { inner: Arc::new(inner), _lock: lock })
    }

    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce(&DirStoreInner) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let inner = self.inner.clone();
        spawn_blocking(name, move || work(&inner).map_err(|error| error.in_pool(&inner.error_context()))).await?
    }

    /// Like `run_blocking`, for work whose last step commits a change to the pool. If the future is dropped before that
    /// step, the change is not committed.
    pub(super) async fn run_cancellable<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce(&DirStoreInner, &Cancellation) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let cancellation = Cancellation::default();
        let _guard = cancellation.cancel_on_drop();
        self.run_blocking(name, move |inner| work(inner, &cancellation)).await
    }
}

#[async_trait]
impl Volumes for DirStore {
    async fn list(&self) -> Result<Vec<FoundVolume>, Error> {
        self.run_blocking("list volumes", DirStoreInner::list).await
    }

    async fn find(&self, id: VolumeId) -> Result<Option<FoundVolume>, Error> {
        self.run_blocking("find volume", move |inner| inner.find_volume(id)).await
    }

    async fn ensure(&self, volume: &NewVolume, origin: Origin<'_>) -> Result<Attached, Error> {
        let volume = *volume;
        let image = match origin {
            Origin::Empty => None,
            Origin::Image(fingerprint) => Some(fingerprint.clone()),
        };
        self.run_cancellable("ensure volume", move |inner, cancellation| {
            inner.ensure(&volume, image.as_ref(), cancellation)
        })
        .await
    }

    async fn open(&self, id: VolumeId) -> Result<Option<Attached>, Error> {
        self.run_blocking("find volume", move |inner| match inner.read_stamp(id)? {
            Some(_) => inner.attach(id).map(Some),
            None => Ok(None),
        })
        .await
    }

    fn can_limit_files(&self) -> bool {
        self.inner.capabilities.limits.is_some()
    }

    async fn resize(&self, id: VolumeId, size: Option<u64>, _: Accounting) -> Result<(), Error> {
        self.run_blocking("resize volume", move |inner| {
            let layered = inner.find_state_directory(id, Point::Now)?.is_layered;
            match (inner.attach(id)?, size) {
                (Attached::Directory(_), size) => inner.resize_files(id, size),
                (Attached::Device { .. }, Some(size)) if layered => inner.grow_layers(id, size),
                (Attached::Device { .. }, Some(size)) => disk::grow(&inner.volume_path(id), size),
                (Attached::Device { .. }, None) => Ok(()),
            }
        })
        .await
    }

    async fn destroy(&self, id: VolumeId) -> Result<(), Error> {
        self.run_blocking("destroy volume", move |inner| inner.remove(id)).await
    }

    async fn usage(&self, id: VolumeId) -> Result<u64, Error> {
        self.run_blocking("measure volume", move |inner| {
            inner.require_volume(id)?;
            inner.referenced_bytes(id)
        })
        .await
    }

    /// Returns the bytes that count towards the volume's size limit, including data that was just written.
    async fn limited_bytes(&self, id: VolumeId, _: Accounting) -> Result<u64, Error> {
        self.run_blocking("measure volume", move |inner| {
            inner.require_volume(id)?;
            filesystem::sync(&inner.volume_path(id)).map_err(|error| inner.io_error("measure volume", error))?;
            inner.referenced_bytes(id)
        })
        .await
    }

    async fn space(&self) -> Result<Space, Error> {
        self.run_blocking("measure pool", |inner| {
            // This call also does the pool's periodic maintenance. The draft cache keeps files between periodic copies
            // of running volumes, so that the next copy is incremental. Release its expired files, and remove the
            // temporary directories that are no longer in use.
            inner.periodic_draft_cache.expire();
            inner.remove_dropped_temp_directories();
            let space = inner
                .capabilities
                .tree_operations
                .space(&inner.pool_directory)
                .map_err(|error| inner.io_error("measure", error))?;
            // Some file systems need periodic maintenance to enforce the size limits of volumes.
            inner.adjust_limits();
            Ok(space)
        })
        .await
    }

    fn device(&self) -> Option<u64> {
        self.inner.device_number
    }

    fn directory_on_state_disk(&self) -> Option<&Path> {
        self.inner.is_on_state_disk.then_some(&self.inner.pool_directory)
    }

    async fn fault(&self) -> Result<Option<String>, Error> {
        self.run_blocking("inspect file system", |inner| {
            let is_readonly =
                filesystem::is_readonly(&inner.pool_directory).map_err(|error| inner.io_error("look at", error))?;
            let readonly_fault = is_readonly.then(|| "its file system is read-only".to_owned());
            Ok(readonly_fault.or_else(|| crate::btrfs_kernel::devices::describe_faults(&inner.pool_directory)))
        })
        .await
    }
}

impl DirStoreInner {
    pub(super) fn error_context(&self) -> String {
        format!("pool {}", self.pool)
    }

    pub(super) fn io_error(&self, step: &str, error: io::Error) -> Error {
        Error::io(self.error_context(), step, error)
    }

    pub(super) fn no_quota_error(&self) -> Error {
        let reason = "plain directories support size limits only on ext4 and xfs mounted with prjquota";
        Error::unsupported(self.error_context(), reason)
    }

    pub(super) fn volume_path(&self, id: VolumeId) -> PathBuf {
        self.pool_directory.join("instances").join(id.to_string())
    }

    pub(super) fn attach(&self, id: VolumeId) -> Result<Attached, Error> {
        if self.read_stamp(id)?.is_some_and(|stamp| stamp.is_layered) {
            return self.attach_layers(&self.volume_path(id));
        }
        disk::describe_attached(&self.volume_path(id), self.supports_idmap_mounts)
            .map_err(|error| self.io_error("attach volume", error))
    }

    /// The stamp of a complete volume.
    pub(super) fn read_stamp(&self, id: VolumeId) -> Result<Option<VolumeStamp>, Error> {
        let stamp = VolumeStamp::read(&self.volume_path(id)).map_err(|error| self.io_error("read stamp", error))?;
        if stamp.is_none() {
            // Do not report the volume as missing if the pool's disk is only unmounted.
            self.check_pool()?;
        }
        Ok(stamp.filter(|stamp| stamp.volume == id))
    }

    fn check_pool(&self) -> Result<(), Error> {
        if PoolStamp::path(&self.pool_directory).try_exists().map_err(|error| self.io_error("look for pool", error))? {
            Ok(())
        } else {
            Err(Error::Host {
                location: self.error_context(),
                step: format!("the pool in {} no longer exists", self.pool_directory.display()),
                source: "its disk is not mounted any more: mount it again, or restart basaltd".into(),
            })
        }
    }

    pub(super) fn require_volume(&self, id: VolumeId) -> Result<(), Error> {
        self.read_stamp(id)?.map(|_| ()).ok_or_else(|| Error::not_found(format!("volume {id}")))
    }

    pub(super) fn list_names(&self, directory: &str) -> Result<Vec<String>, Error> {
        let read_names = || -> io::Result<Vec<String>> {
            let entries = std::fs::read_dir(self.pool_directory.join(directory))?;
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        };
        read_names().map_err(|error| self.io_error("list", error))
    }

    fn list(&self) -> Result<Vec<FoundVolume>, Error> {
        let ids = self.list_names("instances")?.into_iter().filter_map(|name| name.parse::<VolumeId>().ok());
        ids.map(|id| Ok(found_volume(id, self.read_stamp(id)?))).collect()
    }

    fn find_volume(&self, id: VolumeId) -> Result<Option<FoundVolume>, Error> {
        let stamp = self.read_stamp(id)?;
        Ok((stamp.is_some() || self.exists(id)?).then(|| found_volume(id, stamp)))
    }

    /// Whether there is a volume, complete or not.
    pub(super) fn exists(&self, id: VolumeId) -> Result<bool, Error> {
        self.volume_path(id).try_exists().map_err(|error| self.io_error("find volume", error))
    }

    /// Removes a volume, complete or not. Its snapshots are removed first, because a failed removal is retried only
    /// while the volume exists. Snapshots can also exist without a volume, if moving the volume into place failed.
    pub(super) fn remove(&self, id: VolumeId) -> Result<(), Error> {
        self.finish_rename(id)?;
        self.periodic_draft_cache.forget(id);
        self.remove_dropped_temp_directories();
        for name in self.list_names("snapshots")?.into_iter().filter(|name| volume_of_snapshots(name) == Some(id)) {
            self.discard(&self.pool_directory.join("snapshots").join(name), "remove snapshots")?;
        }
        // A failure is harmless: the limit has no effect once the files are removed.
        let _ = self.remove_limit(&self.volume_path(id));
        self.discard(&self.volume_path(id), "remove volume")
    }

    fn ensure(
        &self,
        volume: &NewVolume,
        image: Option<&Fingerprint>,
        cancellation: &Cancellation,
    ) -> Result<Attached, Error> {
        if let Some(attached) = self.attach_existing_or_clean_up(volume)? {
            return Ok(attached);
        }
        let stamp = self.new_stamp(volume)?;
        let temp = self.temp_path();
        let result = self.fill_new_volume(&temp, volume, image).and_then(|()| {
            stamp.write(&temp).map_err(|error| self.io_error("stamp volume", error))?;
            // Set the size limit after the stamp is written, because the content may leave no space for the stamp.
            self.limit_new_volume(&temp, volume)?;
            if stamp.has_replaced_another {
                // The new volume must be durable before the old one is removed.
                filesystem::sync(&temp).map_err(|error| self.io_error("sync", error))?;
            }
            self.commit(volume.id, cancellation, || self.move_into_place(&temp, stamp.volume))
        });
        if result.is_err() || stamp.has_replaced_another {
            // `temp` holds the incomplete volume, or the volume that was replaced.
            self.remove_temp(&temp);
        }
        result?;
        self.remove_replaced_snapshots(&stamp);
        self.attach(volume.id)
    }

    fn fill_new_volume(&self, temp: &Path, volume: &NewVolume, image: Option<&Fingerprint>) -> Result<(), Error> {
        // `trees` creates, copies and removes directory trees in the way that suits the file system.
        let trees = &self.capabilities.tree_operations;
        let io_error = |error| self.io_error("fill volume", error);
        let Some(fingerprint) = image else {
            trees.make(temp).and_then(|()| make_empty(temp, volume)).map_err(io_error)?;
            if volume.content == Content::Files {
                return Ok(());
            }
            disk::check_and_resize(temp, volume.content, volume.size, disk::DEFAULT_SIZE, &self.error_context())?;
            return if volume.is_layered { self.convert_to_layers(temp) } else { Ok(()) };
        };
        let missing_image_error = || Error::not_found(format!("image {fingerprint} in {}", self.error_context()));
        if volume.is_layered {
            self.image_path(fingerprint).try_exists().map_err(io_error)?.ok_or_else(missing_image_error)?;
            self.create_layers_on_image(temp, volume, fingerprint)?;
        } else {
            // The closure ignores reports of progress.
            match trees.copy(&self.image_path(fingerprint), temp, &STAMP_FILE_NAMES, &mut |_| {}) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(missing_image_error()),
                result => result.map_err(io_error)?,
            }
            disk::check_and_resize(
                temp,
                volume.content,
                volume.size,
                disk::DEFAULT_SIZE,
                &format!("image {fingerprint}"),
            )?;
        }
        // The stamp marks the volume as complete, so its content must be on disk first.
        trees.sync_copies(temp).map_err(io_error)
    }

    /// Bytes that a volume occupies, including blocks that it shares with other volumes or snapshots.
    fn referenced_bytes(&self, id: VolumeId) -> Result<u64, Error> {
        let directory = self.volume_path(id);
        let accounted_bytes =
            self.capabilities.limits.as_ref().map_or(Ok(None), |limits| limits.used_if_accounted(&directory));
        let used_bytes =
            accounted_bytes.and_then(|accounted_bytes| accounted_bytes.map_or_else(|| allocated_bytes(&directory), Ok));
        used_bytes.map_err(|error| self.io_error("measure volume", error))
    }

    /// Bytes that a directory tree occupies, excluding shared blocks. `description` names the tree in errors.
    pub(super) fn exclusive_bytes(&self, directory: &Path, description: &str) -> Result<u64, Error> {
        let used_bytes = self
            .capabilities
            .tree_operations
            .exclusive_bytes(directory)
            .map_err(|error| self.io_error("measure volume", error))?;
        used_bytes.ok_or_else(|| {
            Error::unsupported(description, "its usage is not tracked: no volume in the pool has had a size yet")
        })
    }
}

fn found_volume(id: VolumeId, stamp: Option<VolumeStamp>) -> FoundVolume {
    let epoch = stamp.map_or(Epoch(0), |stamp| stamp.epoch);
    let belongs_to = match stamp {
        Some(stamp) if stamp.is_custom_volume => VolumePurpose::Custom,
        Some(_) | None => VolumePurpose::Instance(InstanceId(id.0)),
    };
    FoundVolume { id, belongs_to, epoch, bytes_used: None, is_complete: stamp.is_some() }
}

/// Creates the content of an empty volume.
pub fn make_empty(directory: &Path, volume: &NewVolume) -> io::Result<()> {
    if volume.content != Content::Files {
        return disk::create(directory, volume.content);
    }
    let root = directory.join(ROOTFS);
    let InitialPermissions { uid, gid, mode } = volume.initial_permissions;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&root)?;
    std::os::unix::fs::chown(&root, Some(uid), Some(gid))?;
    // Set the mode last, because changing the file owner can clear mode bits.
    std::fs::set_permissions(&root, std::os::unix::fs::PermissionsExt::from_mode(mode))
}
