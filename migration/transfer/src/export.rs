//! The sender's side of one transfer session: authorizes the request, and sends the volume's states in order. A state
//! is a snapshot or the current content.
//!
//! States are sent either as native streams of the pool's file system, such as those of `zfs send`, or as changes of
//! files. For the latter, the receiver may first send a description of the files that it has, with their checksums.

mod plan;

use std::fmt::Debug;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::error_chain;
use basalt_storage::delta::{self, ReceiverContent, State};
use basalt_storage::{NativeStreams, Point, Progress, Store};

use crate::error::Error;
use crate::limit::RateLimit;
use crate::pack::CompressionSwitch;
use crate::pipe::{Input, Output, SectionWriter};
use crate::request::{Refusal, Request, Response, StateHeader};
use crate::scratch::TemporarySnapshots;
use plan::{Plan, StateToSend, needs_receiver_description};
pub(crate) use plan::{common_native_format, open_state, store_checksums, update_checksums};

/// The volumes that this member sends.
#[async_trait]
pub trait VolumeProvider: Send + Sync + Debug {
    /// Finds a volume, checks that this request may read it, and locks it. The future is dropped if the receiver
    /// disconnects.
    async fn export_volume(&self, request: &Request) -> Result<VolumeExport, Refusal>;

    /// Completes when other work needs the volume and the export must end. Without this, a receiver that is gone would
    /// keep the volume locked.
    async fn until_recalled(&self, _request: &Request) {
        std::future::pending().await
    }

    /// Called once if the export has to wait for its receiver, which may be unreachable for minutes.
    fn report_stall(&self, _request: &Request) {}
}

/// How long a receiver may keep a transfer waiting before that is reported to the [`VolumeProvider`].
const STALL_LIMIT: std::time::Duration = std::time::Duration::from_secs(2);

/// A volume that is locked and ready to be sent.
#[derive(Debug)]
pub struct VolumeExport {
    /// The pool that holds the volume.
    pub store: Store,
    /// Whether a snapshot is sent instead of the live volume.
    pub snapshot_policy: SnapshotPolicy,
    /// Rate limit in bytes per second on the wire.
    pub rate_limit: Option<u64>,
    /// Whether the data is compressed for receivers that accept compression.
    pub compress: bool,
    /// The lock that prevents the volume from being replaced or removed.
    pub lock: Box<dyn Debug + Send + Sync>,
}

/// Whether a snapshot of the current content is sent instead of the live volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotPolicy {
    /// No snapshot, because it would cost as much as a copy.
    Never,
    /// A snapshot if possible. A full pool cannot take a snapshot, but its volumes must remain movable, because lack of
    /// space is a common reason for a move.
    IfPossible,
    /// A snapshot is required, because a guest writes to the disk.
    Always,
    /// A snapshot with this id, if possible. It is kept as the base for the next precopy round of a move, until the
    /// [`VolumeProvider`] removes it.
    Keep(SnapshotId),
    /// The [`VolumeProvider`] has taken this snapshot, and removes it with the export.
    Taken(SnapshotId),
}

