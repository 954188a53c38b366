//! Receives an instance or volume from another server with the LXD migration protocol. The steps, in order:
//!
//! ```text
//!  open               read the source's offer
//!  request_snapshots  send the answer, and read the index (a JSON description of the instance or volume)
//!  deliver, fill      the agent builds the volume: each snapshot, then the current content
//!  report_result      send the verdict (success or failure)
//! ```
//! The offer lists the source's snapshots and transfer features, and the answer selects from them. There are two
//! websockets: `control` for these messages, and `files` for the index and the data. A state is the content of the
//! volume at one snapshot, or its current content. `Form` says whether the content is sent as files or as a disk.

mod tree;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_backup::archive::owners;
use basalt_model::keys::volume;
use basalt_model::{Epoch, SnapshotId, Timestamp, VolumeId};
use basalt_port::PortError;
use basalt_port::migration::{IncomingCopy, OfferedSnapshot, PayloadKind, ProgressSink};
use basalt_port::volumes::IncomingVolume;
use basalt_remote::meter::Meter;
use basalt_step::StepError;
use basalt_step::port_error::from_step_error;
use basalt_step::user_error::redact_for_response;
use basalt_storage::shift::ForeignIdMap;
use basalt_storage::{Attached, Build, NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::external::{ContentSource, IncomingVolumes};
use basalt_transfer::{Connection, DestinationVolume, FetchOptions, Link, StreamFormat, TemporarySnapshots, fetch};
use basalt_types::backup_file::{Config, Index};
use parking_lot::Mutex;
use tokio::fs::File;
use tokio::io::DuplexStream;

use crate::link::Sockets;
use crate::protocol::begin::{StartedBuild, begin};
use crate::protocol::header::{self, CopyResult, Form, Header, SessionOffer};
use crate::protocol::socket::{receive_stream, send_stream};
use crate::protocol::{Socket, block};
use crate::{NodeMigrations, Rsync, add_to_meter, connection_error, index, transfer_form};

/// How long the other side may take for its offer, and for the index.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long the other side may take to close the connection after the transfer has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the buffer between the socket and a Basalt transfer session, in bytes.
const BUFFER_SIZE: usize = 1 << 20;
/// How error messages name the destination of a volume.
const DESTINATION_NAME: &str = "the storage pool";
/// Disk sizes are rounded up to a multiple of this many bytes, so a disk may exceed its requested size by that much.
const DISK_ALIGNMENT: u64 = 8192;

/// Waits for an offer.
pub(super) async fn open(
    node: &NodeMigrations,
    mut sockets: Sockets,
    payload_kind: PayloadKind,
) -> Result<Box<dyn IncomingCopy>, PortError> {
    let offer = tokio::time::timeout(TIMEOUT, header::receive(&mut sockets.control)).await;
    let offer = offer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(connection_error)?;
    let snapshots = offered_snapshots(&offer, payload_kind);
    Ok(Box::new(Transfer {
        sockets: Arc::new(sockets.into()),
        payload_kind,
        // A placeholder, without snapshots and without a refresh, until `request_snapshots` builds the real answer.
        answer: offer.answer(transfer_form(payload_kind), &[], false),
        offer,
        snapshots,
        config: Config::default(),
        progress: Progress::new(),
        incoming_volumes: node.incoming_volumes.clone(),
        rsync: node.rsync.clone(),
        temporary_snapshots: node.sender.temporary_snapshots(),
    }))
}

/// Returns the snapshots of an offer, with their creation times where the offer includes them.
fn offered_snapshots(offer: &Header, payload_kind: PayloadKind) -> Vec<OfferedSnapshot> {
    // The protocol states creation times in seconds for instances, and in nanoseconds for storage volumes.
    let to_micros = |created: i64| match payload_kind {
        PayloadKind::Container | PayloadKind::Vm => created.saturating_mul(1_000_000),
        PayloadKind::Files | PayloadKind::Disk => created / 1000,
    };
    let has_snapshot_details = offer.snapshots.len() == offer.names.len();
    let creation_micros = |index: usize| {
        if !has_snapshot_details {
            return None;
        }
        let snapshot = offer.snapshots.get(index)?;
        snapshot.created_micros.or(snapshot.created.map(to_micros))
    };
    let snapshots = offer.names.iter().enumerate().map(|(index, name)| {
        let created_at =
            creation_micros(index).and_then(|micros| u64::try_from(micros).ok()).map_or(Timestamp::NEVER, Timestamp);
        OfferedSnapshot { name: name.clone(), created_at }
    });
    snapshots.collect()
}

/// An incoming transfer from another server.
#[derive(Debug, Clone)]
struct Transfer {
    /// Shared by the API request and the agent, which receives the content.
    sockets: Arc<tokio::sync::Mutex<Sockets>>,
    payload_kind: PayloadKind,
    offer: Header,
    answer: Header,
    snapshots: Vec<OfferedSnapshot>,
    config: Config,
    progress: Progress,
    incoming_volumes: Arc<IncomingVolumes>,
    rsync: Rsync,
    /// Records temporary snapshots, so that they are removed even after a crash.
    temporary_snapshots: TemporarySnapshots,
}

#[async_trait]
impl IncomingCopy for Transfer {
    fn snapshots(&self) -> &[OfferedSnapshot] {
        &self.snapshots
    }

    fn keeps_hard_links(&self) -> bool {
        // Only another Basalt cluster offers a session of Basalt's own transfer protocol, which preserves hard links.
        self.offer.session().is_some()
    }

    fn mark_as_move(&mut self) {
        self.progress.mark_as_move();
    }

    async fn request_snapshots(&mut self, names: &[String], refresh: bool) -> Result<Config, PortError> {
        self.answer = self.offer.answer(transfer_form(self.payload_kind), names, refresh);
        self.answer.session = self.offer.session().cloned();
        let Sockets { control, files } = &mut *self.sockets.lock().await;
        header::send(control, &self.answer).await.map_err(connection_error)?;
        if self.answer.has_index() {
            let text = tokio::time::timeout(TIMEOUT, files.receive_text(index::MAX_SIZE)).await;
            let text = text.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(connection_error)?;
            self.config = index::read(&text)?;
            files.send_text(index::Receipt::serialize_acceptance(refresh)).await.map_err(connection_error)?;
        }
        Ok(self.config.clone())
    }

    fn receive_as(
        &self,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        on_progress: Box<ProgressSink>,
    ) -> Box<dyn IncomingVolume> {
        Box::new(IncomingContent { transfer: self.clone(), id, snapshots, on_progress })
    }

    async fn report_result(self: Box<Self>, failure: Option<String>) {
        self.send_verdict(&failure.map_or(CopyResult { success: true, why: None }, CopyResult::failed)).await;
    }
}

impl Transfer {
    /// Reports the result to the other side, and gives it time to close the connection.
    async fn send_verdict(&self, verdict: &CopyResult) {
        let control = &mut self.sockets.lock().await.control;
        if header::send(control, verdict).await.is_ok() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, header::receive_copy_result(control)).await;
        }
        control.close().await;
    }

    /// Returns the id maps by which the source has shifted the user and group ids of the files: one map for the volume,
    /// and one for each snapshot.
    fn id_mappings(&self) -> Result<(ForeignIdMap, Vec<ForeignIdMap>), PortError> {
        owners::id_maps(&Index {
            snapshots: self.answer.names.clone(),
            config: self.config.clone(),
            ..Index::default()
        })
    }

    /// Returns the size of the incoming disk. LXD states it only in the configuration of the volume.
    fn disk_size(&self, new_volume: &NewVolume) -> u64 {
        let offered_size = self.offer.size.and_then(|size| u64::try_from(size).ok()).filter(|size| *size > 0);
        let configured_size = || volume::SIZE.of(&self.config.volume.as_ref()?.config);
        offered_size.or_else(configured_size).or(new_volume.size).unwrap_or(basalt_model::volume::DEFAULT_DISK_SIZE)
    }
}

