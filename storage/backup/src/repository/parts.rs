//! Splits a backup stream into parts, and stores each part as one object in the backup target (a directory or an S3
//! bucket). Each part fits into memory, so a failed request can be repeated, and no multipart uploads are needed.

use std::collections::VecDeque;

use basalt_runtime::{Task, spawn};
use basalt_storage::{Error, Progress};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::Repository;
use crate::store::ERROR_SUBJECT;

/// Bytes of the stream in one part.
pub(super) const PART_SIZE: usize = 8 << 20;
/// Number of parts of a stream that are encrypted or transferred at once. Each takes up to twice its size in memory.
const MAX_PARTS_IN_FLIGHT: usize = 4;

/// The number and size of the parts of a stored stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Parts {
    /// Number of objects.
    pub(super) count: u32,
    /// Length of the stream.
    pub(super) bytes: u64,
    /// Total size of the objects, after compression and encryption.
    #[serde(rename = "stored")]
    pub(super) stored_bytes: u64,
}

/// Returns the name of a part. `stream` is the common prefix of all parts of one stream.
pub(super) fn part_name(stream: &str, number: u32) -> String {
    format!("{stream}{number:06}")
}

impl Repository {
    /// Reads `input` to its end, and stores it in parts whose names begin with `stream`. After a failure, waits for all
    /// uploads to end before it returns, so that the caller can remove the parts.
    pub(super) async fn store_stream(
        &self,
        stream: &str,
        mut input: impl AsyncRead + Send + Unpin,
        progress: &Progress,
    ) -> Result<Parts, Error> {
        let mut parts = Parts::default();
        let mut uploads = FuturesUnordered::new();
        let upload_parts = async {
            loop {
                let content = next_part(&mut input).await?;
                let is_last = content.len() < PART_SIZE;
                if !content.is_empty() {
                    parts.bytes += content.len() as u64;
                    progress.add(content.len() as u64);
                    uploads.push(self.spawn_upload(part_name(stream, parts.count), content).join());
                    parts.count += 1;
                }
                while (is_last || uploads.len() == MAX_PARTS_IN_FLIGHT)
                    && let Some(upload_result) = uploads.next().await
                {
                    parts.stored_bytes += upload_result??;
                }
                if is_last {
                    return Ok(parts);
                }
            }
        };
        let result: Result<Parts, Error> = upload_parts.await;
        while uploads.next().await.is_some() {}
        result
    }

    /// Starts a task that compresses, encrypts ("seals") and stores a part. The task returns the size of the object.
    fn spawn_upload(&self, name: String, content: Vec<u8>) -> Task<Result<u64, Error>> {
        let repository = self.clone();
        spawn("upload backup part", async move {
            let object = repository.key.seal(&name, content).await?;
            let size = object.len() as u64;
            repository.store.put(&name, object).await.map(|()| size)
        })
    }

    /// Writes a stream to `out`, whose reader may stop before the end. Parts are prefetched.
    pub(super) async fn load_stream(
        &self,
        stream: &str,
        parts: Parts,
        mut out: impl AsyncWrite + Send + Unpin,
    ) -> Result<(), Error> {
        let mut downloads = VecDeque::new();
        let mut numbers = 0..parts.count;
        let mut bytes = 0;
        loop {
            // Downloads run as tasks, because their requests would time out if they were not polled while `out` is
            // busy.
            for number in numbers.by_ref().take(MAX_PARTS_IN_FLIGHT - downloads.len()) {
                let repository = self.clone();
                let name = part_name(stream, number);
                downloads.push_back(spawn("download backup part", async move { repository.read(&name).await }));
            }
            let Some(download) = downloads.pop_front() else { break };
            let content = download.join().await??;
            if out.write_all(&content).await.is_err() {
                return Ok(());
            }
            bytes += content.len() as u64;
        }
        if bytes == parts.bytes {
            Ok(())
        } else {
            Err(Error::invalid(ERROR_SUBJECT, format!("{stream} has {bytes} bytes instead of {}", parts.bytes)))
        }
    }
}

/// Reads [`PART_SIZE`] bytes, or fewer at the end of the stream.
async fn next_part(input: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, Error> {
    let mut content = Vec::with_capacity(PART_SIZE);
    let result = input.take(PART_SIZE as u64).read_to_end(&mut content).await;
    result.map(|_| content).map_err(|error| Error::io(ERROR_SUBJECT, "read backup", error))
}
