//! Requests for snapshots of any volume: the default name and expiry.

use basalt_model::volume::Volume;
use basalt_model::{Command, SnapshotId, SnapshotName, Timestamp};
use basalt_port::clock;
use basalt_scheduler::snapshot_name;

use crate::call::Call;
use crate::error::{Error, refuse};
use crate::wait;

/// Number of generated names to try if other requests take them first.
const NAME_TRIES: usize = 20;

#[derive(Clone)]
pub(crate) struct NewSnapshot {
    pub(crate) id: SnapshotId,
    pub(crate) name: SnapshotName,
    pub(crate) at: Timestamp,
    pub(crate) expires_at: Timestamp,
}

/// Proposes the `command` for a snapshot. An empty name follows `snapshots.pattern`, and a missing expiry
/// `snapshots.expiry`.
pub(crate) async fn propose(
    call: &Call,
    volume: Volume<'_>,
    name: &str,
    expires_at: Option<&str>,
    command: impl Fn(NewSnapshot) -> Command,
) -> Result<NewSnapshot, Error> {
    refuse(wait::lost_owner(&call.view, volume.id))?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let at = clock::now();
    let expires_at = match expires_at {
        Some(text) => clock::parse(text).map_err(|e| Error::invalid("expires_at", e))?,
        None => snapshot_name::expiry(volume, at).map_err(|e| Error::invalid("config.snapshots.expiry", e))?,
    };
    for _ in 0..NAME_TRIES {
        let chosen = if name.is_empty() {
            let view = call.tasks.cluster.linearizable().await?;
            let next = snapshot_name::name(Volume { state: &view, ..volume }, at);
            next.map_err(|e| Error::invalid("config.snapshots.pattern", e))?
        } else {
            SnapshotName::new(name).map_err(|e| Error::invalid("name", e))?
        };
        let new = NewSnapshot { id, name: chosen, at, expires_at };
        match call.propose(command(new.clone())).await {
            Err(Error::Conflict(_)) if name.is_empty() => {}
            proposed => return proposed.map(|_| new),
        }
    }
    Err(Error::Unavailable("all generated snapshot names were already taken: specify a name".into()))
}
