//! Exports an instance in a Btrfs pool as `btrfs send` streams. There is one stream for each part (a snapshot, or the
//! volume itself), and each is incremental to the previous part.
//!
//! A tar member begins with its length. To avoid a temporary file, each stream is generated twice, the first time only
//! to measure it.

use std::io::{self, Read};
use std::sync::atomic::Ordering;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::feed::{self, BlockingReader};
use basalt_runtime::spawn_blocking;
use basalt_storage::btrfs::stream::{Attribute, COMMAND_HEADER_BYTES, Kind, Stream, encode};
use basalt_storage::image::archive::Entry;
use basalt_storage::image::pack::dense_layout;
use basalt_storage::{Error, NativeStreams, Point, Progress, Store};

use super::part::ArchiveWriter;
use super::{BTRFS, CONFIG_FILE, Part};

/// Size of the buffer between the pool and the archive, in bytes.
const BUFFER_SIZE: usize = 1 << 20;
/// Bytes of file data per write command, as in the kernel's streams.
const WRITE_COMMAND_SIZE: usize = 48 << 10;

/// The Btrfs streams of a volume, after they have been measured.
#[derive(Debug, Clone)]
pub struct Streams {
    /// Their lengths, in the order of the parts.
    lengths: Vec<u64>,
}

/// The volume, the snapshot that is the incremental base if there is one, and the snapshot to send.
type StreamSource = (VolumeId, Option<SnapshotId>, SnapshotId);

/// Identifies one part of an export.
pub(super) struct PartSource<'a> {
    pub(super) store: &'a Store,
    pub(super) volume: VolumeId,
    pub(super) parts: &'a [Part],
    /// Index into `parts`. The part before it is the base of its stream.
    pub(super) part_index: usize,
}

impl Streams {
    /// Measures the streams of an instance. Returns `None` if it cannot be exported as Btrfs streams: its pool is not
    /// Btrfs, a part is not read from a snapshot, or the guest has created subvolumes.
    pub async fn measure(store: &Store, volume: VolumeId, parts: &[Part]) -> Result<Option<Self>, Error> {
        let Some(native) = btrfs_streams(store) else { return Ok(None) };
        let mut lengths = Vec::new();
        let mut base = None;
        for part in parts {
            let Point::Snapshot(snapshot) = part.point else { return Ok(None) };
            let Some(length) = read(native, (volume, base, snapshot), stream_length).await? else { return Ok(None) };
            lengths.push(length);
            base = Some(snapshot);
        }
        Ok(Some(Streams { lengths }))
    }

    /// Adds the stream of one part to the archive. If the part includes the instance's configuration, commands that
    /// write it to `CONFIG_FILE` in the volume are inserted into the stream.
    pub(super) async fn write(
        &self,
        source: PartSource<'_>,
        entry: Entry,
        mut archive: ArchiveWriter,
        progress: &Progress,
    ) -> Result<ArchiveWriter, Error> {
        let PartSource { store, volume, parts, part_index } = source;
        let snapshot_of = |index: usize| match parts.get(index).map(|part| part.point) {
            Some(Point::Snapshot(snapshot)) => Some(snapshot),
            Some(Point::Now) | None => None,
        };
        let (Some(native), Some(snapshot), Some(length)) =
            (btrfs_streams(store), snapshot_of(part_index), self.lengths.get(part_index))
        else {
            return Err(Error::unsupported("backup", "its streams are no longer available"));
        };
        let base = part_index.checked_sub(1).and_then(snapshot_of);
        let config = parts[part_index].config.as_deref().map(config_commands).unwrap_or_default();
        let length = *length;
        progress.add(length);
        read(native, (volume, base, snapshot), move |mut reader| {
            archive.append_file(&entry, &dense_layout(length + config.len() as u64), &mut |out| {
                // The commands for the configuration go before the stream's last command, `End`, which is only a
                // header.
                let head_bytes =
                    io::copy(&mut (&mut reader).take(length.saturating_sub(COMMAND_HEADER_BYTES as u64)), out)?;
                out.write_all(&config)?;
                let tail_bytes = io::copy(&mut reader, out)?;
                if head_bytes + tail_bytes == length {
                    Ok(())
                } else {
                    Err(io::Error::other("the second stream of a snapshot differs from the first"))
                }
            })?;
            Ok(archive)
        })
        .await
    }
}

/// Returns the pool's interface for streams in the native format of its file system, if that format is Btrfs.
fn btrfs_streams(store: &Store) -> Option<&dyn NativeStreams> {
    store.native_streams.as_deref().filter(|native| native.format() == BTRFS)
}

/// Returns the length of a stream; `None` if a second stream follows, for a subvolume that the guest has created.
fn stream_length(mut reader: BlockingReader) -> io::Result<Option<u64>> {
    let mut stream = Stream::new(&mut reader);
    stream.read_header()?;
    while stream.next_command()?.kind != Kind::End {}
    let is_only_stream = io::copy(&mut reader, &mut io::sink())? == 0;
    Ok(is_only_stream.then(|| reader.received_bytes.load(Ordering::Relaxed)))
}

/// Returns the stream commands that create `CONFIG_FILE` with this content.
fn config_commands(content: &[u8]) -> Vec<u8> {
    let path = (Attribute::Path, CONFIG_FILE.as_bytes());
    // `btrfs receive` insists on an inode number, and ignores it.
    let mut commands = encode(Kind::File, &[path, (Attribute::Inode, &[0; 8])]);
    let mut written_bytes = 0u64;
    for piece in content.chunks(WRITE_COMMAND_SIZE) {
        let offset = written_bytes.to_le_bytes();
        commands.extend(encode(Kind::Write, &[path, (Attribute::Offset, &offset), (Attribute::Data, piece)]));
        written_bytes += piece.len() as u64;
    }
    commands.extend(encode(Kind::Mode, &[path, (Attribute::Mode, &0o400u64.to_le_bytes())]));
    commands
}

/// Calls `work`, which may block, with the stream of `source`.
async fn read<T: Send + 'static>(
    native: &dyn NativeStreams,
    source: StreamSource,
    work: impl FnOnce(BlockingReader) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let (volume, base, snapshot) = source;
    let (mut pipe_writer, mut pipe_reader) = tokio::io::duplex(BUFFER_SIZE);
    let (chunk_sender, blocking_reader) = feed::blocking_channel();
    let send_failure = async move {
        let send_result = native.send(volume, base, snapshot, &mut pipe_writer, &Progress::new()).await;
        // Closing the pipe signals the end of the stream to the reader.
        drop(pipe_writer);
        match send_result {
            Err(error) => error,
            Ok(()) => std::future::pending().await,
        }
    };
    tokio::select! {
        // The reader also fails when a stream breaks off, but only the sender's error has the cause.
        biased;
        error = send_failure => Err(error),
        result = spawn_blocking("read stream", move || work(blocking_reader)) => {
            result?.map_err(|error| Error::io(format!("volume {volume}"), "export as streams", error))
        }
        // Copies the stream from the pipe to `blocking_reader`.
        never = feed::pump(&mut pipe_reader, &chunk_sender, |_| {}) => match never {},
    }
}
