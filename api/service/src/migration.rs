//! Copies to and from other servers: what instances and storage volumes have in common.
//!
//! ```text
//!          who connects                  source                          target
//!  pull    target to source              websocket operation             POST with its URL and secrets
//!  push    source to target              POST with its URL and secrets   websocket operation
//!  relay   the client, to both           websocket operation             websocket operation
//! ```
//! A websocket operation waits for connections that present its secrets. The server that connects gets that operation's
//! URL and secrets from the client, in a POST request. The type `Target` holds them, whichever server they belong to.

pub(crate) mod payload;
pub(crate) mod receive;

use std::sync::OnceLock;

use basalt_model::volume::Volume;
use basalt_model::{ClusterState, SnapshotName, Timestamp};
use basalt_port::PortError;
use basalt_port::migration::{IncomingCopy, OfferedSnapshot, ProgressSink, RemoteOperation, Transport};
use basalt_port::remote::ServerPolicy;
use basalt_types::operation::Class;
use basalt_types::volume::Target;
use futures_util::FutureExt;
use serde_json::{Map, json};
use uuid::Uuid;

use crate::call::Call;
use crate::error::Error;
use crate::identity::lease::RightsLease;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::Outcome;
use crate::{incomplete_copies, volume_resource};

/// Metadata key in which clients look for progress.
const PROGRESS_KEY: &str = "fs_progress";

/// Names of the two websockets of an operation: one for control messages, and one for the volume's data.
const CONTROL_SOCKET: &str = "control";

const FILES_SOCKET: &str = "fs";

/// Returns the operation of another server that `field` of a request names.
///
/// # Errors
/// A secret is missing, or this member may not connect to the server.
fn parse_remote_operation(call: &Call, field: &str, target: Target) -> Result<RemoteOperation, Error> {
    let Target { operation, certificate, mut secrets } = target;
    let mut take_secret = |name: &str| {
        let value = secrets.remove(name).filter(|secret| !secret.is_empty());
        value.ok_or_else(|| Error::invalid(format!("{field}.secrets"), format!("has no {name}")))
    };
    // `lxc` copies a volume between members as if they were two servers, so an operation of this cluster is exempt from
    // the project's restrictions on servers. This is safe because the connection has no client certificate: it reaches
    // only the websockets whose secrets the caller already has.
    let policy = if is_own_operation(&call.view, &operation) { ServerPolicy::default() } else { call.server_policy()? };
    let peer = RemoteOperation {
        url: operation,
        certificate,
        control_secret: take_secret(CONTROL_SOCKET)?,
        files_secret: take_secret(FILES_SOCKET)?,
        policy,
    };
    call.ports.migrations.check_address(&peer)?;
    Ok(peer)
}

/// Whether `url` is exactly that of an operation at the API address of a member of this cluster.
fn is_own_operation(state: &ClusterState, url: &str) -> bool {
    let parts = url.strip_prefix("https://").and_then(|rest| rest.split_once("/1.0/operations/"));
    let Some((address, id)) = parts else { return false };
    Uuid::parse_str(id).is_ok() && state.members.values().any(|member| member.announced.api_address == address)
}

/// Lets another server, or its client, connect to an operation that is about to start. The secrets of the websockets
/// are private metadata, which appears only in the response to the request that starts the operation.
fn open_websockets(handle: &OperationHandle) -> Transport {
    let (secret, control) = handle.expect_socket();
    handle.set_private_metadata(CONTROL_SOCKET, json!(secret));
    let (secret, files) = handle.expect_socket();
    handle.set_private_metadata(FILES_SOCKET, json!(secret));
    Transport::Incoming { control, files }
}

/// Runs `work`, and aborts it if the caller loses its permissions. `lease` watches those permissions; it is unrelated
/// to a member's failover lease.
async fn while_permitted<T>(
    lease: &RightsLease,
    work: impl Future<Output = Result<T, PortError>>,
) -> Result<T, PortError> {
    tokio::select! {
        result = work => result,
        () = lease.wait_until_ended() => Err(PortError::Unavailable("the permissions of the client that requested the copy have changed".into())),
    }
}

/// Shows the progress of a transfer in its operation.
fn progress_reporter(handle: &OperationHandle) -> Box<ProgressSink> {
    let handle = handle.clone();
    Box::new(move |text| handle.set_progress(PROGRESS_KEY, text))
}

/// Starts an operation that sends a volume to `target`, or without a `target` to the server that connects to the
/// operation. Sends the named `snapshot`, or else the current state, with its snapshots unless `without_snapshots` is
/// set.
pub(crate) fn send(
    call: &Call,
    volume: Volume<'_>,
    snapshot: Option<&str>,
    without_snapshots: bool,
    target: Option<Target>,
) -> Outcome {
    let payload = payload::build_payload(&call.view, volume, snapshot, without_snapshots)?;
    let description = if volume.instance().is_some() { "Migrating instance" } else { "Migrating storage volume" };
    let operation_spec = volume_resource::operation_spec(call, description, volume);
    let peer = target.map(|target| parse_remote_operation(call, "target", target)).transpose()?;
    let class = if peer.is_some() { Class::Task } else { Class::Websocket };
    let lease = call.rights_lease();
    call.continue_in_operation(OperationSpec { class, may_cancel: true, ..operation_spec }, |call, handle| {
        let transport = match peer {
            Some(peer) => Transport::Outgoing(peer),
            None => open_websockets(&handle),
        };
        async move {
            let report_progress = progress_reporter(&handle);
            let volume = payload.volume;
            // An omission describes data that the copy will lack. It is stored as a warning before the transfer
            // completes.
            let omission = OnceLock::new();
            let record_omission = |omitted_data: String| {
                omission.get_or_init(|| omitted_data.clone());
                incomplete_copies::record_omission(call.tasks.clone(), volume, omitted_data).boxed()
            };
            let send_result = while_permitted(
                &lease,
                call.ports.migrations.send(transport, payload, &*report_progress, &record_omission),
            )
            .await;
            let omission = omission.get();
            if omission.is_some() {
                incomplete_copies::record_transfer_end(&call.tasks, volume).await;
            }
            send_result?;
            Ok(Map::from_iter(
                omission.map(|omitted_data| ("warning".to_owned(), json!(format!("the copy lacks {omitted_data}")))),
            ))
        }
    })
}

