//! Transfers the changes to a disk during a live migration. A round sends all ranges that have changed since the
//! previous round, as these frames:
//!
//! ```text
//!   offset (8 bytes) | length (4) | 0 | bytes     data; numbers are big-endian
//!   offset           | length     | 1             zeros
//!   0                | 0          | 0             ends a round; the target replies with one byte after it has synced
//! ```

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::ByteStream;
use basalt_runtime::{Task, block_in_place, spawn};
use basalt_vmm::protocol::Request;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot, watch};

use super::DiskConnection;
use crate::driver::host::run_blocking;
use crate::monitor::Monitor;

/// Maximum payload of a frame in bytes.
const MAX_FRAME_SIZE: usize = 1 << 20;
/// Size in bytes of the blocks that are checked for containing only zeros.
const ZERO_BLOCK_SIZE: usize = 64 << 10;
/// Maximum length of a hole in a sparse file that one call of `read_frames` skips without reading it.
const MAX_HOLE_SKIP_BYTES: u64 = 1 << 30;
static ZEROS: [u8; ZERO_BLOCK_SIZE] = [0; ZERO_BLOCK_SIZE];

/// Sends the changes of one disk. The rounds run in a separate task, so that a round continues when its caller stops
/// waiting. The monitor reports each changed range only once, so an aborted round would lose changes.
#[derive(Debug)]
pub(super) struct DiskSender {
    /// Each message requests a round, and carries the channel for its result.
    round_requests: mpsc::Sender<oneshot::Sender<Result<(), String>>>,
    /// Rate limit in bytes per second, set by the latest caller.
    rate_limit: watch::Sender<Option<u64>>,
    _task: Task<()>,
}

impl DiskSender {
    pub(super) fn new(monitor: Monitor, (name, file, mut connection): DiskConnection) -> Self {
        let (round_requests, mut request_receiver) = mpsc::channel::<oneshot::Sender<_>>(1);
        let (rate_limit, mut rate_receiver) = watch::channel(None);
        let serve_requests = async move {
            let file = Arc::new(file);
            let mut outcome = Ok(());
            while let Some(reply_sender) = request_receiver.recv().await {
                // A failed round has lost changes, so all later rounds fail too.
                if outcome.is_ok() {
                    outcome = send_round(&monitor, &name, &file, &mut *connection, &mut rate_receiver)
                        .await
                        .map_err(|error| error.to_string());
                }
                let _ = reply_sender.send(outcome.clone());
            }
        };
        DiskSender { round_requests, rate_limit, _task: spawn("disk of a microVM", serve_requests) }
    }

    /// Copies what has changed until now.
    pub(super) async fn copy_changes(&self, rate_limit: Option<u64>) -> io::Result<()> {
        self.rate_limit.send_replace(rate_limit);
        let (reply_sender, reply_receiver) = oneshot::channel();
        self.round_requests.send(reply_sender).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
        reply_receiver.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }
}

async fn send_round(
    monitor: &Monitor,
    name: &str,
    file: &Arc<File>,
    connection: &mut dyn ByteStream,
    rate_limit: &mut watch::Receiver<Option<u64>>,
) -> io::Result<()> {
    let mut next_offset = 0;
    loop {
        // The monitor returns the next changed ranges from this offset on, as offsets and lengths, and marks them
        // clean.
        let request = Request::TakeDiskChanges { name: name.to_owned(), start_offset: next_offset };
        let response = monitor.request("query what has changed", request).await;
        let ranges: Vec<(u64, u64)> = response.map_err(|error| io::Error::other(error.user_message()))?;
        if ranges.is_empty() {
            return if next_offset == 0 { Ok(()) } else { end_round(connection).await };
        }
        for (start, length) in ranges {
            let end = start.checked_add(length).filter(|end| start >= next_offset && *end > start);
            next_offset = end.ok_or_else(|| io::Error::other("its monitor reported an invalid range"))?;
            let mut remaining_range = start..next_offset;
            while !remaining_range.is_empty() {
                let sent_bytes = send_next(file, &mut remaining_range, connection).await?;
                let bytes_per_second = *rate_limit.borrow_and_update();
                if let Some(bytes_per_second) = bytes_per_second {
                    // A caller that removes the rate limit ends the wait.
                    let limit_removed = async { drop(rate_limit.wait_for(Option::is_none).await) };
                    let _ = tokio::time::timeout(
                        Duration::from_secs_f64(sent_bytes as f64 / bytes_per_second as f64),
                        limit_removed,
                    )
                    .await;
                }
            }
        }
    }
}