/// Serves one request for a volume. The receiver retries after a `Refusal` only if that is marked as temporary.
pub(crate) async fn send(
    provider: &dyn VolumeProvider,
    temporary_snapshots: &TemporarySnapshots,
    limit: &RateLimit,
    compression: &CompressionSwitch,
    request: &Request,
    mut input: Input,
    mut output: Output,
) -> Result<(), Error> {
    // The flow control window buffers the session's two streams, and shows when they stall or end.
    let window = output.window();
    // Release the volume's lock as soon as the receiver is done or lost, or other work needs the volume.
    let cancelled = async {
        tokio::select! {
            () = window.until_ended() => {}
            () = provider.until_recalled(request) => {
                tracing::info!(volume = %request.source_volume, "it is not sent any more");
                // A connected receiver would wait forever. Ending the session makes it request the rest again.
                window.end();
            }
        }
    };
    tokio::pin!(cancelled);
    let export_result = tokio::select! {
        export_result = export_volume(provider, request) => export_result,
        () = &mut cancelled => return Ok(()),
    };
    let (export, compares_with_description) = match export_result {
        Ok(locked_volume) => locked_volume,
        Err(refusal) => return Ok(output.write_message(&Response::Refused(refusal)).await?),
    };
    limit.set([request.rate_limit, export.rate_limit].into_iter().flatten().filter(|rate| *rate > 0).min());
    compression.set(export.compress);
    // The snapshot that is sent in place of the current content. None is needed if the request is for a snapshot.
    let frozen_snapshot = match (request.content_snapshot, export.snapshot_policy) {
        (Some(_), _) | (None, SnapshotPolicy::Never) => None,
        (None, SnapshotPolicy::Taken(snapshot)) => Some(snapshot),
        (None, policy) => {
            match snapshot_present_state(&export.store, temporary_snapshots, request.source_volume, policy).await {
                Ok(snapshot) => Some(snapshot),
                Err(error) if policy == SnapshotPolicy::Always => {
                    let message = format!("cannot take a snapshot: {}", error_chain(&error));
                    return Ok(output
                        .write_message(&Response::Refused(Refusal { why: message, is_temporary: false }))
                        .await?);
                }
                Err(error) => {
                    let volume = request.source_volume;
                    let error = error_chain(&error);
                    tracing::warn!(%volume, error, "cannot take a snapshot: sending the volume while it may change");
                    None
                }
            }
        }
    };
    let keeps_snapshot = frozen_snapshot.map(SnapshotPolicy::Keep) == Some(export.snapshot_policy);
    let source = Source { store: &export.store, request, compares_with_description, keeps_snapshot };
    let report_stall = async {
        window.until_stalled(STALL_LIMIT).await;
        provider.report_stall(request);
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        result = source.send(frozen_snapshot, &mut input, &mut output) => result,
        () = &mut cancelled => Ok(()),
        never = report_stall => never,
    };
    if let Some(frozen_snapshot) = frozen_snapshot
        && !keeps_snapshot
        && export.snapshot_policy != SnapshotPolicy::Taken(frozen_snapshot)
    {
        temporary_snapshots.remove_snapshot(&export.store, request.source_volume, frozen_snapshot).await;
    }
    result
}

/// Locks the volume. Also returns whether the receiver has to describe its files by checksums, and in that case updates
/// the volume's own checksums.
async fn export_volume(provider: &dyn VolumeProvider, request: &Request) -> Result<(VolumeExport, bool), Refusal> {
    let export = provider.export_volume(request).await?;
    let to_refusal = |error: basalt_storage::Error| Refusal { why: error_chain(&error), is_temporary: false };
    let needs_description = needs_receiver_description(&export, request).await.map_err(to_refusal)?;
    if needs_description && request.content_snapshot.is_none() {
        // Do this before a snapshot is taken, so that the snapshot contains the checksums too.
        update_checksums(&export.store, request.source_volume).await;
    }
    Ok((export, needs_description))
}

/// Takes a snapshot of the volume's current content.
async fn snapshot_present_state(
    store: &Store,
    temporary_snapshots: &TemporarySnapshots,
    volume: VolumeId,
    policy: SnapshotPolicy,
) -> Result<SnapshotId, Error> {
    let snapshot = match policy {
        SnapshotPolicy::Keep(snapshot) => temporary_snapshots.record(volume, snapshot).await.map(|()| snapshot)?,
        SnapshotPolicy::Taken(snapshot) => return Ok(snapshot),
        SnapshotPolicy::Never | SnapshotPolicy::IfPossible | SnapshotPolicy::Always => {
            temporary_snapshots.record_new(volume).await?
        }
    };
    match store.snapshots.take(volume, snapshot).await {
        Ok(()) => Ok(snapshot),
        Err(error) => {
            temporary_snapshots.remove_snapshot(store, volume, snapshot).await;
            Err(error.into())
        }
    }
}

/// The volume that one request reads, with the choices of how to send it.
struct Source<'a> {
    store: &'a Store,
    request: &'a Request,
    /// Whether the first state is compared with the receiver's description of its files.
    compares_with_description: bool,
    /// Whether the snapshot of the current content is kept for the next precopy round.
    keeps_snapshot: bool,
}

