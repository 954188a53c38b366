//! The sender's side of one session: authorizes the request, and sends the volume's states in order.

mod plan;

use std::fmt::Debug;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::chain;
use basalt_storage::delta::{self, ReceiverContent, State};
use basalt_storage::{Native, Point, Progress, Store};

use crate::error::Error;
use crate::limit::RateLimit;
use crate::pack::CompressionSwitch;
use crate::pipe::{Input, Output, SectionWriter};
use crate::request::{Refusal, Request, Response, StateHeader};
use crate::scratch::TemporarySnapshots;
use plan::{Plan, StateToSend, is_described};
pub(crate) use plan::{common_native_format, open_state, store_checksums, update_checksums};

/// The volumes that this member sends.
#[async_trait]
pub trait VolumeProvider: Send + Sync + Debug {
    /// Finds a volume, checks that this request may have it, and locks it. Dropped if the receiver goes away.
    async fn export_volume(&self, request: &Request) -> Result<VolumeExport, Refusal>;

    /// Completes when other work needs the volume and the export must end. The receiver may be gone permanently.
    async fn until_recalled(&self, _request: &Request) {
        std::future::pending().await
    }

    /// Called once if an exported volume waits for its receiver, which may be cut off for minutes.
    fn report_stall(&self, _request: &Request) {}
}

/// How long a receiver may keep a transfer waiting before that is reported to the [`VolumeProvider`].
const STALL_LIMIT: std::time::Duration = std::time::Duration::from_secs(2);

/// A volume that can be read.
#[derive(Debug)]
pub struct VolumeExport {
    /// The pool that has it.
    pub store: Store,
    /// Whether a snapshot is sent instead of the live volume.
    pub freeze: Freeze,
    /// Rate limit in bytes per second on the wire.
    pub rate: Option<u64>,
    /// Whether it is compressed for receivers that can read that.
    pub compress: bool,
    /// The lock that prevents the volume from being replaced or removed.
    pub lock: Box<dyn Debug + Send + Sync>,
}

/// Whether a snapshot of the present state is sent instead of the volume itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freeze {
    /// No snapshot, because it would cost as much as a copy.
    Never,
    /// A snapshot if possible: a full pool cannot take one, and is a common reason to move volumes away.
    IfPossible,
    /// A snapshot is required, because a guest writes to the disk.
    Always,
    /// If possible, and under this id. It stays as the base for the next round of a move, until the [`VolumeProvider`]
    /// removes it.
    Keep(SnapshotId),
    /// The [`VolumeProvider`] has taken this snapshot, and removes it with the export.
    Taken(SnapshotId),
}

/// Answers one request.
pub(crate) async fn send(
    library: &dyn VolumeProvider,
    scratch: &TemporarySnapshots,
    limit: &RateLimit,
    packing: &CompressionSwitch,
    request: &Request,
    mut input: Input,
    mut output: Output,
) -> Result<(), Error> {
    let window = output.window();
    // Release the volume's lock as soon as the receiver is done or lost, or the export is recalled.
    let cancelled = async {
        tokio::select! {
            () = window.until_ended() => {}
            () = library.until_recalled(request) => {
                tracing::info!(volume = %request.source, "it is not sent any more");
                // A connected receiver would wait forever. Ending the session makes it request the rest again.
                window.end();
            }
        }
    };
    tokio::pin!(cancelled);
    let exported = tokio::select! {
        exported = export_volume(library, request) => exported,
        () = &mut cancelled => return Ok(()),
    };
    let (export, is_described) = match exported {
        Ok(exported) => exported,
        Err(refusal) => return Ok(output.write_message(&Response::Refused(refusal)).await?),
    };
    limit.set([request.rate, export.rate].into_iter().flatten().filter(|rate| *rate > 0).min());
    packing.set(export.compress);
    let frozen = match (request.point, export.freeze) {
        (Some(_), _) | (None, Freeze::Never) => None,
        (None, Freeze::Taken(snapshot)) => Some(snapshot),
        (None, need) => match snapshot_present_state(&export.store, scratch, request.source, need).await {
            Ok(snapshot) => Some(snapshot),
            Err(error) if need == Freeze::Always => {
                let why = format!("cannot take a snapshot: {}", chain(&error));
                return Ok(output.write_message(&Response::Refused(Refusal { why, passes: false })).await?);
            }
            Err(error) => {
                let volume = request.source;
                let error = chain(&error);
                tracing::warn!(%volume, error, "cannot take a snapshot: sending the volume while it may change");
                None
            }
        },
    };
    let keeps = frozen.map(Freeze::Keep) == Some(export.freeze);
    let source = Source { store: &export.store, request, is_described, keeps_snapshot: keeps };
    let report_stall = async {
        window.until_stalled(STALL_LIMIT).await;
        library.report_stall(request);
        std::future::pending().await
    };
    let sent = tokio::select! {
        biased;
        sent = source.send(frozen, &mut input, &mut output) => sent,
        () = &mut cancelled => Ok(()),
        never = report_stall => never,
    };
    if let Some(frozen) = frozen
        && !keeps
        && export.freeze != Freeze::Taken(frozen)
    {
        scratch.remove_snapshot(&export.store, request.source, frozen).await;
    }
    sent
}

