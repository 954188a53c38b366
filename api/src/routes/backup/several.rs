//! Receives the backup files of an instance and its storage volumes in the body of one request.
//!
//! ```text
//!  head of the instance | head of each volume | rest of each volume | rest of the instance
//! ```
//! Each file is split into a head, which contains its index (the description of the backup), and the remainder, called
//! its rest. All indexes are thus checked before any data is stored. The rests arrive in the order of the restore, so
//! no file has to be kept on the server. A decompressor may need hundreds of megabytes of memory, so only one file is
//! open at a time: each is closed after its index has been read, and reopened for its restore.

use std::io::{self, Cursor};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::backups::{BackupFile, Backups, GrowthAllowance};
use basalt_port::volumes::IncomingVolume;
use basalt_service::outcome::Outcome;
use basalt_types::backup_file::Index;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio_util::io::{ReaderStream, StreamReader};

use super::receive::{INDEX_DEADLINE, chunk_stream};
use crate::body::discard;
use crate::call::HttpCall;
use crate::error::Error;

/// Limits on the number of files and the total size of their heads, which are kept in memory.
const MAX_FILES: usize = 64;
const MAX_TOTAL_HEAD_BYTES: u64 = 128 << 20;
/// Limit on the total size of the decompressed indexes, measured as JSON.
const MAX_TOTAL_INDEX_BYTES: usize = 32 << 20;

const CHUNK_BYTES: usize = 256 << 10;

/// The file of the instance, and those of its volumes.
type BackupFiles = (Box<dyn BackupFile>, Vec<Box<dyn BackupFile>>);

/// The length of the rest of a file, and the channel to its reader.
type PendingRest = (u64, mpsc::Sender<Bytes>);

/// Parses the parameter `files` into the lengths of the head and the rest of each file.
pub(crate) fn parse_lengths(text: &str) -> Result<Vec<(u64, u64)>, Error> {
    let parse_pair = |text: &str| {
        let (head_length, rest_length) = text.split_once(':')?;
        Some((head_length.parse::<u64>().ok()?, rest_length.parse().ok()?))
    };
    let lengths: Option<Vec<_>> = text.split(',').map(parse_pair).collect();
    let lengths = lengths.ok_or_else(|| Error::invalid("files", "must be a list of HEAD:REST, in bytes"))?;
    if lengths.len() > MAX_FILES
        || lengths.iter().fold(0, |sum, (head_length, _)| head_length.saturating_add(sum)) > MAX_TOTAL_HEAD_BYTES
    {
        return Err(too_large_error());
    }
    Ok(lengths)
}

fn too_large_error() -> Error {
    let why = format!("are more than {MAX_FILES}, or their indexes are too large: import each file separately");
    Error::invalid("files", why)
}

/// Reads the index of each file, and calls `restore` with the files. Streams the body until `restore` returns.
/// `lengths` has the lengths of the head and of the rest of each file, in bytes.
pub(crate) async fn receive<Fut>(
    call: &HttpCall,
    lengths: &[(u64, u64)],
    restore: impl FnOnce(BackupFiles) -> Fut,
) -> Outcome
where
    Fut: Future<Output = Outcome>,
{
    let mut body = call.request.take()?.into_body().into_data_stream();
    let outcome = async {
        let mut body = StreamReader::new((&mut body).map_err(io::Error::other));
        let mut files = Vec::new();
        let mut rests = Vec::new();
        let mut index_bytes = 0;
        for &(head_length, rest_length) in lengths {
            let head_result =
                tokio::time::timeout(INDEX_DEADLINE, read_head(call, &mut body, head_length, rest_length)).await;
            let (file, rest) = head_result.map_err(|_| Error::Timeout)??;
            index_bytes += serde_json::to_vec(file.index()).map_or(0, |text| text.len());
            if index_bytes > MAX_TOTAL_INDEX_BYTES {
                return Err(too_large_error());
            }
            files.push(file);
            rests.push(rest);
        }
        let mut files = files.into_iter();
        let instance = files.next().ok_or_else(|| Error::invalid("files", "is empty"))?;
        // The instance's file has the first head, but the last rest.
        rests.rotate_left(1);
        let mut restore = Box::pin(restore((instance, files.collect())));
        tokio::select! {
            outcome = &mut restore => outcome,
            () = forward_body(&mut body, rests) => restore.await,
        }
    };
    let outcome = outcome.await;
    discard(&mut body).await;
    outcome
}

/// Reads the head of a file and parses its index. Returns the file, and the channel through which its rest must be
/// sent.
async fn read_head(
    call: &HttpCall,
    body: impl AsyncRead + Unpin,
    head_length: u64,
    rest_length: u64,
) -> Result<(Box<dyn BackupFile>, PendingRest), Error> {
    let mut bytes = Vec::new();
    if !body.take(head_length).read_to_end(&mut bytes).await.is_ok_and(|count| count as u64 == head_length) {
        return Err(Error::invalid("body", "ended early"));
    }
    let head = Bytes::from(bytes);
    let backups = call.ports.backups.clone();
    let index = backups.open(Box::new(Cursor::new(head.clone()))).await?.index().clone();
    let (chunk_sender, chunk_receiver) = mpsc::channel(1);
    let input = Box::new(Cursor::new(head).chain(StreamReader::new(chunk_stream(chunk_receiver)).take(rest_length)));
    Ok((Box::new(ClosedFile { index, backups, input }), (rest_length, chunk_sender)))
}

/// A backup file whose index has been read. It holds no decompressor until it is restored.
struct ClosedFile {
    index: Index,
    backups: Arc<dyn Backups>,
    input: Box<dyn AsyncRead + Send + Unpin>,
}

impl BackupFile for ClosedFile {
    fn index(&self) -> &Index {
        &self.index
    }

    fn restore(
        self: Box<Self>,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        growth: GrowthAllowance,
    ) -> Box<dyn IncomingVolume> {
        Box::new(DeferredVolume { file: *self, id, snapshots, growth_allowance: growth })
    }
}

/// The volume in a [`ClosedFile`]. The file is reopened only in `deliver`, which stores the volume's content in a
/// pool.
struct DeferredVolume {
    file: ClosedFile,
    id: VolumeId,
    snapshots: Vec<SnapshotId>,
    /// How far the restored volume may exceed its size.
    growth_allowance: GrowthAllowance,
}

#[async_trait]
impl IncomingVolume for DeferredVolume {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let DeferredVolume { file, id, snapshots, growth_allowance: growth } = *self;
        file.backups.open(file.input).await?.restore(id, snapshots, growth).deliver().await
    }
}

/// Sends the rest of each file to its reader. If the body ends early, the readers find their channels closed.
async fn forward_body(mut body: impl AsyncRead + Unpin, rests: Vec<PendingRest>) {
    for (length, chunk_sender) in rests {
        let mut rest = ReaderStream::with_capacity((&mut body).take(length), CHUNK_BYTES);
        while let Some(chunk) = rest.next().await {
            let Ok(chunk) = chunk else { return };
            // A reader may close its channel before the end of its file. The remaining chunks are then discarded.
            let _ = chunk_sender.send(chunk).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_bounded() {
        assert_eq!(parse_lengths("1:2,3:0").unwrap(), [(1, 2), (3, 0)]);
        for wrong in ["1", "1:2,", "-1:2", &format!("1:0,{}:0", u64::MAX), &["1:1"; MAX_FILES + 1].join(",")] {
            assert!(parse_lengths(wrong).is_err(), "{wrong}");
        }
    }
}
