//! Exports and imports backup files of this member's instances and storage volumes. A file is generated from snapshots
//! while it is downloaded, and unpacked by the agent while it is uploaded.
//!
//! A file begins with an index, which describes the instance or volume and lists its snapshots. To restore a file, its
//! content is offered to the agent (`deliver`), which calls `fill` when it creates the volume.

// The backup files of an instance's storage volumes, which are nested in the instance's backup file.
mod enclosed;
mod index;

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_backup::archive::{self, Contents, Part, Snapshot, Streams, Subject, owners};
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::backups::{BackupFile, Backups, ChunkStream, Export, GrowthAllowance};
use basalt_port::volumes::IncomingVolume;
use basalt_runtime::{OnPanic, error_chain, spawn_blocking};
use basalt_step::StepError;
use basalt_step::port_error::{from_step_error, from_storage_error};
use basalt_step::user_error::redact_for_response;
use basalt_storage::shift::ForeignIdMap;
use basalt_storage::{NewVolume, Point, Progress, Store};
use basalt_transfer::external::{ContentSource, IncomingVolumes};
use basalt_transfer::volume::VolumeSender;
use basalt_types::backup_file::Index;
use futures_util::{StreamExt, stream};
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, oneshot};

use self::enclosed::SharedFile;
use super::growth;

/// Number of chunks of a file that are buffered for its receiver.
const QUEUE_DEPTH: usize = 4;
/// How error messages name the destination of a restore.
const DESTINATION_NAME: &str = "the storage pool";

/// Access to backup files, through the pools and the agent.
#[derive(Debug, Clone)]
pub struct NodeBackups {
    /// Sends this member's volumes to other members. Backups use its pools, volume locks and task supervisor.
    pub sender: Arc<VolumeSender>,
    pub incoming_volumes: Arc<IncomingVolumes>,
}

#[async_trait]
impl Backups for NodeBackups {
    async fn export(&self, export: Export) -> Result<ChunkStream, PortError> {
        let Export { backup, pool, mut index, snapshots, volume_exports: enclosed_files } = export;
        let id = backup.volume;
        let store = self.sender.pools.get(&pool).map_err(PortError::Unavailable)?;
        let subject = parse_subject(&index.kind)?;
        let config = (subject != Subject::Volume).then(|| index::write(&index.config)).transpose()?;
        // With `reads_without_snapshot`, a backup reads the volume itself, which must be unused meanwhile.
        let point = if backup.options.reads_without_snapshot { Point::Now } else { Point::Snapshot(backup.id) };
        let parts = index.snapshots.iter().zip(snapshots);
        let parts = parts.map(|(name, id)| Part { point: Point::Snapshot(id), name: name.clone(), config: None });
        let parts: Vec<Part> = parts.chain([Part { point, name: String::new(), config }]).collect();
        let volume_lock = if backup.options.reads_without_snapshot {
            self.sender.lock_unused(id).await.map_err(from_step_error)?
        } else {
            self.sender.pools.volume_lock(id).read().await
        };
        self.sender.check_not_moving(id).map_err(from_step_error)?;
        // An optimized backup contains Btrfs send streams, whose lengths are measured first. `measure` returns `None`
        // if the pool cannot provide such streams.
        let streams = if backup.options.uses_native_stream {
            Streams::measure(&store, id, &parts).await.map_err(from_storage_error)?
        } else {
            None
        };
        index.optimized = streams.is_some();
        let file = archive::Export {
            volume: id,
            subject,
            index: index::write(&index)?,
            parts,
            streams,
            created_at: backup.created_at,
            compression: backup.options.compression,
        };
        let (chunk_sender, mut chunk_receiver) = mpsc::channel(QUEUE_DEPTH);
        let (result_sender, result_receiver) = oneshot::channel();
        let enclosed_files = enclosed::stream_chunks(Arc::new(self.clone()), enclosed_files);
        self.sender.supervisor.spawn("export backup", OnPanic::Log, async move {
            let _volume_lock = volume_lock;
            // The send fails only if the client has disconnected.
            let _ =
                result_sender.send(file.write_enclosing(&store, chunk_sender, &Progress::new(), enclosed_files).await);
        });
        let Some(first_chunk) = chunk_receiver.recv().await else {
            let write_result = result_receiver.await.unwrap_or(Ok(())).map_err(from_storage_error);
            return Err(write_result.err().unwrap_or_else(|| PortError::Unavailable("this member is stopping".into())));
        };
        let remaining_chunks = stream::unfold(chunk_receiver, |mut chunk_receiver| async move {
            Some((chunk_receiver.recv().await?, chunk_receiver))
        });
        // If the export fails, the stream must end with an error. Otherwise the client would take the truncated file
        // for a complete one.
        let trailing_error = stream::once(result_receiver).filter_map(move |result| async move {
            let why = match result {
                Ok(Ok(())) => return None,
                Ok(Err(error)) => redact_for_response(error_chain(&error)),
                Err(_) => "this member is stopping".to_owned(),
            };
            tracing::warn!(volume = %id, why, "cannot finish a backup file");
            Some(Err(io::Error::other(why)))
        });
        Ok(stream::iter([first_chunk]).chain(remaining_chunks).map(Ok).chain(trailing_error).boxed())
    }