impl Source<'_> {
    async fn send(
        &self,
        frozen_snapshot: Option<SnapshotId>,
        input: &mut Input,
        output: &mut Output,
    ) -> Result<(), Error> {
        let plan = match Plan::make(self.store, self.request, frozen_snapshot, self.compares_with_description).await {
            Ok(plan) => plan,
            Err(error) => {
                let refusal = Refusal { why: error_chain(&error), is_temporary: false };
                return Ok(output.write_message(&Response::Refused(refusal)).await?);
            }
        };
        output.write_message(&Response::Offer(plan.offer(self.request.source_volume, self.keeps_snapshot))).await?;
        match &plan.native_streams {
            Some(native) => self.send_native(&**native, &plan, output).await,
            None => self.send_changes(&plan, input, output).await,
        }
    }

    /// Sends the states in the format of the pool's file system.
    async fn send_native(&self, native: &dyn NativeStreams, plan: &Plan, output: &mut Output) -> Result<(), Error> {
        let mut previous_snapshot = plan.base_snapshot.map(|(snapshot, _)| snapshot);
        // `point` is what is read here, `snapshot` is the id of the snapshot that the receiver makes of the state, and
        // `guid` identifies the state in all pools.
        for StateToSend { point, snapshot, guid } in &plan.states {
            let Point::Snapshot(source_snapshot) = *point else { continue };
            // A native stream needs a snapshot id even for the last state. The receiver has chosen one in
            // `request.last_state_snapshot`.
            let snapshot = Some(snapshot.unwrap_or(self.request.last_state_snapshot));
            output.write_message(&StateHeader { snapshot, guid: *guid, disk_size: None }).await?;
            let mut section = output.section();
            let result = native
                .send(self.request.source_volume, previous_snapshot, source_snapshot, &mut section, &Progress::new())
                .await;
            finish_section(section, result).await?;
            previous_snapshot = Some(source_snapshot);
        }
        Ok(())
    }

    /// Sends the changes from each state to the next one.
    async fn send_changes(&self, plan: &Plan, input: &mut Input, output: &mut Output) -> Result<(), Error> {
        let mut receiver_content = match (&plan.base_tree, plan.compares_with_description) {
            (Some(state), _) => ReceiverContent::Tree(state.clone()),
            (None, true) => ReceiverContent::Described(input),
            (None, false) => ReceiverContent::Nothing,
        };
        for StateToSend { point, snapshot, guid } in &plan.states {
            let open_result = self.open(*point).await;
            let disk_size = open_result.as_ref().ok().and_then(|(_, disk_size)| *disk_size);
            output.write_message(&StateHeader { snapshot: *snapshot, guid: *guid, disk_size }).await?;
            let mut section = output.section();
            let (result, sent_state) = match open_result {
                Ok((sent_state, _)) => {
                    (delta::send_changes(receiver_content, &sent_state, &mut section).await, Some(sent_state))
                }
                Err(error) => (Err(error), None),
            };
            finish_section(section, result).await?;
            receiver_content = sent_state.map_or(ReceiverContent::Nothing, ReceiverContent::Tree);
        }
        Ok(())
    }

    /// Opens a state for reading. Also returns the size of its disk, if it has one.
    async fn open(&self, point: Point) -> Result<(State, Option<u64>), basalt_storage::Error> {
        let state = open_state(self.store, self.request.source_volume, point).await?;
        let disk_size = delta::disk_size(state.clone()).await?;
        Ok((state, disk_size))
    }
}

/// Finishes a section, the part of the stream with one state, or marks it as failed if sending failed.
async fn finish_section(
    section: SectionWriter<'_>,
    send_result: Result<(), basalt_storage::Error>,
) -> Result<(), Error> {
    match send_result {
        Ok(()) => Ok(section.finish().await?),
        Err(error) => {
            section.fail(&error_chain(&error)).await?;
            Err(error.into())
        }
    }
}