/// Which side opens the connection for an incoming copy.
#[derive(Debug)]
pub(crate) enum Mode {
    /// This member connects to the other server.
    Pull(RemoteOperation),
    /// The other server connects to this member, or a client connects both.
    Push,
}

impl Mode {
    /// Reads the mode from the source of a request.
    pub(crate) fn parse(call: &Call, mode: &str, source: Target) -> Result<Self, Error> {
        match mode {
            "pull" | "" => parse_remote_operation(call, "source", source).map(Mode::Pull),
            "push" => Ok(Mode::Push),
            other => Err(Error::invalid("source.mode", format!("{other:?} is neither pull nor push"))),
        }
    }
}

/// `records` is the result of recording the incoming instance or volume in the cluster state. If it is an error,
/// reports that error to the sending server, which ends the transfer.
async fn abort_transfer_on_error<T>(
    incoming: Box<dyn IncomingCopy>,
    records: Result<T, Error>,
) -> Result<(Box<dyn IncomingCopy>, T), Error> {
    match records {
        Ok(records) => Ok((incoming, records)),
        Err(error) => {
            incoming.report_result(Some(error.to_string())).await;
            Err(error)
        }
    }
}

/// Whether a snapshot that the other server offers is the local snapshot with this name and creation time. Other
/// programs send the time in whole seconds, or not at all.
pub(crate) fn is_same_as_local_snapshot(offered_snapshot: &OfferedSnapshot, name: &str, created_at: Timestamp) -> bool {
    const MICROS_PER_SECOND: u64 = 1_000_000;
    let has_same_time = match offered_snapshot.created_at {
        Timestamp::NEVER => true,
        Timestamp(micros) if micros.is_multiple_of(MICROS_PER_SECOND) => {
            micros / MICROS_PER_SECOND == created_at.0 / MICROS_PER_SECOND
        }
        exact_time => exact_time == created_at,
    };
    has_same_time && sanitize_snapshot_name(&offered_snapshot.name).is_ok_and(|local_name| local_name.as_str() == name)
}

/// Returns the offered snapshots that are missing locally, and the local ones that the other server does not have. With
/// `exclude_older`, snapshots older than the newest common one do not count as missing.
pub(crate) fn compare_snapshots<'a>(
    offered_snapshots: Vec<OfferedSnapshot>,
    local_snapshots: impl Iterator<Item = &'a basalt_model::snapshot::AnySnapshot>,
    exclude_older: bool,
) -> (Vec<OfferedSnapshot>, Vec<basalt_model::SnapshotId>) {
    let (common_snapshots, obsolete_snapshots): (Vec<_>, Vec<_>) =
        local_snapshots.filter(|snapshot| snapshot.is_ready()).partition(|snapshot| {
            offered_snapshots
                .iter()
                .any(|offer| is_same_as_local_snapshot(offer, snapshot.name.as_str(), snapshot.created_at))
        });
    let newest_common_time =
        if exclude_older { common_snapshots.iter().map(|snapshot| snapshot.created_at).max() } else { None };
    let is_missing = |offer: &OfferedSnapshot| {
        let is_newer_than = |time| offer.created_at == Timestamp::NEVER || offer.created_at > time;
        !common_snapshots
            .iter()
            .any(|snapshot| is_same_as_local_snapshot(offer, snapshot.name.as_str(), snapshot.created_at))
            && newest_common_time.is_none_or(is_newer_than)
    };
    (
        offered_snapshots.into_iter().filter(is_missing).collect(),
        obsolete_snapshots.iter().map(|snapshot| snapshot.id).collect(),
    )
}

/// Converts the name of a snapshot from another server, replacing invalid characters with hyphens.
pub(crate) fn sanitize_snapshot_name(remote_name: &str) -> Result<SnapshotName, Error> {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || "-_.:+".contains(char);
    let name: String = remote_name.chars().map(|char| if is_allowed(char) { char } else { '-' }).collect();
    SnapshotName::new(name).map_err(|why| Error::invalid("snapshots", format!("{remote_name:?} {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_is_retaken_within_a_second_is_another_one() {
        let is_same_at = |at| {
            is_same_as_local_snapshot(
                &OfferedSnapshot { name: "s".into(), created_at: Timestamp(at) },
                "s",
                Timestamp(7_000_100),
            )
        };
        assert_eq!([7_000_100, 7_000_200, 7_000_000, 8_000_000].map(is_same_at), [true, false, true, false]);
    }

    #[test]
    fn a_snapshot_is_known_by_its_name_and_second() {
        let offered = |at| OfferedSnapshot { name: "before upgrade".into(), created_at: Timestamp(at) };
        assert!(is_same_as_local_snapshot(&offered(5_000_000), "before-upgrade", Timestamp(5_700_000)));
        assert!(!is_same_as_local_snapshot(&offered(5_000_000), "before-upgrade", Timestamp(6_000_000)));
        assert!(!is_same_as_local_snapshot(&offered(5_000_000), "other", Timestamp(5_000_000)));
        assert!(is_same_as_local_snapshot(&offered(Timestamp::NEVER.0), "before-upgrade", Timestamp(9)));
    }
}
