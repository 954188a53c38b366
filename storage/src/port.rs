//! The traits that a storage driver implements for a pool on this host. The conformance suite in `testing.rs` defines
//! their behaviour.
//!
//! **Types.** An [`Attached`] is a volume that is ready for use: a mounted directory or a disk. A [`TreeView`] gives
//! read access to the files of a volume or snapshot, and a [`Build`] is a volume under construction. A
//! [`Point`] is a volume's current content or one of its snapshots, and a [`Selection`] says which of those to copy.
//! [`Accounting`] says whether snapshots count towards a volume's size, and whether its space is reserved.
//!
//! **Who may call.** The agent of the member that owns the volume in its current epoch. Calls for different volumes may
//! run concurrently. The caller serialises calls for one volume, and a live [`TreeView`] or [`Build`]
//! counts as a running call. There are two exceptions: [`Volumes::open`] and [`Volumes::usage`] may be called at any
//! time, and snapshots may be taken and removed while other snapshots of the volume are read or sent.
//!
//! **Cancellation.** Dropping a future may leave an incomplete object, which the next `ensure` or `destroy` of that
//! object completes or removes; the same holds after `kill -9`. A missing volume or snapshot is [`Error::NotFound`].

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{Fingerprint, SnapshotId, VolumeId};
use basalt_runtime::fs;

use crate::changed_blocks::ChangedBlocks;
use crate::image::ImageFiles;
use crate::volume::raised_size_limit;
use crate::{
    Accounting, Attached, Build, BuildStart, Content, Draft, Error, FoundVolume, NativeStreams, NewVolume, Origin,
    Point, Progress, Recurrence, Selection, Space, StateGuid, TreeView,
};

/// An open pool. Clones are the same pool.
#[derive(Debug, Clone)]
pub struct Store {
    pub volumes: Arc<dyn Volumes>,
    pub snapshots: Arc<dyn Snapshots>,
    /// Unpacked images that volumes are made from.
    pub images: Arc<dyn Images>,
    /// Creates volumes by copying other volumes, or from data that is received.
    pub streams: Arc<dyn Streams>,
    /// Sends and receives volumes in the file system's own format, such as that of `zfs send`, if it has one.
    pub native_streams: Option<Arc<dyn NativeStreams>>,
}

impl Store {
    /// Creates the store for a driver without native streams.
    pub fn new(driver: Arc<impl Volumes + Snapshots + Images + Streams + 'static>) -> Self {
        let volumes = driver.clone();
        let snapshots = driver.clone();
        let images = driver.clone();
        Store { volumes, snapshots, images, streams: driver, native_streams: None }
    }

    /// Whether the disk of a volume consists of qcow2 layers, so that it can be copied and snapshotted while its guest
    /// runs.
    pub async fn has_layers(&self, id: VolumeId) -> bool {
        let Ok(Some(Attached::Device { disk, .. })) = self.volumes.open(id).await else { return false };
        // A disk that consists of layers is a directory. Do not follow a symbolic link, which may lead to unresponsive
        // shared storage.
        fs::symlink_metadata(&disk).is_ok_and(|metadata| metadata.is_dir())
    }

    /// The smallest size that [`Volumes::resize`] accepts for a volume. `None` if it is missing, or cannot be limited.
    pub async fn min_size(&self, id: VolumeId, accounting: Accounting) -> Result<Option<u64>, Error> {
        Ok(match self.volumes.open(id).await? {
            // A disk cannot shrink, but requested sizes are rounded up to `SIZE_ALIGNMENT`. So the minimum is the
            // smallest size that is rounded up to the current size.
            Some(Attached::Device { size, .. }) => Some(size.saturating_sub(crate::disk::SIZE_ALIGNMENT - 1)),
            Some(Attached::Directory(_)) if self.volumes.can_limit_files() => {
                Some(self.volumes.limited_bytes(id, accounting).await?)
            }
            Some(Attached::Directory(_)) | None => None,
        })
    }

    /// Like [`Streams::copy`], for data whose original is lost. If the files exceed the size limit of `to`, the limit
    /// is raised, so that the copy does not fail.
    pub async fn copy_for_recovery(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
    ) -> Result<Attached, Error> {
        match self.streams.copy(from, selection, to, &Progress::new()).await {
            Err(Error::Invalid { object: what, .. }) if what == "size" && to.content == Content::Files => {
                let size = raised_size_limit(self.volumes.usage(from).await?.max(to.size.unwrap_or(0)));
                tracing::warn!(volume = %to.id, size, "the recovered files exceed their size: raising their limit");
                self.streams.copy(from, selection, &NewVolume { size: Some(size), ..*to }, &Progress::new()).await
            }
            result => result,
        }
    }
}

/// The volumes of a pool.
#[async_trait]
pub trait Volumes: Send + Sync + Debug {
    /// Every volume in the pool, including incomplete ones.
    async fn list(&self) -> Result<Vec<FoundVolume>, Error>;

