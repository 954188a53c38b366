//! Backup files of an instance's storage volumes, which are nested in the instance's backup file before its root disk.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_backup::archive;
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::backups::{BackupFile, Backups, Export, GrowthAllowance};
use basalt_port::volumes::IncomingVolume;
use basalt_step::port_error::from_storage_error;
use basalt_types::backup_file::Index;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt, DuplexStream};

/// Size of the buffer between the enclosing file and the reader of an enclosed file, in bytes.
const BUFFER_SIZE: usize = 1 << 20;

/// Streams the files one after the other. Each chunk is paired with the index of its file in `files`.
pub(super) fn stream_chunks(
    backups: Arc<dyn Backups>,
    files: Vec<Export>,
) -> BoxStream<'static, io::Result<(usize, Bytes)>> {
    let streams = stream::iter(files.into_iter().enumerate()).then(move |(number, export)| {
        let backups = Arc::clone(&backups);
        async move {
            let name = format!("{}/{}", export.pool, export.index.name);
            let volume_error = move |why: String| io::Error::other(format!("storage volume {name}: {why}"));
            let chunks = backups.export(export).await.map_err(|why| volume_error(why.to_string()))?;
            let numbered_chunks = chunks.map_ok(move |bytes| (number, bytes));
            io::Result::Ok(numbered_chunks.map_err(move |why| volume_error(why.to_string())))
        }
    });
    streams.try_flatten().boxed()
}

/// An instance's backup file that is being received. The enclosed files, and then the instance itself, are read from it
/// in turn. A reader takes the file out and puts it back afterwards, so the file is missing after a read has failed.
#[derive(Debug, Clone)]
pub(super) struct SharedFile(Arc<Mutex<Option<archive::BackupFile>>>);

impl SharedFile {
    pub(super) fn new(file: archive::BackupFile) -> Self {
        SharedFile(Arc::new(Mutex::new(Some(file))))
    }

    pub(super) fn take(&self) -> Result<archive::BackupFile, PortError> {
        let file = self.0.lock().take();
        file.ok_or_else(|| PortError::Invalid("the backup file is damaged within one of its storage volumes".into()))
    }

    /// Writes the enclosed file with this number to `output`, until the file ends or the reader of `output` is dropped.
    async fn unpack(&self, number: usize, mut output: DuplexStream) -> Result<(), PortError> {
        let mut file = self.take()?;
        loop {
            let (remaining_file, piece) = file.read_enclosed_piece(number).await.map_err(from_storage_error)?;
            file = remaining_file;
            let Some(piece) = piece else { break };
            if output.write_all(&piece).await.is_err() {
                break;
            }
        }
        *self.0.lock() = Some(file);
        Ok(())
    }
}

/// Returns the enclosed files that the `index` of `file` lists.
pub(super) fn list_files(backups: &Arc<dyn Backups>, file: &SharedFile, index: &Index) -> Vec<Box<dyn BackupFile>> {
    let make_enclosed_file = |(number, index): (usize, &Index)| -> Box<dyn BackupFile> {
        Box::new(EnclosedFile {
            backups: Arc::clone(backups),
            file: file.clone(),
            enclosed_file_number: number,
            index: index.clone(),
        })
    };
    index.enclosed_volume_indexes.iter().enumerate().map(make_enclosed_file).collect()
}

struct EnclosedFile {
    backups: Arc<dyn Backups>,
    file: SharedFile,
    enclosed_file_number: usize,
    index: Index,
}

impl BackupFile for EnclosedFile {
    fn index(&self) -> &Index {
        &self.index
    }

    fn restore(
        self: Box<Self>,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        growth: GrowthAllowance,
    ) -> Box<dyn IncomingVolume> {
        Box::new(PendingRestore { enclosed: *self, id, snapshots, growth })
    }
}

struct PendingRestore {
    enclosed: EnclosedFile,
    id: VolumeId,
    snapshots: Vec<SnapshotId>,
    /// How far the restored volume may exceed its size.
    growth: GrowthAllowance,
}

#[async_trait]
impl IncomingVolume for PendingRestore {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let PendingRestore { enclosed: enclosed_file, id, snapshots, growth } = *self;
        let EnclosedFile { backups, file, enclosed_file_number: number, index } = enclosed_file;
        let (output, input) = tokio::io::duplex(BUFFER_SIZE);
        let restore = async {
            let backup_file = backups.open(Box::new(input)).await?;
            // The enclosing file has a copy of this file's index. The volume was validated and added to the cluster
            // state from that copy, so the two must agree.
            if *backup_file.index() != index {
                return Err(PortError::Invalid("its file differs from the index of the instance".into()));
            }
            backup_file.restore(id, snapshots, growth).deliver().await
        };
        let (unpack_result, restore_result) = tokio::join!(file.unpack(number, output), restore);
        unpack_result.and(restore_result)
    }
}