fn frame_header(offset: u64, length: usize, is_zero: bool) -> Vec<u8> {
    [&offset.to_be_bytes()[..], &(length as u32).to_be_bytes(), &[is_zero.into()]].concat()
}

/// Sends the beginning of `remaining_range`, and removes it from that range. Returns the number of bytes sent.
async fn send_next(
    file: &Arc<File>,
    remaining_range: &mut Range<u64>,
    connection: &mut dyn ByteStream,
) -> io::Result<usize> {
    let file = Arc::clone(file);
    let range = remaining_range.clone();
    let (frames, end) = run_blocking(move || read_frames(&file, range)).await?;
    remaining_range.start = end;
    connection.write_all(&frames).await.map(|()| frames.len())
}

/// Returns the frames for the beginning of a range, and the offset at which they end.
fn read_frames(file: &File, Range { start: mut offset, end }: Range<u64>) -> io::Result<(Vec<u8>, u64)> {
    let mut bytes = vec![0; MAX_FRAME_SIZE.min((end - offset) as usize)];
    file.read_exact_at(&mut bytes, offset)?;
    let is_zero_block: Vec<bool> = bytes.chunks(ZERO_BLOCK_SIZE).map(|block| block == &ZEROS[..block.len()]).collect();
    let mut frames = Vec::new();
    let mut unsent_bytes = &bytes[..];
    for run in is_zero_block.chunk_by(bool::eq) {
        let (data, following_bytes) = unsent_bytes.split_at(unsent_bytes.len().min(run.len() * ZERO_BLOCK_SIZE));
        frames.extend(frame_header(offset, data.len(), run[0]));
        frames.extend_from_slice(if run[0] { &[] } else { data });
        (offset, unsent_bytes) = (offset + data.len() as u64, following_bytes);
    }
    // Look for a hole only if all bytes just read were zeros. The search can be slow, because some file systems flush
    // the file before they report its holes.
    if offset < end && !is_zero_block.contains(&false) {
        let hole_end = next_data_offset(file, offset)?.min(end).min(offset + MAX_HOLE_SKIP_BYTES);
        while offset < hole_end {
            let length = MAX_FRAME_SIZE.min((hole_end - offset) as usize);
            frames.extend(frame_header(offset, length, true));
            offset += length as u64;
        }
    }
    Ok((frames, offset))
}

/// Returns where the hole at `offset` ends; `offset` itself if there is none.
fn next_data_offset(file: &File, offset: u64) -> io::Result<u64> {
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(file.metadata()?.len()),
        // A block device does not report holes.
        result => Ok(result.unwrap_or(offset)),
    }
}

async fn end_round(connection: &mut dyn ByteStream) -> io::Result<()> {
    connection.write_all(&frame_header(0, 0, false)).await?;
    connection.flush().await?;
    connection.read_u8().await.map(drop)
}

