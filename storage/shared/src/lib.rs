//! Pools that all members share: the drivers `ceph` and `shared`. `node/docs/shared-storage.md` is the manual.
//!
//! ```text
//!   in storage  vol.<id>               the register: manifests, holders, clients, small files
//!               vol.<id>.e<epoch>.<n>  images: the current one, and earlier ones that still have snapshots
//!               img.<fingerprint>      the same for an unpacked image
//!   on a host   records/<id>.json      the volumes that this member holds, with their manifests
//!               volumes/<id>/          a mounted ext4, or the small files of a disk
//!               devices/<id>/          the export or mapping of the current image, or its description for QEMU
//!               tmp/<n>/               the same for an image that is being built or viewed
//! ```
//!
//! **Terms.** The holder of a volume is the one member that may write to it; a member becomes the holder by a claim.
//! The register is the volume's key-value store in the shared storage. The manifest lists the volume's images and
//! snapshots; to commit a manifest is to store it in the register. A volume's images are the RBD images or files that
//! hold its data, unlike an unpacked image, from which instances are created. An export makes an image accessible on a
//! host as a file, and a mapping as a block device. The target of a live migration joins a volume: it opens the volume
//! before it claims it. The marker is an entry in the storage that names the cluster and pool that own the storage.
//!
//! **Invariants.** Before a process writes to an image, it is recorded in the register as a Ceph client, or has locked
//! the image's file. A claim fences (cuts off from the storage) all writers of earlier holders before the volume is
//! used. Only guests change an image in place: everything else makes a new image, and commits a manifest that names it.
//! Images are removed only after a commit has shown that no other member has claimed the volume in the meantime. Data
//! is destroyed only with the consent of the [`Custodian`].
//!
//! **Failure.** Every call can be repeated after a crash or an error. `list` and `find` answer from the local records.
//! After a timeout, calls fail at once until a probe finds that the storage is reachable again.

mod attach;
mod backend;
mod build;
mod capacity;
mod ceph;
mod claim;
// Records the Ceph clients that may write to a volume, so that they can be fenced.
mod clients;
mod commit;
mod directory;
// Volume content under construction, in an image that no manifest names yet.
mod draft;
// Ends exports after their guests have stopped.
mod end;
// Presents an image of the shared storage on this host, as a file or a block device.
mod export;
// The small files beside a disk, such as its firmware variables.
mod files;
mod images;
// Limits concurrent calls to the storage, and fails them while it is unreachable.
mod link;
mod manifest;
// An RBD image as a block device of the kernel.
mod mapping;
mod records;
mod register;
mod scratch;
mod settings;
mod snapshots;
// Finds volumes whose cluster was lost, and takes them over.
mod survey;
// The background task of a pool.
mod upkeep;
mod volumes;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use basalt_model::pool::PoolKind;
use basalt_model::volume::Custody;
use basalt_model::{Epoch, NodeId, VolumeId};
use basalt_runtime::{CommandRunner, KeyedLocks, Task, ignore_missing, spawn};
use basalt_storage::{Error, StorageHost, make_directory};
use parking_lot::Mutex;
use uuid::Uuid;

use backend::Backend;
pub use end::{end_export, end_exports};
use records::Records;
pub use settings::Settings;
pub use survey::StoredVolume;

/// Answers from the cluster state which member may use the volumes of one pool.
#[async_trait]
pub trait Custodian: Send + Sync + Debug {
    /// Returns what this member may do with a volume, from a state that may be out of date.
    fn custody(&self, id: VolumeId) -> Custody;

    /// Like `custody`, but from a linearizable read that a quorum has confirmed.
    async fn confirm_custody(&self, id: VolumeId) -> Result<Custody, Error>;

    /// Whether another member can be expected to release its volumes by itself.
    fn can_release(&self, node: NodeId) -> bool;

    /// Whether another member has opened the pool, so that the storage must already have its marker.
    fn is_open_elsewhere(&self) -> bool;

    /// Whether the volume is neither used by a running guest nor needed by a guest that is about to start.
    fn is_idle(&self, id: VolumeId) -> bool;
}

/// The member that opens a pool.
#[derive(Debug, Clone)]
pub struct Member {
    pub cluster_id: Uuid,
    pub node: NodeId,
    pub custodian: Arc<dyn Custodian>,
    /// Path of a configuration file that replaces the default Ceph cluster's file.
    pub ceph_config_file: Option<String>,
    /// Whether file systems on Ceph may use the kernel's RBD client.
    pub may_use_kernel_client: bool,
}

