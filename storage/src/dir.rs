//! The `dir` storage driver, which keeps a pool in a plain directory.
//!
//! ```text
//! <pool>/pool.json              the pool's stamp: the names of the pool and of the member that it belongs to
//!        instances/<id>/        volume.json (the stamp), rootfs/ or a disk, other files from the image
//!        snapshots/<id>/<snapshot>/   a copy of the volume's directory, with snapshot.json in place of volume.json
//!        snapshots/<id>.<epoch>/      used in place of snapshots/<id>/ by a volume that has replaced another one
//!        snapshots/<id>.<refresh>/    snapshots received in a refresh, until they join the volume's other snapshots
//!        images/<fingerprint>/  an unpacked image
//!        tmp/                   objects that are being created or removed
//! ```
//!
//! Every object is created in `tmp` and renamed into place once it is complete and on disk. It is renamed back to `tmp`
//! before it is removed. So after a crash all incomplete objects are in `tmp`, which is emptied when the pool is
//! opened. Snapshots are removed before their volume, and moved into place before their volume, so snapshots without a
//! volume are incomplete too.
//!
//! The size of a file system volume can be limited if the host's file system has [project quotas](project).
//!
//! Other drivers can reuse this layout on file systems that create, copy and remove whole [trees] atomically.
//!
//! Snapshots and copies share blocks with the volume if the file system supports reflinks, or if the volume's disk
//! consists of qcow2 [layers]. To restore or replace a volume, a new directory is built in `tmp`, and is then exchanged
//! atomically with the volume's directory.

mod build;
// Copies of a volume that are made while its guests run.
mod draft;
mod images;
mod layers;
mod limits;
// Moves complete volumes into place.
mod place;
// Size limits through the file system's project quotas, which are unrelated to Basalt's projects.
mod project;
mod rename;
mod snapshots;
mod stamp;
mod store;
mod streams;
mod temp;
mod trees;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use basalt_layers::LayerSwitcher;
use basalt_model::{MemberName, PoolName, keys};
use basalt_runtime::{CommandRunner, block_in_place, fs, spawn_blocking};

use self::draft::PeriodicDraftCache;
use self::layers::ChainLocks;
use self::temp::UnusedDirectories;
use crate::memory::LocationRecord;
use crate::{Error, StorageHost};
pub(crate) use limits::Limits;
use stamp::PoolStamp;
pub use store::make_empty;
use trees::PlainDirectories;
pub(crate) use trees::{Capabilities, Trees};

/// Subdirectories of a pool and their modes. Only `instances` is searchable by other users, because guests run under
/// unprivileged host ids and must reach their volumes.
const DIRECTORIES: [(&str, u32); 4] = [("instances", 0o711), ("snapshots", 0o700), ("images", 0o700), ("tmp", 0o700)];

/// The directory that holds a pool.
#[derive(Debug, Clone)]
pub(crate) struct PoolBase {
    pub(crate) path: PathBuf,
    /// Whether the pool is in the state directory, or on a loop file there.
    pub(crate) is_in_state_dir: bool,
    /// The loop file or device with the pool's file system, if that is mounted only for this pool.
    pub(crate) disk: Option<PathBuf>,
    /// Detects the capabilities of the file system at a path.
    pub(crate) detect_capabilities: fn(&Path) -> io::Result<Capabilities>,
}

impl PoolBase {
    /// Where the pool's data is.
    pub(crate) fn data_path(&self) -> &Path {
        self.disk.as_deref().unwrap_or(&self.path)
    }

    /// Returns the file that agents lock while they use the pool. This is the stamp, unless the pool has its own disk.
    /// The disk itself is then locked, because an open stamp would keep its file system from being unmounted.
    fn lock_file(&self) -> PathBuf {
        self.disk.clone().unwrap_or_else(|| PoolStamp::path(&self.path))
    }
}