/// Writes changes to a disk until the connection ends.
pub(super) async fn receive(mut file: File, mut connection: Box<dyn ByteStream>) -> io::Result<()> {
    let size = block_in_place(|| file.seek(SeekFrom::End(0)))?;
    let file = Arc::new(file);
    // If the source closes this connection too early, the connection for the VM's memory also ends early, and fails the
    // migration. So the end of this connection is not treated as an error.
    while let Ok(offset) = connection.read_u64().await {
        let length = connection.read_u32().await?;
        let is_zero = connection.read_u8().await? != 0;
        let file = Arc::clone(&file);
        if length == 0 {
            run_blocking(move || file.sync_data()).await?;
            connection.write_u8(1).await?;
            connection.flush().await?;
            continue;
        }
        if length as usize > MAX_FRAME_SIZE || offset.saturating_add(length.into()) > size {
            return Err(io::Error::other("a change is outside of the disk, which may have grown in the meantime"));
        }
        let mut bytes = vec![0; if is_zero { 0 } else { length as usize }];
        connection.read_exact(&mut bytes).await?;
        let punch_hole_flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let write = move || {
            if is_zero && fallocate(&*file, punch_hole_flags, offset, length.into()).is_ok() {
                Ok(())
            } else {
                bytes.resize(length as usize, 0);
                file.write_all_at(&bytes, offset)
            }
        };
        run_blocking(write).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[tokio::test]
    async fn changes_arrive_and_stay_within_the_disk() {
        let [source, target] = [b"new.\0\0\0\0new.beyond", &b"old.old.old."[..]].map(|content| {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(content, 0).unwrap();
            file
        });
        let source = Arc::new(source);
        let (mut source_end, target_end) = tokio::io::duplex(64);
        let sent = async {
            // A frame's header has 13 bytes.
            assert_eq!(send_next(&source, &mut (0..4), &mut source_end).await.unwrap(), 13 + 4);
            assert_eq!(send_next(&source, &mut (4..8), &mut source_end).await.unwrap(), 13, "zeros are not sent");
            end_round(&mut source_end).await.unwrap();
            send_next(&source, &mut (8..18), &mut source_end).await.unwrap();
        };
        let (received, ()) = tokio::join!(receive(target.try_clone().unwrap(), Box::new(target_end)), sent);
        assert!(received.unwrap_err().to_string().contains("outside of the disk"));
        let mut content = [0; 16];
        let count = target.read_at(&mut content, 0).unwrap();
        assert_eq!(&content[..count], b"new.\0\0\0\0old.");
    }

    #[tokio::test]
    async fn a_trimmed_range_is_not_read_and_is_freed_on_the_target() {
        const SIZE: u64 = 4 << 30;
        let data_offsets = [0, 5 * ZERO_BLOCK_SIZE as u64, (2 << 30) + ZERO_BLOCK_SIZE as u64];
        let [source, target] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        source.set_len(SIZE).unwrap();
        for at in data_offsets {
            source.write_all_at(&vec![7; ZERO_BLOCK_SIZE], at).unwrap();
        }
        for at in [0, 2 << 30, SIZE - 4 * MAX_FRAME_SIZE as u64] {
            target.write_all_at(&vec![1; 4 * MAX_FRAME_SIZE], at).unwrap();
        }
        let source = Arc::new(source);
        let (mut source_end, target_end) = tokio::io::duplex(MAX_FRAME_SIZE);
        let sent = async {
            let mut rest = 0..SIZE;
            let mut reads = 0;
            while !rest.is_empty() {
                send_next(&source, &mut rest, &mut source_end).await.unwrap();
                reads += 1;
            }
            end_round(&mut source_end).await.unwrap();
            drop(source_end);
            reads
        };
        let (received, reads) = tokio::join!(receive(target.try_clone().unwrap(), Box::new(target_end)), sent);
        received.unwrap();
        assert!(reads < 10, "{reads} MiB were read");
        let allocated = target.metadata().unwrap().blocks() * 512;
        assert!(allocated < 4 * ZERO_BLOCK_SIZE as u64, "{allocated} bytes");
        for at in [0, 2 << 30, SIZE - 4 * MAX_FRAME_SIZE as u64] {
            let [source_bytes, target_bytes] = [&*source, &target].map(|file| {
                let mut bytes = vec![0; 4 * MAX_FRAME_SIZE];
                file.read_exact_at(&mut bytes, at).map(|()| bytes).unwrap()
            });
            assert!(source_bytes == target_bytes, "they differ after {at}");
        }
    }
}