/// Locks the volume, and prepares it for a comparison if the receiver has to describe what it has.
async fn export_volume(library: &dyn VolumeProvider, request: &Request) -> Result<(VolumeExport, bool), Refusal> {
    let export = library.export_volume(request).await?;
    let refused = |error: basalt_storage::Error| Refusal { why: chain(&error), passes: false };
    let is_described = is_described(&export, request).await.map_err(refused)?;
    if is_described && request.point.is_none() {
        // Before a snapshot is taken, which then has the checksums, too.
        update_checksums(&export.store, request.source).await;
    }
    Ok((export, is_described))
}

/// Takes a snapshot of the present state.
async fn snapshot_present_state(
    store: &Store,
    scratch: &TemporarySnapshots,
    volume: VolumeId,
    need: Freeze,
) -> Result<SnapshotId, Error> {
    let snapshot = match need {
        Freeze::Keep(snapshot) => scratch.record(volume, snapshot).await.map(|()| snapshot)?,
        Freeze::Taken(snapshot) => return Ok(snapshot),
        Freeze::Never | Freeze::IfPossible | Freeze::Always => scratch.record_new(volume).await?,
    };
    match store.snapshots.take(volume, snapshot).await {
        Ok(()) => Ok(snapshot),
        Err(error) => {
            scratch.remove_snapshot(store, volume, snapshot).await;
            Err(error.into())
        }
    }
}

struct Source<'a> {
    store: &'a Store,
    request: &'a Request,
    /// Whether the first state is compared with what the receiver describes.
    is_described: bool,
    /// Whether the snapshot of the present state stays.
    keeps_snapshot: bool,
}

impl Source<'_> {
    async fn send(&self, frozen: Option<SnapshotId>, input: &mut Input, output: &mut Output) -> Result<(), Error> {
        let plan = match Plan::make(self.store, self.request, frozen, self.is_described).await {
            Ok(plan) => plan,
            Err(error) => {
                let refusal = Refusal { why: chain(&error), passes: false };
                return Ok(output.write_message(&Response::Refused(refusal)).await?);
            }
        };
        output.write_message(&Response::Offer(plan.offer(self.request.source, self.keeps_snapshot))).await?;
        match &plan.native {
            Some(native) => self.send_native(&**native, &plan, output).await,
            None => self.send_changes(&plan, input, output).await,
        }
    }

    /// Sends the states in the format of the pool's file system.
    async fn send_native(&self, native: &dyn Native, plan: &Plan, output: &mut Output) -> Result<(), Error> {
        let mut before = plan.base_snapshot.map(|(snapshot, _)| snapshot);
        for StateToSend { point, snapshot, guid } in &plan.states {
            let Point::Snapshot(taken) = *point else { continue };
            let snapshot = Some(snapshot.unwrap_or(self.request.last));
            output.write_message(&StateHeader { snapshot, guid: *guid, disk: None }).await?;
            let mut section = output.section();
            let sent = native.send(self.request.source, before, taken, &mut section, &Progress::new()).await;
            finish_section(section, sent).await?;
            before = Some(taken);
        }
        Ok(())
    }

    /// Sends the changes from each state to the next one.
    async fn send_changes(&self, plan: &Plan, input: &mut Input, output: &mut Output) -> Result<(), Error> {
        let mut before = match (&plan.base_tree, plan.is_described) {
            (Some(state), _) => ReceiverContent::Tree(state.clone()),
            (None, true) => ReceiverContent::Described(input),
            (None, false) => ReceiverContent::Nothing,
        };
        for StateToSend { point, snapshot, guid } in &plan.states {
            let opened = self.open(*point).await;
            let disk = opened.as_ref().ok().and_then(|(_, disk)| *disk);
            output.write_message(&StateHeader { snapshot: *snapshot, guid: *guid, disk }).await?;
            let mut section = output.section();
            let (sent, now) = match opened {
                Ok((now, _)) => (delta::send_changes(before, &now, &mut section).await, Some(now)),
                Err(error) => (Err(error), None),
            };
            finish_section(section, sent).await?;
            before = now.map_or(ReceiverContent::Nothing, ReceiverContent::Tree);
        }
        Ok(())
    }

    async fn open(&self, point: Point) -> Result<(State, Option<u64>), basalt_storage::Error> {
        let state = open_state(self.store, self.request.source, point).await?;
        let disk = delta::disk_size(state.clone()).await?;
        Ok((state, disk))
    }
}

/// Finishes a section, or marks it as failed if sending failed.
async fn finish_section(section: SectionWriter<'_>, sent: Result<(), basalt_storage::Error>) -> Result<(), Error> {
    match sent {
        Ok(()) => Ok(section.finish().await?),
        Err(error) => {
            section.fail(&chain(&error)).await?;
            Err(error.into())
        }
    }
}
