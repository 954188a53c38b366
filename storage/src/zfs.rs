//! Pools on ZFS: kernel OpenZFS, or zfs-fuse where the host has no module.
//!
//! ```text
//! <root>                       stamped: basalt:member, basalt:pool, basalt:state-dir; never mounted
//!   /images/<fingerprint>      unpacked once; complete if it has @readonly
//!   /instances/<id>            a clone of that snapshot (or empty), with rootfs/ or an ISO image;
//!                              stamped: basalt:{instance,epoch,owner,ready}
//!   /instances/<id>/disk       the disk of a virtual machine, or a block volume; without zvols a sparse file in <id>
//!   /instances/<id>@snap-<snapshot>      a snapshot; basalt:guid names its state if it holds a copy
//!   /instances/<id>@kept-<...>           with basalt:base: the state of the last backup of a disk, see [`bases`]
//!   /branches/<id>.<n>         former content of the volume, from before a restore to a snapshot that was not its
//!                              newest, with the snapshots taken until then; `.next` is about to become the volume,
//!                              after a restore or in place of an older volume
//!   /deleted/<...>             an image or volume that was removed while it had clones; destroyed with the last one
//!   /views/<...>               a clone of a snapshot that is being read, or a volume under construction; destroyed when
//!                              the pool is opened
//! ```
//!
//! Data is never copied here. The newest snapshot is restored by `rollback`. Any other is restored by making the volume
//! a clone of it, while the old dataset stays as a branch with all its snapshots. A copy is a clone, and so is each
//! snapshot that is copied along (a branch of the new volume). A snapshot that is removed while clones need it is
//! renamed to `@kept-*`, and destroyed with the last of them. zfs-fuse has no `.zfs` directory, so snapshots are also
//! read through clones. So is a volume that is sent in its current state: the receiver gets the state of one moment,
//! whatever is written meanwhile.
//!
//! `<root>` is a zpool of our own on a sparse file (the default) or on a given file or block device, or an existing
//! dataset. Volumes are `canmount=noauto`, have their mount point below the pool's directory, and are mounted on
//! demand. Our zpools are in no cache file: after a reboot they are imported when the pool is opened, and by nothing
//! else.
//!
//! Only commands and options that zfs-fuse 0.7 (2011) also supports are used, except in [`zvol`] and [`native`], which
//! it does not support; [`Flavour`] covers the other differences. [`argv`] and [`parse`] are pure.

mod argv;
mod bases;
mod branches;
mod build;
mod cut;
mod daemon;
mod follow;
mod images;
mod increment;
mod names;
mod native;
pub(crate) mod open;
mod parse;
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
use crate::{Error, Native, StorageHost, Store};
pub(crate) use daemon::probe;
pub(crate) use open::{grow, remove, take};

/// Opens the pool; imports or creates it if necessary.
pub(crate) async fn open(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<Store, Error> {
    let driver = Arc::new(open::open(host, name, config).await?);
    let native: Option<Arc<dyn Native>> = match driver.zfs.flavour {
        Flavour::Kernel => Some(driver.clone()),
        Flavour::Fuse => None,
    };
    Ok(Store { native, ..Store::new(driver) })
}

/// A pool on ZFS. The module documentation describes the layout. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct ZfsStore {
    zfs: Zfs,
    names: Names,
    /// Locked for reading to create clones, for writing to move or remove datasets without clones.
    origins_lock: Arc<RwLock<()>>,
    /// Volumes with an unfinished change of an earlier call.
    unfinished_volumes: Arc<parking_lot::Mutex<BTreeSet<VolumeId>>>,
    /// Held while a volume's dataset is exchanged for another one.
    exchange_lock: Arc<Mutex<()>>,
    /// Datasets of views that are no longer used and can be destroyed.
    released_views: Arc<parking_lot::Mutex<Vec<Dataset>>>,
    /// Only one image is unpacked at a time; others can be cloned meanwhile.
    unpack_lock: Arc<Mutex<()>>,
    /// Set while the pool is known to have no bases, which saves listing its snapshots.
    lacks_bases: Arc<Mutex<bool>>,
    /// Size of the blocks of new volumes and images, unless they have one of their own.
    block_size: Option<u64>,
}
