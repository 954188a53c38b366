//! Backup files of this member's instances and storage volumes: made of snapshots while they are downloaded, and unpacked
//! by the agent while they are uploaded.

mod enclosed;
mod index;

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_backup::archive::{self, Contents, Part, Snapshot, Streams, Subject, owners};
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::backups::{BackupFile, Backups, Export, Growth, Pieces};
use basalt_port::volumes::IncomingVolume;
use basalt_runtime::{OnExit, chain, spawn_blocking};
use basalt_step::StepError;
use basalt_step::port_error::{error, refused};
use basalt_step::user_error::answer;
use basalt_storage::shift::Ids;
use basalt_storage::{NewVolume, Point, Progress, Store};
use basalt_transfer::external::{Fill, IncomingVolumes};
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
const PLACE: &str = "the storage pool";

/// Access to backup files, through the pools and the agent.
#[derive(Debug, Clone)]
pub struct NodeBackups {
    pub sender: Arc<VolumeSender>,
    pub incoming_volumes: Arc<IncomingVolumes>,
}

#[async_trait]
impl Backups for NodeBackups {
    async fn export(&self, export: Export) -> Result<Pieces, PortError> {
        let Export { backup, pool, mut index, snapshots, enclosed } = export;
        let id = backup.volume;
        let store = self.sender.pools.get(&pool).map_err(PortError::Unavailable)?;
        let subject = subject(&index.kind)?;
        let config = (subject != Subject::Volume).then(|| index::write(&index.config)).transpose()?;
        let point = if backup.options.in_place { Point::Now } else { Point::Snapshot(backup.id) };
        let parts = index.snapshots.iter().zip(snapshots);
        let parts = parts.map(|(name, id)| Part { point: Point::Snapshot(id), name: name.clone(), config: None });
        let parts: Vec<Part> = parts.chain([Part { point, name: String::new(), config }]).collect();
        let held = if backup.options.in_place {
            self.sender.lock_unused(id).await.map_err(refused)?
        } else {
            self.sender.pools.lock(id).read().await
        };
        self.sender.check_not_moving(id).map_err(refused)?;
        let streams =
            if backup.options.optimized { Streams::measure(&store, id, &parts).await.map_err(error)? } else { None };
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
        let (chunks, mut produced) = mpsc::channel(QUEUE_DEPTH);
        let (ended, end) = oneshot::channel();
        let enclosed = enclosed::pieces(Arc::new(self.clone()), enclosed);
        self.sender.supervisor.spawn("export backup", OnExit::Log, async move {
            let _held = held;
            // The send fails only if the client has gone.
            let _ = ended.send(file.write_enclosing(&store, chunks, &Progress::new(), enclosed).await);
        });
        let Some(first) = produced.recv().await else {
            let failed = end.await.unwrap_or(Ok(())).map_err(error);
            return Err(failed.err().unwrap_or_else(|| PortError::Unavailable("this member is stopping".into())));
        };
        let rest = stream::unfold(produced, |mut produced| async move { Some((produced.recv().await?, produced)) });
        // Only an error indicates to the client that the file is incomplete.
        let end = stream::once(end).filter_map(move |end| async move {
            let why = match end {
                Ok(Ok(())) => return None,
                Ok(Err(error)) => answer(chain(&error)),
                Err(_) => "this member is stopping".to_owned(),
            };
            tracing::warn!(volume = %id, why, "cannot finish a backup file");
            Some(Err(io::Error::other(why)))
        });
        Ok(stream::iter([first]).chain(rest).map(Ok).chain(end).boxed())
    }

    async fn open(&self, file: Box<dyn AsyncRead + Send + Unpin>) -> Result<Box<dyn BackupFile>, PortError> {
        let mut file = archive::BackupFile::open(file).await.map_err(error)?;
        let text = file.index().to_vec();
        let (mut index, config) = parse_in_background(text, index::read).await?;
        index.config = match config {
            Some(config) => config,
            None => {
                let (rest, text) = file.config().await.map_err(error)?;
                file = rest;
                parse_in_background(text, index::read_config).await?
            }
        };
        let subject = subject(&index.kind)?;
        index::check(&index)?;
        let (ids, of_snapshots) = owners::of(&index)?;
        let file = SharedFile::new(file);
        Ok(Box::new(OpenedBackup {
            file,
            index,
            subject,
            ids,
            of_snapshots,
            progress: Progress::new(),
            backups: self.clone(),
        }))
    }
}

/// Parses a text off the async threads, as it may have megabytes.
async fn parse_in_background<T: Send + 'static>(
    text: Vec<u8>,
    parse: fn(&[u8]) -> Result<T, PortError>,
) -> Result<T, PortError> {
    let result = spawn_blocking("read index of a backup", move || parse(&text)).await;
    result.unwrap_or_else(|panicked| Err(PortError::Internal(panicked.to_string())))
}

fn subject(kind: &str) -> Result<Subject, PortError> {
    match kind {
        // Backups of old LXD releases have no type, and are always containers.
        "" | "container" => Ok(Subject::Container),
        "virtual-machine" => Ok(Subject::Vm),
        index::CUSTOM => Ok(Subject::Volume),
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
    ids: Ids,
    of_snapshots: Vec<Ids>,
    progress: Progress,
    backups: NodeBackups,
}

impl BackupFile for OpenedBackup {
    fn index(&self) -> &Index {
        &self.index
    }

    fn enclosed(&self) -> Vec<Box<dyn BackupFile>> {
        let backups: Arc<dyn Backups> = Arc::new(self.backups.clone());
        enclosed::files(&backups, &self.file, &self.index)
    }

    fn mark_as_move(&mut self) {
        self.progress.mark_as_move();
    }

    fn restore(self: Box<Self>, id: VolumeId, snapshots: Vec<SnapshotId>, growth: Growth) -> Box<dyn IncomingVolume> {
        let OpenedBackup { file, index, subject, ids, of_snapshots, progress, backups } = *self;
        let states = index.snapshots.into_iter().zip(snapshots).zip(of_snapshots);
        let snapshots = states.map(|((name, id), ids)| Snapshot { name, id, ids }).collect();
        let contents = Contents { subject, snapshots, ids, backend: index.backend, largest_disk: None };
        Box::new(PendingRestore { id, file, contents, growth, progress, backups })
    }
}

/// Content to restore into a volume.
#[derive(Debug)]
struct PendingRestore {
    id: VolumeId,
    file: SharedFile,
    contents: Contents,
    growth: Growth,
    progress: Progress,
    backups: NodeBackups,
}

#[async_trait]
impl IncomingVolume for PendingRestore {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let id = self.id;
        let incoming_volumes = Arc::clone(&self.backups.incoming_volumes);
        incoming_volumes.offer(id, self).await.map_err(refused)
    }
}

#[async_trait]
impl Fill for PendingRestore {
    async fn fill(self: Box<Self>, store: &Store, to: &NewVolume) -> Result<(), StepError> {
        let PendingRestore { file, contents, growth, progress, backups, .. } = *self;
        let contents = Contents { largest_disk: growth::max_size(to, &growth), ..contents };
        let file = file.take().map_err(|why| StepError::Refused(why.to_string()))?;
        let restored = file.restore(store, PLACE, &growth::widened(store, to, &growth), &contents, &progress).await;
        backups.sender.pools.transfers.note_losses(to.id, &progress);
        growth::fit(store, to, growth, restored).await
    }
}