/// Receives the content of a volume that has already been added to this cluster's state.
struct IncomingContent {
    transfer: Transfer,
    id: VolumeId,
    snapshots: Vec<SnapshotId>,
    on_progress: Box<ProgressSink>,
}

impl std::fmt::Debug for IncomingContent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Content").field("id", &self.id).finish_non_exhaustive()
    }
}

#[async_trait]
impl IncomingVolume for IncomingContent {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let id = self.id;
        let incoming_volumes = Arc::clone(&self.transfer.incoming_volumes);
        // Passes the content to the agent, which calls `fill`.
        incoming_volumes.offer(id, self).await.map_err(from_step_error)
    }
}

#[async_trait]
impl ContentSource for IncomingContent {
    async fn fill(self: Box<Self>, store: &Store, new_volume: &NewVolume) -> Result<(), StepError> {
        let result = self.receive(store, new_volume).await;
        if let Err(error) = &result {
            // Report the failure immediately, or the source may fail first, with a less specific error.
            self.transfer.send_verdict(&CopyResult::failed(redact_for_response(error.to_string()))).await;
        }
        result
    }
}

impl IncomingContent {
    async fn receive(&self, store: &Store, new_volume: &NewVolume) -> Result<(), StepError> {
        let refresh = self.transfer.answer.refresh == Some(true);
        let temporary_snapshots = self.transfer.temporary_snapshots.clone();
        // The destination of the data in this member's pool.
        let target = DestinationVolume {
            store,
            error_context: DESTINATION_NAME,
            new_volume,
            is_refresh: refresh,
            temporary_snapshots: &temporary_snapshots,
            format: StreamFormat::Any,
        };
        if let Some(session) = self.transfer.answer.session.clone() {
            return self.receive_in_session(target, &session).await;
        }
        // `begin` starts to build the volume in the pool. It returns `None` if the volume is already complete.
        let Some(StartedBuild { mut build, temporary_snapshot }) = begin(target).await? else {
            return Ok(());
        };
        let result = async {
            self.receive_states(&mut *build, new_volume, refresh).await?;
            build.finish().await?;
            Ok::<(), StepError>(())
        };
        let result = result.await;
        if let Some(temporary_snapshot) = temporary_snapshot {
            temporary_snapshots.remove_snapshot(store, new_volume.id, temporary_snapshot).await;
        }
        result
    }