    async fn open(&self, file: Box<dyn AsyncRead + Send + Unpin>) -> Result<Box<dyn BackupFile>, PortError> {
        let mut file = archive::BackupFile::open(file).await.map_err(from_storage_error)?;
        let text = file.index().to_vec();
        let (mut index, config) = parse_in_background(text, index::read).await?;
        index.config = match config {
            Some(config) => config,
            None => {
                let (remaining_file, text) = file.read_config().await.map_err(from_storage_error)?;
                file = remaining_file;
                parse_in_background(text, index::read_config).await?
            }
        };
        let subject = parse_subject(&index.kind)?;
        index::check(&index)?;
        // The UID and GID mappings of the file owners, in the volume and in each of its snapshots.
        let (id_mapping, snapshot_id_mappings) = owners::id_maps(&index)?;
        let file = SharedFile::new(file);
        Ok(Box::new(OpenedBackup {
            file,
            index,
            subject,
            id_mapping,
            snapshot_id_mappings,
            progress: Progress::new(),
            backups: self.clone(),
        }))
    }
}

/// Parses a text on a blocking thread, as it may be megabytes long.
async fn parse_in_background<T: Send + 'static>(
    text: Vec<u8>,
    parse: fn(&[u8]) -> Result<T, PortError>,
) -> Result<T, PortError> {
    let result = spawn_blocking("read index of a backup", move || parse(&text)).await;
    result.unwrap_or_else(|panic| Err(PortError::Internal(panic.to_string())))
}

fn parse_subject(kind: &str) -> Result<Subject, PortError> {
    match kind {
        // Backups of old LXD releases have no type, and are always containers.
        "" | "container" => Ok(Subject::Container),
        "virtual-machine" => Ok(Subject::Vm),
        index::CUSTOM_VOLUME_TYPE => Ok(Subject::Volume),
        other => Err(PortError::Invalid(format!(
            "this is a backup of type {other:?}: only instances and volumes can be imported"
        ))),
    }
}

/// A backup file whose index has been read.
#[derive(Debug)]
struct OpenedBackup {
    file: SharedFile,
    index: Index,
    subject: Subject,
    /// The UID and GID mapping that the files of the volume had on the exporting host.
    id_mapping: ForeignIdMap,
    /// The same for each snapshot.
    snapshot_id_mappings: Vec<ForeignIdMap>,
    progress: Progress,
    backups: NodeBackups,
}

impl BackupFile for OpenedBackup {
    fn index(&self) -> &Index {
        &self.index
    }

    fn enclosed_files(&self) -> Vec<Box<dyn BackupFile>> {
        let backups: Arc<dyn Backups> = Arc::new(self.backups.clone());
        enclosed::list_files(&backups, &self.file, &self.index)
    }

    /// Declares that the original is deleted after the restore. The restore then fails if the pool cannot store a file
    /// attribute.
    fn mark_as_move(&mut self) {
        self.progress.mark_as_move();
    }

    fn restore(
        self: Box<Self>,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        growth: GrowthAllowance,
    ) -> Box<dyn IncomingVolume> {
        let OpenedBackup { file, index, subject, id_mapping, snapshot_id_mappings, progress, backups } = *self;
        let snapshot_parts = index.snapshots.into_iter().zip(snapshots).zip(snapshot_id_mappings);
        let snapshots = snapshot_parts.map(|((name, id), ids)| Snapshot { name, id, id_map: ids }).collect();
        let contents =
            Contents { subject, snapshots, id_map: id_mapping, source_driver: index.backend, max_disk_bytes: None };
        Box::new(PendingRestore { id, file, contents, growth, progress, backups })
    }
}

/// Content to restore into a volume.
#[derive(Debug)]
struct PendingRestore {
    id: VolumeId,
    file: SharedFile,
    contents: Contents,
    /// How far the restored volume may exceed the size that was saved with it.
    growth: GrowthAllowance,
    progress: Progress,
    backups: NodeBackups,
}

#[async_trait]
impl IncomingVolume for PendingRestore {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let id = self.id;
        let incoming_volumes = Arc::clone(&self.backups.incoming_volumes);
        incoming_volumes.offer(id, self).await.map_err(from_step_error)
    }
}

#[async_trait]
impl ContentSource for PendingRestore {
    async fn fill(self: Box<Self>, store: &Store, new_volume: &NewVolume) -> Result<(), StepError> {
        let PendingRestore { file, contents, growth, progress, backups, .. } = *self;
        // Restored data can need more space than the saved size. The volume may therefore grow during the restore, as
        // far as the project's quota allows, and gets its final size afterwards.
        let contents = Contents { max_disk_bytes: growth::max_size(new_volume, &growth), ..contents };
        let file = file.take().map_err(|why| StepError::Refused(why.to_string()))?;
        let restore_result = file
            .restore(
                store,
                DESTINATION_NAME,
                &growth::with_maximum_size(store, new_volume, &growth),
                &contents,
                &progress,
            )
            .await;
        // Record how many Btrfs subvolumes had to be stored as plain directories.
        backups.sender.pools.transfers.record_flattened_subvolumes(new_volume.id, &progress);
        growth::apply_final_size(store, new_volume, growth, restore_result).await
    }
}
