//! The receiver's side of a transfer: requests a volume, and builds it from the received states (snapshots and current
//! content).
//!
//! ```text
//!  fetch --attempt--> finish: installs the volume atomically
//!          |  ^
//!          |  +-- the sender has ended the transfer, or is not ready: tell it what has arrived, and resume
//!          |  +-- the pool is busy: begin again
//!          |  +-- a native stream cannot be applied: request file-level changes instead, if `StreamFormat` allows
//!          '----> error: no part of the volume was ever visible
//! ```
//! Each attempt uses one session: a pair of byte streams to and from the sender, which survives reconnections.

mod failure;
mod incoming;

use std::time::Duration;

use basalt_runtime::error_chain;
use basalt_storage::{Attached, NewVolume, Progress, Store};

use crate::dial::{self, SessionLoss};
use crate::error::Error;
use crate::link::Link;
use crate::request::FetchOptions;
use crate::scratch::TemporarySnapshots;
use crate::session::Session;
use failure::{is_busy, is_pool_failure, may_be_incompatible};
use incoming::IncomingVolume;

/// Maximum number of attempts. The sender ends a transfer if other work needs the volume, or if it is restarted.
const MAX_ATTEMPTS: usize = 10;
/// How long to wait before a retry if the sender is not ready, for example because it has just started.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The volume to create or refresh.
#[derive(Debug, Clone, Copy)]
pub struct DestinationVolume<'a> {
    /// The receiving pool.
    pub store: &'a Store,
    /// How error messages name the pool.
    pub error_context: &'a str,
    /// The id, epoch and settings that the volume gets.
    pub new_volume: &'a NewVolume,
    /// Whether an existing volume is updated to match the source. It keeps its own snapshots.
    pub is_refresh: bool,
    /// Records the temporary snapshots that the transfer takes.
    pub temporary_snapshots: &'a TemporarySnapshots,
    /// The accepted stream formats.
    pub format: StreamFormat,
}

/// The stream formats that a receiver accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamFormat {
    /// The file system's own streams if possible, or else changes between directory trees.
    Any,
    /// Only the file system's own streams. If they cannot be applied, the result is [`Error::IncompatibleStream`].
    Native,
    /// Only changes between directory trees.
    Changes,
}

/// Creates or refreshes a volume from one on another member or in another pool, to which `link` opens connections.
/// Returns the volume, attached for use. The volume appears atomically. The call is idempotent: a complete volume with
/// the requested epoch is kept, unless a refresh is requested. `progress` counts the bytes of the volume, including
/// those that need not be sent.
pub async fn fetch(
    link: &dyn Link,
    target: DestinationVolume<'_>,
    options: &FetchOptions,
    progress: &Progress,
) -> Result<Attached, Error> {
    if let Some(attached) = open_if_complete(target).await? {
        return Ok(attached);
    }
    let mut incoming_volume = IncomingVolume::new(target, options).await?;
    let result = receive_with_retries(link, &mut incoming_volume, progress).await;
    incoming_volume.clean_up().await;
    result
}

/// Returns the volume if it is already complete with the requested epoch.
async fn open_if_complete(target: DestinationVolume<'_>) -> Result<Option<Attached>, Error> {
    let DestinationVolume { store, new_volume: requested, .. } = target;
    let id = requested.id;
    let existing_volume = store.volumes.find(id).await?.filter(|volume| volume.is_complete && !target.is_refresh);
    match existing_volume {
        Some(volume) if volume.epoch == requested.epoch => Ok(store.volumes.open(id).await?),
        Some(volume) if !(requested.may_replace && volume.epoch < requested.epoch) => {
            Err(basalt_storage::Error::EpochMismatch { id, found: volume.epoch, wanted: requested.epoch }.into())
        }
        Some(_) | None => Ok(None),
    }
}

async fn receive_with_retries(
    link: &dyn Link,
    incoming_volume: &mut IncomingVolume<'_>,
    progress: &Progress,
) -> Result<Attached, Error> {
    let mut last_error = None;
    for _ in 0..MAX_ATTEMPTS {
        match attempt(link, incoming_volume, progress).await {
            (Ok(()), _) => return incoming_volume.finish().await,
            // A failure of the pool is final, even if the session was lost too.
            (Err(error), Some(_)) if is_pool_failure(&error) => return Err(error),
            (Err(_), Some(SessionLoss::SessionUnknown)) => {
                tracing::info!("the sender of a volume has ended the transfer: requesting the rest")
            }
            (Err(_), Some(SessionLoss::Peer(error))) => return Err(Error::PeerUnreachable(error.to_string())),
            (Err(Error::Refused(refusal)), None) if refusal.is_temporary => {
                tracing::info!(why = refusal.why, "the sender of a volume is not ready: retrying");
                last_error = Some(Error::Refused(refusal));
                tokio::time::sleep(RETRY_DELAY).await;
            }
            (Err(error), None) if is_busy(&error) => {
                tracing::info!(error = error_chain(&error), "the pool is busy: requesting the volume again");
                incoming_volume.start_over();
                last_error = Some(error);
                tokio::time::sleep(RETRY_DELAY).await;
            }
            (Err(error), None) if incoming_volume.is_native() && may_be_incompatible(&error) => {
                tracing::info!(error = error_chain(&error), "a native stream cannot be applied");
                incoming_volume.fall_back_to_changes()?;
            }
            (Err(error), None) => return Err(error),
        }
    }
    let give_up_error = || Error::PeerUnreachable("the member that sends the volume keeps ending the transfer".into());
    Err(last_error.unwrap_or_else(give_up_error))
}

/// Runs one transfer session. Returns the result of receiving, and the reason if the session was lost.
async fn attempt(
    link: &dyn Link,
    incoming_volume: &mut IncomingVolume<'_>,
    progress: &Progress,
) -> (Result<(), Error>, Option<SessionLoss>) {
    let (session, mut input, mut output) = Session::new(uuid::Uuid::new_v4());
    // The window holds the buffers of the session's two streams.
    let window = session.window.clone();
    let receive = async {
        let receive_result = incoming_volume.receive(&mut input, &mut output, progress).await;
        // The session needs no more data, so its connection can end.
        window.mark_done();
        receive_result
    };
    // If the session is lost, its streams end, and so does the receiving future.
    let (receive_result, connection_result) = tokio::join!(receive, dial::keep_connected(link, session));
    (receive_result, connection_result.err())
}