    /// Fetches the volume from another Basalt cluster, in a Basalt transfer session that is tunnelled through the data
    /// socket.
    async fn receive_in_session(&self, target: DestinationVolume<'_>, offer: &SessionOffer) -> Result<(), StepError> {
        let offered_snapshots = self.transfer.offer.names.iter().zip(&offer.snapshots);
        let requested_snapshots = offered_snapshots.filter(|(name, _)| self.transfer.answer.names.contains(name));
        let source_snapshots = requested_snapshots
            .map(|(_, id)| id.parse().map_err(invalid_offer_error))
            .collect::<Result<Vec<SnapshotId>, StepError>>()?;
        // `offer.point` is the id of the snapshot that is sent as the volume's content, or empty for the current
        // content.
        let point = match offer.point.as_str() {
            "" => Point::Now,
            id => Point::Snapshot(id.parse().map_err(invalid_offer_error)?),
        };
        let options = FetchOptions {
            source_volume: offer.volume.parse().map_err(invalid_offer_error)?,
            epoch: Epoch(offer.epoch),
            target_epoch: None,
            selection: Selection {
                content_point: point,
                snapshots: source_snapshots.into_iter().zip(self.snapshots.iter().copied()).collect(),
            },
            rate_limit: None,
        };
        let (socket_end, session_end) = tokio::io::duplex(BUFFER_SIZE);
        let (reader, writer) = tokio::io::split(socket_end);
        let link = SingleConnection(Mutex::new(Some(session_end)));
        let meter = Mutex::new(Meter::new("volume", None, &*self.on_progress));
        let Sockets { control, files } = &mut *self.transfer.sockets.lock().await;
        let Socket { out, input } = files;
        let count_bytes = |bytes| add_to_meter(&meter, bytes);
        let relay = async {
            tokio::try_join!(send_stream(reader, out, &|_| ()), receive_stream(input, writer, &count_bytes)).map(drop)
        };
        let mut relay = std::pin::pin!(relay);
        let mut fetch_future = std::pin::pin!(fetch(&link, target, &options, &self.transfer.progress));
        let reason = tokio::select! {
            fetch_result = &mut fetch_future => {
                fetch_result?;
                // Close the link's connection if `fetch` has not taken it, so that the source sees the end of the
                // stream. Errors are ignored, because the volume is complete.
                drop(link.open().await);
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, relay).await;
                return Ok(());
            }
            relay_result = &mut relay => match relay_result {
                // The source has sent everything.
                Ok(()) => return Ok(fetch_future.await.map(drop)?),
                Err(error) => error.to_string(),
            },
            verdict = header::receive_copy_result(control) => match verdict {
                Ok(verdict) => verdict.and_then(|verdict| verdict.why).unwrap_or_else(|| "it has gone".into()),
                Err(error) => error.to_string(),
            },
        };
        Err(StepError::PeerGone(format!("the other cluster stopped sending the volume: {reason}")))
    }

    /// Receives the snapshots and then the volume, each on top of the previous state.
    async fn receive_states(
        &self,
        build: &mut dyn Build,
        new_volume: &NewVolume,
        refresh: bool,
    ) -> Result<(), StepError> {
        let (volume_id_map, snapshot_id_maps) =
            self.transfer.id_mappings().map_err(|error| StepError::Refused(error.to_string()))?;
        if snapshot_id_maps.len() != self.snapshots.len() {
            return Err("the other server's snapshots differ from those it offered".into());
        }
        let mut keep_content = refresh;
        for (snapshot, id_map) in self.snapshots.clone().into_iter().zip(snapshot_id_maps) {
            self.receive_state(build, new_volume, keep_content, &id_map, 1).await?;
            // The second argument is the GUID that identifies this state across pools.
            build.snapshot(snapshot, snapshot.into()).await?;
            keep_content = true;
        }
        // The source sends the files of a running container a second time, to include the changes made meanwhile.
        let rsync_run_count = if self.transfer.answer.sends_files_twice() { 2 } else { 1 };
        self.receive_state(build, new_volume, keep_content, &volume_id_map, rsync_run_count).await
    }

    /// Receives one snapshot or the current content, with `rsync_run_count` runs of rsync. With `keep_content`, the
    /// data is written on top of the previous state, and not into an empty volume.
    async fn receive_state(
        &self,
        build: &mut dyn Build,
        new_volume: &NewVolume,
        keep_content: bool,
        id_map: &ForeignIdMap,
        rsync_run_count: usize,
    ) -> Result<(), StepError> {
        let form = transfer_form(self.transfer.payload_kind);
        let size = (form == Form::Disk).then(|| self.transfer.disk_size(new_volume));
        if let (Some(size), Some(requested_size)) = (size, new_volume.size)
            && size > requested_size.saturating_add(DISK_ALIGNMENT)
        {
            let reason = format!(
                "its disk is {size} bytes, but the requested volume size is {requested_size}: use the size of the disk"
            );
            return Err(StepError::Refused(reason));
        }
        // A disk is always sent in full, so the previous state is not kept.
        let attached = build.begin_state(keep_content && form == Form::Files, size).await?;
        let features = self.transfer.answer.features(form);
        let files = &mut self.transfer.sockets.lock().await.files;
        let meter = Mutex::new(Meter::new("files", None, &*self.on_progress));
        let count_bytes = |bytes| add_to_meter(&meter, bytes);
        if self.transfer.payload_kind != PayloadKind::Disk {
            for _ in 0..rsync_run_count {
                tree::receive(
                    &self.transfer.rsync,
                    files,
                    &attached,
                    self.transfer.payload_kind,
                    features,
                    &count_bytes,
                )
                .await?;
            }
        }
        match &attached {
            // Translate the files' user and group ids from the source's id map to the guest's own ids.
            Attached::Directory(root) => Ok(basalt_storage::shift::translate(&root.path, id_map).await?),
            Attached::Device { disk, size, .. } => {
                let disk_error = |error: io::Error| match error.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                        StepError::NoSpace(format!("{DESTINATION_NAME} is full"))
                    }
                    _ => StepError::Host(format!("cannot receive the disk: {error}")),
                };
                let mut disk = File::options().write(true).open(disk).await.map_err(disk_error)?;
                block::receive(files, &mut disk, *size, &count_bytes).await.map_err(disk_error)?;
                Ok(())
            }
        }
    }
}

