//! Pools of RBD images in a Ceph cluster, which all members share. `node/docs/ceph.md` is the manual.
//!
//! ```text
//!   in Ceph     vol.<id>               a RADOS object, the register: manifests, holders, clients, small files
//!               vol.<id>.e<epoch>.<n>  RBD images: the current one, and earlier ones that still have snapshots
//!               img.<fingerprint>      the same for an unpacked image
//!   on a host   records/<id>.json      the volumes that this member holds, with their manifests
//!               volumes/<id>/          a mounted ext4, or the small files of a disk
//!               devices/<id>/          the export of the current image, or its description for QEMU
//!               tmp/<n>/               the same for an image that is being built or viewed
//! ```
//!
//! **Invariants.** A client is recorded in the register before it writes. A claim fences all recorded clients of earlier
//! holders before the volume is used. Only guests change an image in place: everything else makes a new image, and commits
//! a manifest that names it. Images are removed only after a commit has shown that nobody has claimed the volume since.
//! Data is destroyed only with the consent of the [`Custodian`].
//!
//! **Failure.** Every call can be repeated after a crash or an error. `list` and `find` answer from the local records.
//! After a timeout, calls fail at once until a probe succeeds.

mod attach;
mod build;
mod claim;
mod clients;
mod commit;
mod draft;
mod export;
mod fence;
mod files;
mod images;
mod manifest;
mod osd_pool;
mod programs;
mod rbd;
mod records;
mod register;
mod scratch;
mod settings;
mod snapshots;
mod upkeep;
mod volumes;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use async_trait::async_trait;
use basalt_model::volume::Custody;
use basalt_model::{Epoch, NodeId, PoolName, VolumeId};
use basalt_runtime::{CommandRunner, Invocation, KeyedLocks, Task, chain, ignore_missing, spawn, spawn_blocking};
use basalt_storage::{Error, StorageHost, make_directory};
use uuid::Uuid;

use programs::Ceph;
use records::Records;
use settings::Settings;

/// What the cluster says about the volumes of one pool.
#[async_trait]
pub trait Custodian: Send + Sync + Debug {
    /// Returns what this member may do with a volume, from a state that may be out of date.
    fn custody(&self, id: VolumeId) -> Custody;

    /// The same, as a quorum knows it now.
    async fn confirm(&self, id: VolumeId) -> Result<Custody, Error>;

    /// Whether another member can be expected to release its volumes by itself.
    fn can_release(&self, node: NodeId) -> bool;

    /// Whether no guest runs with the volume, or is about to.
    fn is_idle(&self, id: VolumeId) -> bool;
}

/// The member that opens a pool.
#[derive(Debug, Clone)]
pub struct Member {
    pub cluster: Uuid,
    pub node: NodeId,
    pub custodian: Arc<dyn Custodian>,
    /// A configuration file in place of that of the default Ceph cluster.
    pub conf: Option<String>,
}

/// An open pool. A process must have only one for each directory.
#[derive(Debug)]
pub struct CephPool {
    this: Weak<Self>,
    ceph: Ceph,
    member: Member,
    /// The pool's directory on this host.
    base: PathBuf,
    records: Arc<Records>,
    locks: KeyedLocks<VolumeId>,
    scratch: scratch::Registry,
    capacity: osd_pool::Capacity,
    activity: Mutex<BTreeMap<VolumeId, upkeep::Activity>>,
    _upkeep: Task<()>,
}

impl CephPool {
    /// Opens a pool, and creates it if it does not exist.
    pub async fn open(
        host: &StorageHost,
        name: &PoolName,
        config: &BTreeMap<String, String>,
        member: Member,
    ) -> Result<Arc<Self>, Error> {
        let ceph = Ceph::new(host, name, Settings::of(name, config, &member)?);
        let directory = host.pool_dir(name);
        let records = Records::read(directory.join("records")).map_err(|error| ceph.failed("read records", error))?;
        osd_pool::prepare(&ceph, &osd_pool::owner(&member, name), records.all().is_empty()).await?;
        let prepare = move || {
            // Guests with other ids pass through `volumes`.
            for (name, mode) in [("records", 0o700), ("volumes", 0o711), ("devices", 0o700), ("tmp", 0o700)] {
                make_directory(&directory.join(name), mode)?;
            }
            // Paths are compared with those of mounts.
            directory.canonicalize()
        };
        let base = ceph.blocking("make directories", prepare).await?;
        let pool = Arc::new_cyclic(|this: &Weak<Self>| CephPool {
            this: this.clone(),
            ceph,
            member,
            base,
            records: Arc::new(records),
            locks: KeyedLocks::default(),
            scratch: scratch::Registry::default(),
            capacity: osd_pool::Capacity::default(),
            activity: Mutex::default(),
            _upkeep: spawn("ceph pool", upkeep::run(this.clone())),
        });
        pool.adopt_leftovers()?;
        Ok(pool)
    }

    /// Whether it was opened with these keys.
    pub fn has_config(&self, name: &PoolName, config: &BTreeMap<String, String>) -> bool {
        Settings::of(name, config, &self.member).is_ok_and(|settings| settings == self.ceph.settings)
    }

    /// Whether this member holds a volume, or has joined it.
    pub fn has_volume(&self, id: VolumeId) -> bool {
        self.records.get(id).is_some()
    }

    /// Returns the epoch under which it does.
    pub fn epoch(&self, id: VolumeId) -> Option<Epoch> {
        self.records.get(id).map(|record| record.epoch)
    }

    fn arc(&self) -> Arc<Self> {
        self.this.upgrade().expect("a pool exists only in its Arc")
    }
}

/// Removes a pool with its unpacked images. Refused while it has volumes; a missing pool is a success.
pub async fn remove(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
    member: Member,
) -> Result<(), Error> {
    let (ceph, directory) = (Ceph::new(host, name, Settings::of(name, config, &member)?), host.pool_dir(name));
    let records = Records::read(directory.join("records")).map_err(|error| ceph.failed("read records", error))?;
    if !records.all().is_empty() {
        return Err(Error::Busy { what: ceph.place, why: "this member still has volumes of it".into() });
    }
    osd_pool::remove(&ceph, &osd_pool::owner(&member, name)).await?;
    // Not recursively: something may still be mounted there.
    let remove = move || {
        let all = ["records", "volumes", "devices", "tmp", ""].map(|name| directory.join(name));
        all.iter().try_for_each(|directory| ignore_missing(std::fs::remove_dir(directory)))
    };
    ceph.blocking("remove directories", remove).await
}

/// Returns the version of Ceph's programs, or why this host cannot use the driver.
pub async fn probe(runner: &dyn CommandRunner) -> Result<String, String> {
    let output = runner.run(Invocation::new("rbd").arg("--version")).await.map_err(|error| chain(&error))?;
    let version = output.text().split_whitespace().nth(2).map(str::to_owned);
    version.ok_or_else(|| "rbd does not print its version".to_owned())
}

impl Ceph {
    fn failed(&self, step: &str, error: io::Error) -> Error {
        Error::io(&self.place, step, error)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        step: &'static str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        spawn_blocking(step, work).await?.map_err(|error| self.failed(step, error))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a part of a name that no other object has.
fn unique() -> String {
    format!("{:012x}", Uuid::new_v4().as_u128() & 0xffff_ffff_ffff)
}