    /// Finds one volume, complete or not. The agent calls this before each step, so a driver should override it if it
    /// can answer without listing all volumes.
    async fn find(&self, id: VolumeId) -> Result<Option<FoundVolume>, Error> {
        Ok(self.list().await?.into_iter().find(|volume| volume.id == id))
    }

    /// Creates the volume from `origin`, stamps it, and attaches it. Idempotent: a complete volume keeps its content
    /// whatever `origin` says; an incomplete one is made again. A complete volume with another epoch is refused with
    /// [`Error::EpochMismatch`] and not changed, unless the new one [replaces](NewVolume::may_replace) it. If
    /// `origin` is an image, the image must match the volume's kind, and must be unpacked in the pool; a missing image
    /// is [`Error::NotFound`].
    async fn ensure(&self, volume: &NewVolume, origin: Origin<'_>) -> Result<Attached, Error>;

    /// Attaches a complete volume; `None` when there is no complete one.
    async fn open(&self, id: VolumeId) -> Result<Option<Attached>, Error>;

    /// Whether the pool can limit the size of a file system volume. If not, setting a size returns
    /// [`Error::Unsupported`], which must be reported to the user.
    fn can_limit_files(&self) -> bool;

    /// Whether each volume of files has its own fixed-size file system, which is expensive to resize.
    fn has_file_system_per_volume(&self) -> bool {
        false
    }

    /// Changes the size of a volume.
    ///
    /// - File system: sets or removes the limit for the volume's content, including the part from its image. Returns
    ///   [`Error::Unsupported`] if the pool does not [limit files](Self::can_limit_files), and [`Error::Invalid`] if the
    ///   volume already holds more.
    /// - Disk: grows it, even under a running guest. A smaller size is [`Error::Invalid`], and `None` changes nothing.
    /// - ISO image: any other size is [`Error::Invalid`].
    ///
    /// Insufficient pool space for the reservation is [`Error::NoSpace`]. If the root volume of an instance
    /// already has this size, and only the requested `accounting` cannot be applied, the volume is left unchanged.
    async fn resize(&self, id: VolumeId, size: Option<u64>, accounting: Accounting) -> Result<(), Error>;

    /// Removes the volume with all its snapshots, complete or not. Copies of the volume are not affected. Succeeds if
    /// the volume does not exist.
    async fn destroy(&self, id: VolumeId) -> Result<(), Error>;

    /// Bytes that the volume uses, excluding space that is only reserved. Includes bytes shared with its snapshots and,
    /// except on ZFS, bytes shared with its image. May walk the directory tree, which can take seconds.
    async fn usage(&self, id: VolumeId) -> Result<u64, Error>;

    /// Bytes that count towards the limit of a volume's files, including those that were written just now. The
    /// accounting says whether snapshots count.
    async fn limited_bytes(&self, id: VolumeId, _accounting: Accounting) -> Result<u64, Error> {
        self.usage(id).await
    }

    /// Size and use of the whole pool. The agent calls this every few seconds, and drivers do their periodic work in
    /// it.
    async fn space(&self) -> Result<Space, Error>;

    /// The device number of the file system whose space the pool reports, if other pools can share that file system.
    fn device(&self) -> Option<u64> {
        None
    }

    /// The pool's directory, if it is in the file system of the state directory. Uploads and saved memory that are
    /// written to such a pool must leave the [reserve](crate::image::reserve) of that file system free.
    fn directory_on_state_disk(&self) -> Option<&std::path::Path> {
        None
    }

    /// Describes a problem with the disks of a pool that still works, such as a degraded mirror. `None` if there is no
    /// problem, or if the driver cannot detect it.
    async fn fault(&self) -> Result<Option<String>, Error> {
        Ok(None)
    }
}

/// The snapshots of a pool's volumes. Each is keyed by its own id, so renaming one touches no disk.
#[async_trait]
pub trait Snapshots: Send + Sync + Debug {
    /// Takes a snapshot of a complete volume. Idempotent: a complete snapshot is left as it is, an incomplete one is
    /// taken again.
    async fn take(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error>;

    /// Copies the files of a complete volume while guests write to them. Returns `None` for a disk, and in pools that
    /// do not take snapshots file by file. `progress` counts the bytes of the files, and `recurrence` says whether
    /// another draft follows soon.
    async fn begin_draft_copy(
        &self,
        _id: VolumeId,
        _recurrence: Recurrence,
        _progress: &Progress,
    ) -> Result<Option<Box<dyn Draft>>, Error> {
        Ok(None)
    }

    /// Complete snapshots of the volume, oldest first. Empty for a missing volume.
    async fn list(&self, id: VolumeId) -> Result<Vec<SnapshotId>, Error>;

    /// Like [`list`](Self::list), with the [`StateGuid`] of each snapshot.
    async fn guids(&self, id: VolumeId) -> Result<Vec<(SnapshotId, StateGuid)>, Error> {
        Ok(self.list(id).await?.into_iter().map(|snapshot| (snapshot, snapshot.into())).collect())
    }

    /// Gives the volume the snapshot's content; a disk gets the size that it had then. The volume's stamp, the limit of
    /// its files, what is reserved for it and *all* snapshots, even newer ones, are kept. The guest must be stopped.
    /// Atomic: at any moment the volume has either the old or the new content, and the call can be repeated after a
    /// crash at any point.
    async fn restore(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Attached, Error>;

    /// Removes a snapshot. Succeeds if it does not exist.
    async fn remove(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error>;

    /// Bytes that removing the snapshot would free; [`Error::Unsupported`] while the pool does not track that number.
    /// May walk the directory tree, which can take seconds.
    async fn usage(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error>;

    /// The size that a volume needs for the snapshot's content. For a disk, or a volume with a file system of its own,
    /// that is the length of the disk or file system. Otherwise it is the number of bytes that would count towards the
    /// volume's size limit. May walk the tree. Returns [`Error::Unsupported`] while the pool does not track that
    /// number.
    async fn size(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error>;

    /// Opens the files of the volume, or of one of its snapshots, for reading.
    async fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error>;

    /// Reports how the disk of this snapshot, opened as `view`, differs from the [base](Self::keep_base) of a backup
    /// series: the snapshot that the previous backup was made from. Returns `None` if there is no disk, and in pools
    /// that need no base or cannot compare. May read all changed data.
    async fn changed_blocks(
        &self,
        _id: VolumeId,
        _snapshot: SnapshotId,
        _view: &TreeView,
        _series: VolumeId,
    ) -> Result<Option<ChangedBlocks>, Error> {
        Ok(None)
    }

    /// Makes a snapshot of a disk the base of a backup series, in place of the previous base. When the snapshot is
    /// removed, the pool keeps it hidden. The pool may release a base at any time; the next backup then reads the whole
    /// disk.
    async fn keep_base(&self, _id: VolumeId, _snapshot: SnapshotId, _series: VolumeId) -> Result<(), Error> {
        Ok(())
    }

    /// Releases all bases except those of these pairs of volume and series. May be called at any time.
    async fn release_bases(&self, _except: &BTreeSet<(VolumeId, VolumeId)>) -> Result<(), Error> {
        Ok(())
    }
}

/// Images that are unpacked in a pool, once each, as origins of volumes.
#[async_trait]
pub trait Images: Send + Sync + Debug {
    /// Whether the image is unpacked in the pool.
    async fn has(&self, fingerprint: &Fingerprint) -> Result<bool, Error>;

    /// Unpacks the image into the pool, unless it is already there. The operation is atomic: a refused image leaves no
    /// files.
    async fn ensure(&self, fingerprint: &Fingerprint, files: &ImageFiles, progress: &Progress) -> Result<(), Error>;

    /// Removes the image from the pool; volumes made from it are not affected. Succeeds if the image does not exist.
    async fn destroy(&self, fingerprint: &Fingerprint) -> Result<(), Error>;

    /// The images that are unpacked in the pool.
    async fn list(&self) -> Result<Vec<Fingerprint>, Error>;
}

/// Creating volumes from other volumes, on this member or another one, and from any other content.
///
/// All methods are idempotent like [`Volumes::ensure`]: a complete volume with this epoch is kept and nothing is read,
/// one with another epoch is replaced or refused with [`Error::EpochMismatch`], an incomplete one is recreated.
/// Replacement is atomic: the old volume is unchanged until the new one is complete, even after a crash.
#[async_trait]
pub trait Streams: Send + Sync + Debug {
    /// Creates volume `to` from volume `from` of this pool, without copying data where the driver can. Snapshots keep
    /// their [`StateGuid`].
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, Error>;

    /// Like a [copy](Self::copy) of the current content and of `snapshots` (old and new id of each), for a caller that
    /// destroys `from` next. No files are read, so this works for any content. `from` may no longer exist afterwards.
    async fn rename(
        &self,
        from: VolumeId,
        snapshots: Vec<(SnapshotId, SnapshotId)>,
        to: &NewVolume,
    ) -> Result<(), Error> {
        self.copy(from, &Selection { content_point: Point::Now, snapshots }, to, &Progress::new()).await.map(drop)
    }

    /// Begins to build the volume one state at a time: first the content of each snapshot, then the current content.
    ///
    /// If `base` names a snapshot of an existing complete volume with this epoch, that volume is refreshed instead: it
    /// keeps its snapshots, and receives additional ones. If the new content has no state in common with the volume,
    /// any snapshot can be the base, and the caller starts the first state empty.
    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<BuildStart, Error>;

    /// Begins to refresh a complete volume like [`build`](Self::build), with its current content as the base. Returns
    /// `None` if snapshots are cheap in this pool: the caller then takes one and uses it as the base.
    async fn begin_refresh(&self, _to: &NewVolume) -> Result<Option<Box<dyn Build>>, Error> {
        Ok(None)
    }
}