/// Opens the pool; creates it if it does not exist.
pub(crate) async fn open(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<DirStore, Error> {
    open_in(host, name, configured_base(host, name, config)?).await
}

/// Opens the pool in this directory; creates it if it does not exist.
pub(crate) async fn open_in(host: &StorageHost, name: &PoolName, base: PoolBase) -> Result<DirStore, Error> {
    let stamp = PoolStamp { pool: name.clone(), member: host.member_name.clone() };
    let pool = name.clone();
    let location = LocationRecord::new(host, name, base.data_path());
    let host = host.clone();
    spawn_blocking("open pool", move || {
        prepare(&base, &stamp, &location)?;
        let store = DirStore::open(pool, &base, host)?;
        location.save().map(|()| store)
    })
    .await?
}

/// Removes the pool unless it holds volumes.
pub(crate) async fn remove(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let base = configured_base(host, name, config)?;
    let directory = base.is_in_state_dir.then(|| base.path.clone());
    match (remove_from(host, name, base).await?, directory) {
        (true, Some(directory)) => {
            fs::remove_dir(directory).map_err(|error| Error::io(format!("pool {name}"), "remove", error))
        }
        (true, None) | (false, _) => Ok(()),
    }
}

/// Removes the pool from this directory unless it holds volumes. Returns whether the pool existed.
pub(crate) async fn remove_from(host: &StorageHost, name: &PoolName, base: PoolBase) -> Result<bool, Error> {
    let stamp = PoolStamp { pool: name.clone(), member: host.member_name.clone() };
    let location = LocationRecord::new(host, name, base.data_path());
    spawn_blocking("remove pool", move || remove_directories(&base, &stamp, &location)).await?
}

fn configured_base(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<PoolBase, Error> {
    let detect_capabilities = PlainDirectories::capabilities;
    match keys::pool::SOURCE.text(config) {
        None => Ok(PoolBase { path: host.pool_dir(name), is_in_state_dir: true, disk: None, detect_capabilities }),
        Some(source) if Path::new(source).is_absolute() && Path::new(source) != Path::new("/") => {
            Ok(PoolBase { path: source.into(), is_in_state_dir: false, disk: None, detect_capabilities })
        }
        Some(source) => Err(Error::invalid(
            format!("pool {name}"),
            format!("source {source:?} is not an absolute path to a directory"),
        )),
    }
}

/// The pools in a state directory, each with the name of the member under which it was created.
pub(crate) fn pools_in_state_dir(state_dir: &Path) -> io::Result<Vec<(PoolName, MemberName)>> {
    let pools = match fs::read_dir(state_dir.join("storage-pools")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut stamped_pools = Vec::new();
    for pool in pools {
        stamped_pools.extend(PoolStamp::read_if_valid(&pool?.path())?.map(|stamp| (stamp.pool, stamp.member)));
    }
    Ok(stamped_pools)
}

/// Assigns the pool to this member, unless the member named in the pool's stamp still uses it.
pub(crate) async fn take_over(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    take_over_from(host, name, configured_base(host, name, config)?).await
}

/// Like [`take_over`], for the pool in `base`.
pub(crate) async fn take_over_from(host: &StorageHost, name: &PoolName, base: PoolBase) -> Result<(), Error> {
    let stamp = PoolStamp { pool: name.clone(), member: host.member_name.clone() };
    spawn_blocking("take over pool", move || take_over_directory(&base, &stamp)).await?
}

fn take_over_directory(base: &PoolBase, stamp: &PoolStamp) -> Result<(), Error> {
    let lock_file = base.lock_file();
    let base = &base.path;
    let error_context = format!("pool {}", stamp.pool);
    let io_error = |error: io::Error| Error::io(error_context.clone(), "take over", error);
    let existing_stamp = match PoolStamp::read(base).map_err(io_error)? {
        Some(existing_stamp) if existing_stamp == *stamp => return Ok(()),
        Some(existing_stamp) if existing_stamp.pool == stamp.pool => existing_stamp,
        Some(existing_stamp) => {
            return Err(Error::invalid(
                error_context,
                format!("{} holds pool {}", base.display(), existing_stamp.pool),
            ));
        }
        None => return Err(Error::not_found(format!("a Basalt pool in {}", base.display()))),
    };
    match stamp::is_locked(&lock_file).map_err(io_error)? {
        true => Err(Error::Busy {
            object: error_context,
            why: format!("member {} uses {}", existing_stamp.member, base.display()),
        }),
        false => stamp.write(base).map_err(io_error),
    }
}

/// Creates the pool's stamp and directories where they are missing. Refuses a directory that holds other data. Also
/// refuses to create the pool again if `location`, a record in the state directory, shows that the pool has existed
/// here: its disk is then missing or not mounted.
fn prepare(base: &PoolBase, stamp: &PoolStamp, location: &LocationRecord) -> Result<(), Error> {
    let io_error = |error: io::Error| Error::io(format!("pool {}", stamp.pool), "make directories", error);
    let is_in_state_dir = base.is_in_state_dir;
    let base = &base.path;
    let existing_stamp = PoolStamp::read(base).map_err(io_error)?;
    if existing_stamp.is_none() {
        location.check_not_lost()?;
    }
    make_directory(base, 0o711).map_err(io_error)?;
    match existing_stamp {
        Some(existing_stamp) if existing_stamp == *stamp => {}
        // A pool inside the state directory belongs to this member, even if its stamp has another member name.
        Some(existing_stamp) if is_in_state_dir && existing_stamp.pool == stamp.pool => {
            stamp.write(base).map_err(io_error)?
        }
        Some(existing_stamp) => {
            let reason = format!("belongs to pool {} of member {}", existing_stamp.pool, existing_stamp.member);
            return Err(Error::invalid(format!("pool {}", stamp.pool), format!("{} {reason}", base.display())));
        }
        // The stamp is written before the directories are created, so a crash can leave only the stamp's temporary
        // file. Any other entry is foreign data.
        None if unexpected_entry(base, PoolStamp::is_stamp_file).map_err(io_error)?.is_some() => {
            let reason = format!("{} is not empty and not a Basalt pool", base.display());
            return Err(Error::invalid(format!("pool {}", stamp.pool), reason));
        }
        None => stamp.write(base).map_err(io_error)?,
    }
    for (directory, mode) in DIRECTORIES {
        make_directory(&base.join(directory), mode).map_err(io_error)?;
    }
    Ok(())
}

/// Returns an unexpected entry of a directory, if any. `lost+found` is ignored, as every new ext4 has it.
fn unexpected_entry(directory: &Path, is_known: impl Fn(&OsStr) -> bool) -> io::Result<Option<OsString>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name != "lost+found" && !is_known(&name) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether a name in the pool's directory belongs to the pool's layout.
fn is_layout_entry(name: &OsStr) -> bool {
    DIRECTORIES.iter().any(|(directory, _)| name == *directory) || PoolStamp::is_stamp_file(name)
}

fn remove_directories(base: &PoolBase, stamp: &PoolStamp, location: &LocationRecord) -> Result<bool, Error> {
    let PoolBase { path: base, is_in_state_dir, detect_capabilities, .. } = base;
    let error_context = format!("pool {}", stamp.pool);
    let io_error = |error: io::Error| Error::io(error_context.clone(), "remove", error);
    let existing_stamp = PoolStamp::read(base).map_err(io_error)?;
    if existing_stamp.as_ref().is_some_and(|existing_stamp| {
        existing_stamp != stamp && !(*is_in_state_dir && existing_stamp.pool == stamp.pool)
    }) {
        return Err(Error::invalid(error_context, format!("{} belongs to another pool", base.display())));
    }
    // Check for volumes even if there is no stamp, as somebody may have removed the stamp.
    let has_volumes = match fs::read_dir(base.join("instances")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        entries => entries.map_err(io_error)?.next().is_some(),
    };
    if has_volumes && (*is_in_state_dir || existing_stamp.is_some()) {
        return Err(Error::Busy { object: error_context, why: "it holds volumes".into() });
    }
    // A pool in the state directory is removed entirely, so it must contain no foreign files.
    if *is_in_state_dir && let Some(name) = unexpected_entry(base, is_layout_entry).map_err(io_error)? {
        let reason = format!("{} is not part of it: move that elsewhere first", base.join(name).display());
        return Err(Error::Busy { object: error_context, why: reason });
    }
    location.forget()?;
    if existing_stamp.is_none() {
        return Ok(false);
    }
    let trees = detect_capabilities(base).map_err(io_error)?.tree_operations;
    for (directory, _) in DIRECTORIES {
        trees.remove(&base.join(directory)).map_err(io_error)?;
    }
    // Remove the stamp last, so that a retry still recognises the directory.
    PoolStamp::remove(base).map_err(io_error)?;
    Ok(true)
}

/// Creates a directory with its parents. If the directory exists, only its mode is set.
pub fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    block_in_place(|| {
        use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
        std::fs::DirBuilder::new().recursive(true).mode(0o711).create(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
    })
}

/// A pool in a directory. The module documentation describes the layout.
#[derive(Debug, Clone)]
pub(crate) struct DirStore {
    inner: Arc<DirStoreInner>,
    /// The lock that keeps agents with other state directories from taking over the pool. It is `None` if locking has
    /// failed, as it does on some network file systems.
    _lock: Option<Arc<File>>,
}

/// The state that all clones of a `DirStore` share.
#[derive(Debug)]
struct DirStoreInner {
    pool: PoolName,
    pool_directory: PathBuf,
    /// Whether the pool's file system supports idmapped mounts.
    supports_idmap_mounts: bool,
    /// Whether the pool is on the same disk as the state directory.
    is_on_state_disk: bool,
    /// Device number of the pool's file system.
    device_number: Option<u64>,
    runner: Arc<dyn CommandRunner>,
    /// Switches running VMs to new qcow2 layers.
    layer_switcher: Option<Arc<dyn LayerSwitcher>>,
    /// Serialises the changes of each volume's chains of qcow2 layers.
    chain_locks: ChainLocks,
    /// Number of the next directory in `tmp`.
    next_temp_number: AtomicU64,
    /// Temporary directories that await removal.
    unused_directories: UnusedDirectories,
    /// Files that are kept between periodic copies of running volumes, so that the next copy is incremental.
    periodic_draft_cache: PeriodicDraftCache,
    capabilities: Capabilities,
}