/// An open shared pool. A process must have only one `SharedPool` for each pool directory.
#[derive(Debug)]
pub struct SharedPool {
    weak_self: Weak<Self>,
    settings: Settings,
    backend: Box<dyn Backend>,
    member: Member,
    /// The pool's directory on this host.
    local_directory: PathBuf,
    records: Arc<Records>,
    locks: KeyedLocks<VolumeId>,
    /// Temporary directories and images.
    scratch: scratch::ScratchRegistry,
    capacity: capacity::Capacity,
    /// When each volume was last used, for the background task.
    activity: Mutex<BTreeMap<VolumeId, upkeep::Activity>>,
    _upkeep: Task<()>,
}

impl SharedPool {
    /// Opens a pool, and creates it if it does not exist.
    pub async fn open(host: &StorageHost, settings: Settings, member: Member) -> Result<Arc<Self>, Error> {
        let backend = settings.new_backend(host);
        let directory = host.pool_dir(&settings.name);
        let records =
            Records::read(directory.join("records")).map_err(|error| backend.io_error("read records", error))?;
        // Only a new pool may mark unmarked storage as its own. Otherwise, a member that has mounted the wrong NFS
        // export would create a second pool there.
        let is_new_pool = records.volume_ids().is_empty() && !member.custodian.is_open_elsewhere();
        backend.check_ownership(is_new_pool).await?;
        let make_directories = move || {
            // `volumes` must be searchable by the unprivileged user ids of guests.
            for (name, mode) in [("records", 0o700), ("volumes", 0o711), ("devices", 0o700), ("tmp", 0o700)] {
                make_directory(&directory.join(name), mode)?;
            }
            // Canonicalize, because paths are compared with those in the mount table.
            directory.canonicalize()
        };
        let local_directory = backend.run_blocking("make directories", make_directories).await?;
        let pool = Arc::new_cyclic(|weak_self: &Weak<Self>| SharedPool {
            weak_self: weak_self.clone(),
            settings,
            backend,
            member,
            local_directory,
            records: Arc::new(records),
            locks: KeyedLocks::default(),
            scratch: scratch::ScratchRegistry::default(),
            capacity: capacity::Capacity::default(),
            activity: Mutex::default(),
            _upkeep: spawn("shared pool", upkeep::run(weak_self.clone())),
        });
        // Take over the exports and temporary directories of an earlier process.
        pool.adopt_leftovers()?;
        Ok(pool)
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether this member holds a volume, or has joined it.
    pub fn has_volume(&self, id: VolumeId) -> bool {
        self.records.get(id).is_some()
    }

    /// Returns the epoch under which this member holds or has joined a volume.
    pub fn epoch(&self, id: VolumeId) -> Option<Epoch> {
        self.records.get(id).map(|record| record.epoch)
    }

    fn arc(&self) -> Arc<Self> {
        self.weak_self.upgrade().expect("a pool exists only in its Arc")
    }
}

/// Removes a pool with its unpacked images. Refused while it has volumes. Succeeds if the pool does not exist.
///
/// Every member calls this function, possibly long after the pool was deleted. The empty OSD pool or directory is
/// therefore kept: it may be in use again by then.
pub async fn remove(host: &StorageHost, settings: &Settings) -> Result<(), Error> {
    let backend = settings.new_backend(host);
    let directory = host.pool_dir(&settings.name);
    let busy_error = |reason: &str| Error::Busy { object: backend.error_context().into(), why: reason.into() };
    let records = Records::read(directory.join("records")).map_err(|error| backend.io_error("read records", error))?;
    if !records.volume_ids().is_empty() {
        return Err(busy_error("this member still has volumes of it"));
    }
    if backend.has_marker().await? {
        let stored_images = backend.list_images().await?;
        if stored_images.iter().any(|image| image.starts_with("vol.")) {
            return Err(busy_error("it holds volumes"));
        }
        for fingerprint in images::fingerprints(&stored_images) {
            images::destroy(&*backend, &fingerprint).await?;
        }
        backend.remove_marker().await?;
    }
    // The directories are not removed recursively, because something may still be mounted there.
    let remove_directories = move || {
        let directories = ["records", "volumes", "devices", "tmp", ""].map(|name| directory.join(name));
        directories.iter().try_for_each(|directory| ignore_missing(std::fs::remove_dir(directory)))
    };
    backend.run_blocking("remove directories", remove_directories).await
}

/// Returns the version of each driver, or why this host cannot use it.
pub async fn probe(runner: &dyn CommandRunner) -> [(PoolKind, Result<String, String>); 2] {
    let (ceph, directory) = tokio::join!(ceph::probe(runner), directory::probe(runner));
    [(PoolKind::Ceph, ceph), (PoolKind::Shared, directory)]
}

/// Returns a random suffix for object names.
fn random_suffix() -> String {
    format!("{:012x}", Uuid::new_v4().as_u128() & 0xffff_ffff_ffff)
}
