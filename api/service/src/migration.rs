//! Copies to and from other servers: what instances and storage volumes have in common.
//!
//! ```text
//!          who connects                  source                          target
//!  pull    target to source              websocket operation             POST with its URL and secrets
//!  push    source to target              POST with its URL and secrets   websocket operation
//!  relay   the client, to both           websocket operation             websocket operation
//! ```

pub(crate) mod payload;
pub(crate) mod receive;

use std::sync::OnceLock;

use basalt_model::volume::Volume;
use basalt_model::{ClusterState, SnapshotName, Timestamp};
use basalt_port::PortError;
use basalt_port::migration::{Incoming, Offered, Peer, ProgressSink, Transport};
use basalt_port::remote::ServerPolicy;
use basalt_types::operation::Class;
use basalt_types::volume::Target;
use futures_util::FutureExt;
use serde_json::{Map, json};
use uuid::Uuid;

use crate::call::Call;
use crate::error::Error;
use crate::identity::lease::Lease;
use crate::operation::{Handle, New};
use crate::outcome::Outcome;
use crate::{incomplete_copies, volume_resource};

/// Metadata key in which clients look for progress.
const PROGRESS: &str = "fs_progress";

/// Names of the two websockets of an operation.
const CONTROL: &str = "control";

const FILES: &str = "fs";

/// Returns the operation of another server that `field` of a request names.
///
/// # Errors
/// A secret is missing, or this member may not connect to the server.
fn peer(call: &Call, field: &str, target: Target) -> Result<Peer, Error> {
    let Target { operation, certificate, mut secrets } = target;
    let mut secret = |name: &str| {
        let found = secrets.remove(name).filter(|secret| !secret.is_empty());
        found.ok_or_else(|| Error::invalid(format!("{field}.secrets"), format!("has no {name}")))
    };
    // `lxc` copies a volume between members as if they were two servers. The connection has no client certificate, so it
    // reaches only what the caller can reach itself: the websockets whose secrets it has.
    let policy = if is_own_operation(&call.view, &operation) { ServerPolicy::default() } else { call.server_policy()? };
    let peer = Peer { operation, certificate, control: secret(CONTROL)?, files: secret(FILES)?, policy };
    call.ports.migrations.check(&peer)?;
    Ok(peer)
}

/// Whether `url` is exactly that of an operation at the API address of a member of this cluster.
fn is_own_operation(state: &ClusterState, url: &str) -> bool {
    let parts = url.strip_prefix("https://").and_then(|rest| rest.split_once("/1.0/operations/"));
    let Some((address, id)) = parts else { return false };
    Uuid::parse_str(id).is_ok() && state.members.values().any(|member| member.announced.api_address == address)
}

/// Lets another server, or its client, connect to an operation that is about to start. Only the response has the secrets.
fn await_connection(handle: &Handle) -> Transport {
    let (secret, control) = handle.socket();
    handle.private(CONTROL, json!(secret));
    let (secret, files) = handle.socket();
    handle.private(FILES, json!(secret));
    Transport::Awaited { control, files }
}

/// Runs `work`, and aborts it if the caller loses its permissions.
async fn while_permitted<T>(lease: &Lease, work: impl Future<Output = Result<T, PortError>>) -> Result<T, PortError> {
    tokio::select! {
        done = work => done,
        () = lease.ended() => Err(PortError::Unavailable("the permissions of the client that requested the copy have changed".into())),
    }
}

/// Shows the progress of a transfer in its operation.
fn reporter(handle: &Handle) -> Box<ProgressSink> {
    let handle = handle.clone();
    Box::new(move |text| handle.progress(PROGRESS, text))
}

/// Sends a volume in an operation: to `target`, or to whoever connects. See [`payload::of`] for `snapshot` and `alone`.
pub(crate) fn send(
    call: &Call,
    volume: Volume<'_>,
    snapshot: Option<&str>,
    alone: bool,
    target: Option<Target>,
) -> Outcome {
    let payload = payload::of(&call.view, volume, snapshot, alone)?;
    let description = if volume.instance().is_some() { "Migrating instance" } else { "Migrating storage volume" };
    let new = volume_resource::operation(call, description, volume);
    let peer = target.map(|target| peer(call, "target", target)).transpose()?;
    let class = if peer.is_some() { Class::Task } else { Class::Websocket };
    let lease = call.lease();
    call.start(New { class, may_cancel: true, ..new }, |call, handle| {
        let way = match peer {
            Some(peer) => Transport::Dialled(peer),
            None => await_connection(&handle),
        };
        async move {
            let notify = reporter(&handle);
            let volume = payload.volume;
            let omission = OnceLock::new();
            let omits = |what: String| {
                omission.get_or_init(|| what.clone());
                incomplete_copies::record(call.tasks.clone(), volume, what).boxed()
            };
            let sent = while_permitted(&lease, call.ports.migrations.send(way, payload, &*notify, &omits)).await;
            let omission = omission.get();
            if omission.is_some() {
                incomplete_copies::record_end(&call.tasks, volume).await;
            }
            sent?;
            Ok(Map::from_iter(omission.map(|what| ("warning".to_owned(), json!(format!("the copy lacks {what}"))))))
        }
    })
}