fn invalid_offer_error<E>(_: E) -> StepError {
    "the other cluster sent an invalid offer".into()
}

/// A link with a single connection to another cluster. It cannot reconnect, because only the client that started the
/// copy could open another connection.
#[derive(Debug)]
struct SingleConnection(Mutex<Option<DuplexStream>>);

#[async_trait]
impl Link for SingleConnection {
    async fn open(&self) -> io::Result<Box<dyn Connection>> {
        let connection = self.0.lock().take();
        match connection {
            Some(connection) => Ok(Box::new(connection)),
            None => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the other cluster disconnected")),
        }
    }

    fn is_exhausted(&self) -> bool {
        self.0.lock().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::header::Snapshot;

    #[test]
    fn times_are_understood_as_the_other_server_means_them() {
        let created = |created| Snapshot { name: "s1".into(), created, ..Snapshot::default() };
        let offer = |at| Header::offer(Form::Files, vec![created(at)]);
        let seconds = offered_snapshots(&offer(Some(1_767_225_600)), PayloadKind::Container);
        assert_eq!(seconds[0].created_at, Timestamp(1_767_225_600_000_000));
        let nanos = offered_snapshots(&offer(Some(1_767_225_600_123_456_789)), PayloadKind::Disk);
        assert_eq!(nanos[0].created_at, Timestamp(1_767_225_600_123_456));
        for nothing in [None, Some(0), Some(-62_135_596_800)] {
            assert_eq!(
                offered_snapshots(&offer(nothing), PayloadKind::Vm)[0].created_at,
                Timestamp::NEVER,
                "{nothing:?}"
            );
        }
        let odd = Header { snapshots: Vec::new(), ..offer(Some(5)) };
        assert_eq!(offered_snapshots(&odd, PayloadKind::Files)[0].created_at, Timestamp::NEVER);
    }
}
