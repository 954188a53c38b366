//! The storage driver for ZFS: kernel OpenZFS, or zfs-fuse where the host has no module.
//!
//! ```text
//! <root>                       stamped: basalt:member, basalt:pool, basalt:state-dir; never mounted
//!   /images/<fingerprint>      unpacked once; complete if it has @readonly
//!   /instances/<id>            a clone of that snapshot (or empty), with rootfs/ or an ISO image;
//!                              stamped: basalt:{instance,epoch,owner,ready}
//!   /instances/<id>/disk       the disk of a virtual machine, or a block volume; without zvols a sparse file in <id>
//!   /instances/<id>@snap-<snapshot>      a snapshot; if it was copied from another, basalt:guid identifies its content
//!   /instances/<id>@kept-<...>           with basalt:base: the content of a disk at its last backup, see [`bases`]
//!   /branches/<id>.<n>         former content of the volume, from before a restore to a snapshot that was not its
//!                              newest, with the snapshots taken until then
//!   /branches/<id>.next        a dataset that is about to replace the volume, for example in a restore
//!   /deleted/<...>             an image or volume that was removed while it had clones; destroyed with its last clone
//!   /views/<...>               a clone of a snapshot that is being read, or a volume under construction; destroyed when
//!                              the pool is opened
//! ```
//!
//! "Stamped" lists the ZFS user properties that Basalt sets on a dataset. `basalt:owner` does not name a member: it
//! distinguishes a storage volume from the root disk of an instance.
//!
//! This driver never copies data. The newest snapshot is restored by `rollback`. Any other snapshot is restored by
//! making the volume a clone of it. The old dataset is then kept for its snapshots, and is called a branch. A copy of a
//! volume is a clone, and each snapshot that is copied with it is a clone too (a branch of the new volume). A snapshot
//! that is removed while clones need it is renamed to `@kept-*`, and destroyed with the last clone. zfs-fuse has no
//! `.zfs` directory, so snapshots are read through temporary clones, called views. A volume whose current content is
//! sent is also read through a view, so the receiver gets a point-in-time copy.
//!
//! `<root>` is either a zpool that Basalt creates on a sparse file (the default) or on a given file or block device, or
//! an existing dataset. Volumes are `canmount=noauto`, have their mount point below the pool's directory, and are
//! mounted on demand. Basalt's zpools are in no cache file, so after a reboot they are imported only when the pool is
//! opened.
//!
//! The driver uses only commands and options that zfs-fuse 0.7 (2011) also supports. The exceptions are [`zvol`] and
//! [`native`], which need the kernel module. [`Flavour`] says which of the two implementations is in use, and covers
//! their other differences. [`argv`] builds the command lines and [`parse`] reads their output; neither does I/O.

mod argv;
// Keeps the snapshots against which the next incremental backups are computed.
mod bases;
mod branches;
// Builds a volume from one snapshot after another.
mod build;
// Describes the parts of a `zfs send` stream, and the point at which its transfer was interrupted.
mod cut;
// Detects the host's ZFS implementation, and starts zfs-fuse.
mod daemon;
// Updates replicas with the snapshots of another volume.
mod follow;
mod images;
// Finds the changed parts of a ZFS object in the output of `zfs send -i`.
mod increment;
mod names;
// Sends and receives `zfs send` streams.
mod native;
pub(crate) mod open;
mod parse;
// Chooses the dataset of a new volume, and replaces existing volumes.
mod place;
mod properties;
mod quotas;
mod run;
mod snapshots;
mod store;
mod streams;
mod vdev;
mod zvol;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_model::{PoolName, VolumeId};
use tokio::sync::{Mutex, RwLock};

use self::argv::Flavour;
use self::names::{Dataset, Names};
use self::run::Zfs;
use crate::{Error, NativeStreams, StorageHost, Store};
pub(crate) use daemon::probe;
pub(crate) use open::{grow, remove, take_over};

/// Opens the pool; imports or creates it if necessary.
pub(crate) async fn open(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<Store, Error> {
    let driver = Arc::new(open::open(host, name, config).await?);
    let native: Option<Arc<dyn NativeStreams>> = match driver.zfs.flavour {
        Flavour::Kernel => Some(driver.clone()),
        Flavour::Fuse => None,
    };
    Ok(Store { native_streams: native, ..Store::new(driver) })
}

/// A pool on ZFS. The module documentation describes the layout. All clones of a `ZfsStore` value share one state.
#[derive(Debug, Clone)]
pub(crate) struct ZfsStore {
    zfs: Zfs,
    dataset_names: Names,
    /// Locked for reading to create a clone. Locked for writing to move or remove datasets that must have no clones.
    origins_lock: Arc<RwLock<()>>,
    /// Volumes on which an earlier call has left a multi-step change unfinished.
    unfinished_volumes: Arc<parking_lot::Mutex<BTreeSet<VolumeId>>>,
    /// Held while a volume's dataset is exchanged for another one.
    exchange_lock: Arc<Mutex<()>>,
    /// Temporary clones that are not read any more and can be destroyed.
    released_datasets: Arc<parking_lot::Mutex<Vec<Dataset>>>,
    /// Held while an image is unpacked, so that only one is unpacked at a time. Other images can be cloned meanwhile.
    unpack_lock: Arc<Mutex<()>>,
    /// True while the pool is known to have no backup bases (snapshots kept for incremental backups), which saves
    /// listing its snapshots.
    has_no_backup_bases: Arc<Mutex<bool>>,
    /// Block size in bytes of new volumes and images, unless they specify their own.
    block_size: Option<u64>,
}
