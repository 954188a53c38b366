//! Volumes as streams: the format that [`crate::Streams::send`] writes and [`crate::Streams::receive`] reads, the same
//! for every driver.
//!
//! ```text
//!  TreeView --pack (thread)--> blocks --channel--> connection
//!               connection --channel--> blocks --unpack (thread)--> state of a Build
//! ```
//!
//! A stream holds whole trees: each snapshot, oldest first, then the point that the new volume starts from. A tree is
//! sent with owners (the guest's own ids), modes with set-uid bits, times, hard links, holes, special files, ACLs,
//! `user.*` attributes, file capabilities, and the attributes of overlay file systems, but without labels of the host's
//! own security modules. Files next to the root are sent too, except the stamps of the old place.
//!
//! **Invariants.** A stream comes from another member but contains data from a guest, so nothing in it is trusted:
//! [`block`] detects damage, [`record`] limits every length and name, and [`unpack`] creates entries through
//! [`crate::confined`], in a new directory that nobody else knows. **Failure.** The build of a bad stream is dropped. A sender
//! whose receiver has gone fails with its next block, and vice versa.
//!
//! **Not here.** Sending only what has changed: a stream with many snapshots contains each file once per snapshot. See
//! [`delta`].

mod block;
pub mod catalog;
pub mod delta;
mod pack;
mod record;
mod unpack;

use std::io;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::spawn_blocking;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{Attached, Build, Built, Error, Point, Progress, Selection, Snapshots, TreeView};

/// Files next to the root that identify a volume and describe its files: they belong to one place and are never sent.
pub(crate) const STAMPS: [&str; 6] =
    ["volume.json", "snapshot.json", crate::RECORD, CHECKSUMS, crate::shift::FILES[0], crate::shift::FILES[1]];
/// The last description of the volume: see [`delta::remember`].
const CHECKSUMS: &str = "checksums.bin";

/// Role of a tree in its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Label {
    /// A snapshot, by its id at the destination.
    Snapshot(SnapshotId),
    /// The initial content of the volume.
    Point,
}

/// One tree to send.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) label: Label,
    pub(crate) view: TreeView,
    /// Whether it may change while it is read.
    pub(crate) live: bool,
}

/// Writes a selection as one stream, from the views of its states.
pub async fn send_views(
    place: &str,
    snapshots: &dyn Snapshots,
    (from, selection): (VolumeId, &Selection),
    out: &mut (dyn AsyncWrite + Send + Unpin),
    progress: &Progress,
) -> Result<(), Error> {
    let mut sources = Vec::new();
    for (old, new) in &selection.snapshots {
        let view = snapshots.view(from, Point::Snapshot(*old)).await?;
        sources.push(Source { label: Label::Snapshot(*new), view, live: false });
    }
    let view = snapshots.view(from, selection.point).await?;
    sources.push(Source { label: Label::Point, view, live: selection.point == Point::Now });
    send(place, sources, out, progress).await
}

/// Writes the sources, the point last, as one stream.
pub(crate) async fn send(
    place: &str,
    sources: Vec<Source>,
    out: &mut (dyn AsyncWrite + Send + Unpin),
    progress: &Progress,
) -> Result<(), Error> {
    let (blocks, made) = block::channel();
    let pack = spawn_blocking("pack volume", move || pack::stream(&sources, block::Writer::new(blocks)));
    let (packed, written) = tokio::join!(pack, block::write(made, out, progress));
    let packed = packed?;
    // A broken connection makes packing fail as well: report the cause.
    written.map_err(|error| Error::io(place, "write volume to stream", error))?;
    packed.map_err(|error| Error::io(place, "read volume for stream", error))
}

/// Builds a volume from one stream, which it reads to its end. Nothing is read if there is nothing to build.
pub async fn receive(
    place: &str,
    built: Built,
    input: &mut (dyn AsyncRead + Send + Unpin),
    progress: &Progress,
) -> Result<Attached, Error> {
    let mut build = match built {
        Built::Already(attached) => return Ok(attached),
        Built::New(build) => build,
    };
    let (blocks, read) = block::channel();
    // The reading arm never ends: its errors are returned by the working one.
    let filled = tokio::select! {
        done = fill(place, &mut *build, block::Reader::new(read), progress) => done,
        never = block::read(blocks, input, progress) => match never {},
    };
    filled?;
    build.finish().await
}

/// Builds the states that a stream holds.
async fn fill(place: &str, build: &mut dyn Build, mut reader: block::Reader, progress: &Progress) -> Result<(), Error> {
    let mut seen: Vec<SnapshotId> = Vec::new();
    loop {
        let (label, next) = spawn_blocking("read stream", move || (unpack::begin(&mut reader), reader)).await?;
        reader = next;
        let label = label.map_err(|error| broken(place, error))?;
        let (into, pool) = (build.state(false, None).await?.volume().to_owned(), place.to_owned());
        let progress = progress.clone();
        reader = spawn_blocking("unpack volume", move || unpack::tree(&pool, &into, reader, &progress)).await??;
        match label {
            Label::Snapshot(id) if seen.contains(&id) => {
                return Err(Error::invalid("stream", format!("holds snapshot {id} twice")));
            }
            // Such a stream does not name states: for this member, the snapshot is the first to hold its own.
            Label::Snapshot(id) => {
                seen.push(id);
                build.snapshot(id, id.into()).await?;
            }
            Label::Point => {
                let ended = spawn_blocking("read stream", move || unpack::end(reader)).await?;
                return ended.map_err(|error| broken(place, error));
            }
        }
    }
}

/// Whether an extended attribute is sent: those that only affect the guest, or overlay file systems that a guest
/// mounts.
pub fn is_sent_xattr(name: &[u8]) -> bool {
    crate::image::pack::is_guest_xattr(name) || name.starts_with(b"trusted.overlay.")
}

/// An error while reading a stream: the stream is at fault, unless the system reports an error.
fn broken(place: &str, error: io::Error) -> Error {
    match error.raw_os_error() {
        Some(_) => Error::io(place, "read stream", error),
        None => Error::invalid("volume refused", error.to_string()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
