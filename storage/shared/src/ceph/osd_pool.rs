//! The OSD pool: its creation, its ownership marker, and its capacity.

use basalt_runtime::error_chain;
use basalt_storage::{Error, Space};
use serde::Deserialize;

use super::Ceph;
use super::programs::is_missing_osd_pool;
use crate::backend::{Backend, foreign_owner_message};

/// The marker is a RADOS object with an exclusive lock that never expires. The lock's description names the Basalt
/// storage pool and cluster that own the OSD pool.
pub(super) const MARKER_OBJECT: &str = "basalt.pool";
const MARKER_LOCK: &str = "owner";

/// Returns the text in the marker, if there is one.
pub(super) async fn read_marker(ceph: &Ceph) -> Result<Option<String>, Error> {
    #[derive(Deserialize)]
    struct Info {
        lockers: Vec<Locker>,
    }
    #[derive(Deserialize)]
    struct Locker {
        description: String,
    }
    let step = "read marker";
    // `run_as_probe` runs even while Ceph is marked as unreachable, and returns `None` if the object does not exist.
    let Some(json) = ceph.run_as_probe(step, ceph.rados_command(&["lock", "info", MARKER_OBJECT, MARKER_LOCK])).await?
    else {
        return Ok(None);
    };
    Ok(ceph.link.parse_json::<Info>(step, &json)?.lockers.pop().map(|locker| locker.description))
}

/// Checks that the OSD pool belongs to this Basalt storage pool, and marks it if it has no owner yet. If the storage
/// pool `is_new`, a missing OSD pool is created.
pub(super) async fn check_ownership(ceph: &Ceph, is_new: bool) -> Result<(), Error> {
    let own_marker = ceph.marker_text.as_str();
    let marker = match read_marker(ceph).await {
        Err(error) if is_new && is_missing_osd_pool(&error_chain(&error)) => create(ceph).await.map(|()| None)?,
        marker => marker?,
    };
    let refusal = |reason: &str| {
        Error::invalid(&ceph.link.error_context, format!("OSD pool {} {reason}", ceph.settings.osd_pool))
    };
    let marker = match marker {
        Some(marker) => marker,
        None => {
            if ceph.list_images().await?.iter().any(|image| image.starts_with("incus_") || image.starts_with("lxd_")) {
                return Err(refusal("belongs to Incus or LXD: choose another source"));
            }
            let lock_result = ceph.run(
                "mark pool",
                ceph.rados_command(&["lock", "get", MARKER_OBJECT, MARKER_LOCK, "--lock-description", own_marker]),
            );
            let lock_result = lock_result.await;
            // Read the marker even if taking the lock failed: another member may have taken it first.
            read_marker(ceph)
                .await?
                .ok_or_else(|| lock_result.err().unwrap_or_else(|| refusal("has lost its marker")))?
        }
    };
    let release_command = format!("rados --pool {} rm {MARKER_OBJECT}", ceph.settings.osd_pool);
    if marker == own_marker { Ok(()) } else { Err(refusal(&foreign_owner_message(&marker, &release_command))) }
}

async fn create(ceph: &Ceph) -> Result<(), Error> {
    let pool = &ceph.settings.osd_pool;
    let placement_groups = ceph.settings.placement_groups.to_string();
    match ceph.run("create OSD pool", ceph.ceph_command(&["osd", "pool", "create", pool, &placement_groups])).await {
        Err(error) if error_chain(&error).contains("EACCES") => {
            let reason = format!(
                "OSD pool {pool} does not exist, and client.{} may not create it: run `ceph osd pool create {pool}` and \
                 `rbd pool init {pool}`",
                ceph.settings.user
            );
            return Err(Error::invalid(&ceph.link.error_context, reason));
        }
        result => result?,
    };
    ceph.run("initialise OSD pool", ceph.rbd_command(&["pool", "init"])).await.map(drop)
}

pub(super) async fn read_space(ceph: &Ceph) -> Result<Space, Error> {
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
    let report: Report =
        ceph.link.parse_json(step, &ceph.run(step, ceph.ceph_command(&["df", "detail", "--format=json"])).await?)?;
    let name = ceph.settings.data_pool.as_ref().unwrap_or(&ceph.settings.osd_pool);
    let Some(Pool { stats, .. }) = report.pools.into_iter().find(|pool| pool.name == *name) else {
        return Ok(Space { total: 0, used: 0 });
    };
    let total = stats.stored.saturating_add(stats.max_avail);
    let total = if stats.quota_bytes > 0 { total.min(stats.quota_bytes) } else { total };
    Ok(Space { total, used: stats.stored.min(total) })
}
