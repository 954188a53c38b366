//! The OSD pool: its creation, the marker that says whose it is, and its capacity.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use basalt_model::PoolName;
use basalt_runtime::chain;
use basalt_storage::{Error, Space};
use serde::Deserialize;

use crate::programs::{Ceph, is_without_pool};
use crate::{CephPool, Member, images, lock};

/// An object with a lock that never expires, and whose description names the owner. Only one party can take a lock.
const MARKER: &str = "basalt.pool";
const LOCK: &str = "owner";
/// How long the figures of a pool are valid, and those of a full one.
const VALID: Duration = Duration::from_secs(60);
const VALID_IF_FULL: Duration = Duration::from_secs(5);

/// Returns the text in the marker.
pub(crate) fn owner(member: &Member, name: &PoolName) -> String {
    format!("pool {name} of Basalt cluster {}", member.cluster)
}

/// Returns the text in the marker, if there is one.
async fn marked(ceph: &Ceph) -> Result<Option<String>, Error> {
    #[derive(Deserialize)]
    struct Info {
        lockers: Vec<Locker>,
    }
    #[derive(Deserialize)]
    struct Locker {
        description: String,
    }
    let step = "read marker";
    let Some(json) = ceph.probe(step, ceph.rados(&["lock", "info", MARKER, LOCK])).await? else { return Ok(None) };
    Ok(ceph.parse::<Info>(step, &json)?.lockers.pop().map(|locker| locker.description))
}

/// Checks that the OSD pool is the owner's. If it `is_new` to this member, it may be created.
pub(crate) async fn prepare(ceph: &Ceph, owner: &str, is_new: bool) -> Result<(), Error> {
    let found = match marked(ceph).await {
        Err(error) if is_new && is_without_pool(&chain(&error)) => create(ceph).await.map(|()| None)?,
        found => found?,
    };
    let refused = |why: &str| Error::invalid(&ceph.place, format!("OSD pool {} {why}", ceph.settings.osd_pool));
    let found = match found {
        Some(found) => found,
        None => {
            if ceph.images().await?.iter().any(|image| image.starts_with("incus_") || image.starts_with("lxd_")) {
                return Err(refused("belongs to Incus or LXD: choose another source"));
            }
            let taken = ceph.run("mark pool", ceph.rados(&["lock", "get", MARKER, LOCK, "--lock-description", owner]));
            let taken = taken.await;
            // Another member may have been first.
            marked(ceph).await?.ok_or_else(|| taken.err().unwrap_or_else(|| refused("has lost its marker")))?
        }
    };
    if found == owner { Ok(()) } else { Err(refused(&format!("belongs to {found}: choose another source"))) }
}

async fn create(ceph: &Ceph) -> Result<(), Error> {
    let (pool, groups) = (&ceph.settings.osd_pool, ceph.settings.placement_groups.to_string());
    match ceph.run("create OSD pool", ceph.mon(&["osd", "pool", "create", pool, &groups])).await {
        Err(error) if chain(&error).contains("EACCES") => {
            let why = format!(
                "OSD pool {pool} does not exist, and client.{} may not create it: run `ceph osd pool create {pool}` and \
                 `rbd pool init {pool}`",
                ceph.settings.user
            );
            return Err(Error::invalid(&ceph.place, why));
        }
        created => created?,
    };
    ceph.run("initialise OSD pool", ceph.rbd(&["pool", "init"])).await.map(drop)
}

/// Removes all that is the owner's. Every member does so, and one may be late: the OSD pool therefore stays, as it may be in
/// use again by then.
pub(crate) async fn remove(ceph: &Ceph, owner: &str) -> Result<(), Error> {
    match remove_marked(ceph, owner).await {
        Err(error) if is_without_pool(&chain(&error)) => Ok(()),
        removed => removed,
    }
}

async fn remove_marked(ceph: &Ceph, owner: &str) -> Result<(), Error> {
    if marked(ceph).await?.as_deref() != Some(owner) {
        return Ok(());
    }
    let found = ceph.images().await?;
    if found.iter().any(|image| image.starts_with("vol.")) {
        return Err(Error::Busy { what: ceph.place.clone(), why: "it holds volumes".into() });
    }
    for fingerprint in images::fingerprints(&found) {
        images::destroy(ceph, &fingerprint).await?;
    }
    ceph.run_if_exists("remove marker", ceph.rados(&["rm", MARKER])).await.map(drop)
}

/// The last figures of a pool, and when they expire.
#[derive(Debug, Default)]
pub(crate) struct Capacity {
    known: Mutex<Option<(Space, Instant)>>,
    measuring: tokio::sync::Mutex<()>,
}

/// Without a manager daemon, Ceph has no figures.
fn is_full(space: Space) -> bool {
    space.total > 0 && space.used >= space.total
}

impl CephPool {
    /// Returns the capacity. This is also the probe that finds out when Ceph responds again.
    pub(crate) async fn measure(&self) -> Result<Space, Error> {
        let _alone = match self.capacity.measuring.try_lock() {
            Ok(alone) => alone,
            Err(_) => {
                self.ceph.check_reachable()?;
                self.capacity.measuring.lock().await
            }
        };
        let known = lock(&self.capacity.known).filter(|(_, until)| Instant::now() < *until);
        if let Some((space, _)) = known.filter(|_| !self.ceph.is_unreachable()) {
            return Ok(space);
        }
        // The monitors alone would answer without any OSD.
        marked(&self.ceph).await?;
        let space = read_space(&self.ceph).await?;
        let valid = if is_full(space) { VALID_IF_FULL } else { VALID };
        *lock(&self.capacity.known) = Some((space, Instant::now() + valid));
        Ok(space)
    }

    /// Refuses new data in a full pool, where writes would hang.
    pub(crate) async fn check_space(&self) -> Result<(), Error> {
        self.ceph.check_reachable()?;
        if !is_full(self.measure().await?) {
            return Ok(());
        }
        let source = "the OSD pool is full or at its quota".into();
        Err(Error::NoSpace { place: self.ceph.place.clone(), step: "create image or snapshot".into(), source })
    }
}

async fn read_space(ceph: &Ceph) -> Result<Space, Error> {
    #[derive(Deserialize)]
    struct Report {
        pools: Vec<Pool>,
    }
    #[derive(Deserialize)]
    struct Pool {
        name: String,
        stats: Stats,
    }
    #[derive(Deserialize)]
    struct Stats {
        stored: u64,
        max_avail: u64,
        quota_bytes: u64,
    }
    let step = "measure pool";
    let report: Report = ceph.parse(step, &ceph.run(step, ceph.mon(&["df", "detail", "--format=json"])).await?)?;
    let name = ceph.settings.data_pool.as_ref().unwrap_or(&ceph.settings.osd_pool);
    let Some(Pool { stats, .. }) = report.pools.into_iter().find(|pool| pool.name == *name) else {
        return Ok(Space { total: 0, used: 0 });
    };
    let total = stats.stored.saturating_add(stats.max_avail);
    let total = if stats.quota_bytes > 0 { total.min(stats.quota_bytes) } else { total };
    Ok(Space { total, used: stats.stored.min(total) })
}