/// Which side opens the connection for an incoming copy.
#[derive(Debug)]
pub(crate) enum Mode {
    /// This member connects to the other server.
    Pull(Peer),
    /// The other server connects to this member, or a client connects both.
    Push,
}

impl Mode {
    /// Reads the mode from the source of a request.
    pub(crate) fn of(call: &Call, mode: &str, source: Target) -> Result<Self, Error> {
        match mode {
            "pull" | "" => peer(call, "source", source).map(Mode::Pull),
            "push" => Ok(Mode::Push),
            other => Err(Error::invalid("source.mode", format!("{other:?} is neither pull nor push"))),
        }
    }
}

/// Notifies the other server if the records for what it sends could not be created.
async fn or_refuse<T>(incoming: Box<dyn Incoming>, begun: Result<T, Error>) -> Result<(Box<dyn Incoming>, T), Error> {
    match begun {
        Ok(begun) => Ok((incoming, begun)),
        Err(error) => {
            incoming.end(Some(error.to_string())).await;
            Err(error)
        }
    }
}

/// Whether an offered snapshot is the same as a local one. Other programs give its time in whole seconds, or not at
/// all.
pub(crate) fn is_same(offered: &Offered, name: &str, created_at: Timestamp) -> bool {
    const SECOND: u64 = 1_000_000;
    let has_time = match offered.created_at {
        Timestamp::NEVER => true,
        Timestamp(at) if at.is_multiple_of(SECOND) => at / SECOND == created_at.0 / SECOND,
        exact => exact == created_at,
    };
    has_time && snapshot_name(&offered.name).is_ok_and(|known| known.as_str() == name)
}

/// Returns the offered snapshots that are missing locally, and the local ones that the other server does not have. With
/// `exclude_older`, snapshots older than the newest common one do not count as missing.
pub(crate) fn compare_snapshots<'a>(
    offered: Vec<Offered>,
    held: impl Iterator<Item = &'a basalt_model::snapshot::AnySnapshot>,
    exclude_older: bool,
) -> (Vec<Offered>, Vec<basalt_model::SnapshotId>) {
    let (common, obsolete): (Vec<_>, Vec<_>) = held
        .filter(|held| held.is_ready())
        .partition(|held| offered.iter().any(|offered| is_same(offered, held.name.as_str(), held.created_at)));
    let newest = if exclude_older { common.iter().map(|held| held.created_at).max() } else { None };
    let is_missing = |offered: &Offered| {
        let is_newer = |newest| offered.created_at == Timestamp::NEVER || offered.created_at > newest;
        !common.iter().any(|held| is_same(offered, held.name.as_str(), held.created_at)) && newest.is_none_or(is_newer)
    };
    (offered.into_iter().filter(is_missing).collect(), obsolete.iter().map(|held| held.id).collect())
}

/// Converts the name of a snapshot from another server, replacing invalid characters with hyphens.
pub(crate) fn snapshot_name(old: &str) -> Result<SnapshotName, Error> {
    let fits = |char: char| char.is_ascii_alphanumeric() || "-_.:+".contains(char);
    let name: String = old.chars().map(|char| if fits(char) { char } else { '-' }).collect();
    SnapshotName::new(name).map_err(|why| Error::invalid("snapshots", format!("{old:?} {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_is_retaken_within_a_second_is_another_one() {
        let same = |at| is_same(&Offered { name: "s".into(), created_at: Timestamp(at) }, "s", Timestamp(7_000_100));
        assert_eq!([7_000_100, 7_000_200, 7_000_000, 8_000_000].map(same), [true, false, true, false]);
    }

    #[test]
    fn a_snapshot_is_known_by_its_name_and_second() {
        let offered = |at| Offered { name: "before upgrade".into(), created_at: Timestamp(at) };
        assert!(is_same(&offered(5_000_000), "before-upgrade", Timestamp(5_700_000)));
        assert!(!is_same(&offered(5_000_000), "before-upgrade", Timestamp(6_000_000)));
        assert!(!is_same(&offered(5_000_000), "other", Timestamp(5_000_000)));
        assert!(is_same(&offered(Timestamp::NEVER.0), "before-upgrade", Timestamp(9)));
    }
}
