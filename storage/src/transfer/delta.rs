//! Computes, sends and applies the changes between two states of a volume, for pools with any driver. A state is a
//! snapshot or the current content. Changes are sent to update an existing copy, and for each snapshot after the first.
//!
//! ```text
//!   sender (ReceiverContent)                      receiver
//!   Nothing                                       an empty state
//!   Tree               the sender has it too      the previous state, or a snapshot
//!   Described          <----describe------------  any other content, such as half of a broken transfer
//!       |
//!       +--compare with the state to be sent--records--> receive_changes
//! ```
//!
//! The left column lists the variants of [`ReceiverContent`], and the right column what the receiver starts from.
//!
//! The stream has a record for every directory entry, and the receiver removes all entries without a record. So its
//! tree becomes equal to the sender's, whatever it held before. A file that both sides have is compared by content, and
//! only the differing parts are sent.
//!
//! **Detecting unchanged files.** Size and modification time are not enough: files are replaced by others of the same
//! size and time (`rsync -t`, rebuilt packages). A description, which is a stream that lists the files of a state,
//! therefore has checksums. Two states of one pool are compared by content, unless a file has the same inode and ctime
//! in both, since no user can set the ctime. The ctime also shows which checksums of an earlier description are still
//! valid: a volume [caches](cache_checksums) its last description, and only changed files are read again.
//!
//! **If nothing differs**, the sender writes nothing, and the receiver need not copy any data either.
//!
//! **Blocks.** Every stream is framed in checksummed blocks. Blocking code reads and writes the blocks through a
//! channel, and `block::read` and `block::write` connect that channel to an asynchronous stream.

mod compare;
mod content;
mod describe;
mod estimate;
mod extent_map;
// The checksum cache in a volume's directory.
mod kept;
// The sender's knowledge of what the receiver already has.
mod known;

use std::fmt::{self, Debug};
use std::future::pending;
use std::io;
use std::sync::Arc;

use basalt_runtime::spawn_blocking;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{block, unpack};
use crate::cancellation::Cancellation;
use crate::{Attached, Error, Progress, TreeView, disk};
use describe::{NewCache, Options};
pub use estimate::Baseline;
use kept::ChecksumCache;
use known::{BaseTree, Description, ReceiverState};

/// A snapshot or the current content of a volume, opened for reading.
#[derive(Debug, Clone)]
pub struct State {
    pub view: Arc<TreeView>,
    /// Whether the files may change while they are read.
    pub is_live: bool,
}

/// The receiver's content, against which the changes are computed.
pub enum ReceiverContent<'a> {
    /// The receiver is empty.
    Nothing,
    /// The receiver has this state, which the sender has too.
    Tree(State),
    /// The receiver has the content that it [describes](describe()) in this stream.
    Described(&'a mut (dyn AsyncRead + Send + Unpin)),
    /// Used to verify a restored backup: the stream describes the original volume, and the sender's state is the
    /// restored one. Security labels, file flags and nested subvolumes are not compared, because they depend on the
    /// pool and the host.
    DescribedOriginal(&'a mut (dyn AsyncRead + Send + Unpin)),
}

impl Debug for ReceiverContent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReceiverContent::Nothing => "Nothing",
            ReceiverContent::Tree(_) => "Tree",
            ReceiverContent::Described(_) => "Described",
            ReceiverContent::DescribedOriginal(_) => "Original",
        })
    }
}

/// Writes how a state differs from the receiver's content. Writes nothing if they are equal. If the receiver's content
/// is given as a description, that stream is read to its end.
pub async fn send_changes(
    receiver_content: ReceiverContent<'_>,
    state: &State,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Error> {
    send_changes_with(receiver_content, state, None, out).await
}

/// Like [`send_changes`], given the descriptions of both states: only what differs is read.
pub async fn send_described_changes(
    receiver_description: &mut (dyn AsyncRead + Send + Unpin),
    state: &State,
    description: &mut (dyn AsyncRead + Send + Unpin),
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Error> {
    let (blocks, block_receiver) = block::channel();
    let ignored_progress = Progress::new();
    let own_checksums = ChecksumCache::from_current_description(block::Reader::new(block_receiver));
    tokio::select! {
        result = send_changes_with(ReceiverContent::Described(receiver_description), state, Some(own_checksums), out) => result,
        never = block::read(blocks, description, &ignored_progress) => match never {},
    }
}

/// Implements `send_changes`. `own_checksums` are those of `new_state`, if they are known. The blocking comparison and
/// the asynchronous streams exchange checksummed blocks through channels.
async fn send_changes_with(
    receiver_content: ReceiverContent<'_>,
    new_state: &State,
    own_checksums: Option<ChecksumCache>,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Error> {
    let (blocks, block_receiver) = block::channel();
    let new_state = new_state.clone();
    let error_context = new_state.view.volume_directory().display().to_string();
    let ignored_progress = Progress::new();
    let is_original = matches!(receiver_content, ReceiverContent::DescribedOriginal(_));
    let (receiver_state, description_input) = match receiver_content {
        ReceiverContent::Nothing => (Ok(ReceiverState::Nothing), None),
        ReceiverContent::Tree(state) => (BaseTree::open(&state, &new_state).map(ReceiverState::Tree), None),
        ReceiverContent::Described(input) | ReceiverContent::DescribedOriginal(input) => {
            let (sender, description) = block::channel();
            let mut description = Description::new(block::Reader::new(description));
            description.describes_restore_original = is_original;
            (Ok(ReceiverState::Described(Box::new(description))), Some((sender, input)))
        }
    };
    let receiver_state = receiver_state.map_err(|error| Error::io(&error_context, "open the previous state", error))?;
    let compare_task = spawn_blocking("compare volumes", move || {
        compare::write_changes(receiver_state, &new_state, own_checksums, blocks)
    });
    let work = async { tokio::join!(compare_task, block::write(block_receiver, out, &ignored_progress)) };
    let (compare_result, write_result) = match description_input {
        None => work.await,
        // `block::read` never returns: it forwards its errors to the comparison.
        Some((sender, input)) => tokio::select! {
            results = work => results,
            never = block::read(sender, input, &ignored_progress) => match never {},
        },
    };
    let compare_result = compare_result?;
    // A broken connection makes the comparison fail as well: report the cause.
    write_result.map_err(|error| Error::io(&error_context, "write changes", error))?;
    compare_result.map_err(|error| Error::io(&error_context, "compare volumes", error))
}

/// Applies a stream of changes to a state under construction. `progress` counts the processed bytes of the volume,
/// whether they were sent or not. A truncated, damaged or malicious stream is [`Error::Invalid`].
pub async fn receive_changes(
    error_context: &str,
    target: &Attached,
    input: &mut (dyn AsyncRead + Send + Unpin),
    progress: &Progress,
) -> Result<(), Error> {
    let (blocks, block_receiver) = block::channel();
    let owned_context = error_context.to_owned();
    let target = target.clone();
    let task_progress = progress.clone();
    let apply_task = spawn_blocking("apply changes", move || {
        unpack::apply_changes(&owned_context, &target, block::Reader::new(block_receiver), &task_progress)
    });
    let ignored_progress = Progress::new();
    tokio::select! {
        result = apply_task => result?,
        never = block::read(blocks, input, &ignored_progress) => match never {},
    }
}

/// Describes a state to a sender that does not have it. For the partial result of an interrupted transfer, the caller
/// must set `is_live`.
pub async fn describe(state: State, out: &mut (dyn AsyncWrite + Send + Unpin)) -> Result<(), Error> {
    describe_with(state, Options::default(), out, pending()).await
}

/// Like [`describe()`], for a snapshot. If the pool can tell which parts of a disk have changed, this also writes an
/// extent map (a cache of the disk's checksums) to `map`. It then reads only the parts that have changed since
/// `earlier_map`, which is a previously written map or empty.
pub async fn describe_since(
    state: State,
    earlier_map: &mut (dyn AsyncRead + Send + Unpin),
    map: &mut (dyn AsyncWrite + Send + Unpin),
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Error> {
    describe_snapshot(state, earlier_map, map, None, out).await
}

/// Combines [`describe_since`] without an earlier map and [`send_changes`] to an empty receiver, and reads the data
/// only once. The changes are written to `changes`, the extent map to `map`, and the description to `out`.
pub async fn describe_and_send(
    state: State,
    changes: &mut (dyn AsyncWrite + Send + Unpin),
    map: &mut (dyn AsyncWrite + Send + Unpin),
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Error> {
    let (blocks, block_receiver) = block::channel();
    let mut earlier_map = tokio::io::empty();
    let ignored_progress = Progress::new();
    let error_context = state.view.volume_directory().display().to_string();
    let describe = describe_snapshot(state, &mut earlier_map, map, Some(block::Writer::new(blocks)), out);
    let (describe_result, write_result) =
        tokio::join!(describe, block::write(block_receiver, changes, &ignored_progress));
    write_result.map_err(|error| Error::io(error_context, "write changes", error))?;
    describe_result
}

/// Implements [`describe_since`]. `full_stream`, if given, receives the whole state as changes to an empty volume.
async fn describe_snapshot(
    state: State,
    earlier_map: &mut (dyn AsyncRead + Send + Unpin),
    map: &mut (dyn AsyncWrite + Send + Unpin),
    full_stream: Option<block::Writer>,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Error> {
    let (old_blocks, old_receiver) = block::channel();
    let (new_blocks, new_receiver) = block::channel();
    let ignored_progress = Progress::new();
    let error_context = state.view.volume_directory().display().to_string();
    let maps =
        if state.is_live { None } else { Some((block::Reader::new(old_receiver), block::Writer::new(new_blocks))) };
    let describe = describe_with(state, Options { cache_update: None, extent_maps: maps, full_stream }, out, pending());
    let work = async { tokio::join!(describe, block::write(new_receiver, map, &ignored_progress)) };
    let (describe_result, write_result) = tokio::select! {
        results = work => results,
        never = block::read(old_blocks, earlier_map, &ignored_progress) => match never {},
    };
    write_result.map_err(|error| Error::io(error_context, "write extent map", error))?;
    describe_result
}

/// Updates the checksum cache beside the files of a volume, reading only the files that have changed. A description or
/// comparison of the volume, or of a new snapshot of it, then need not read unchanged files. `state` must be the
/// current state. After a failure there is no cache, and all files are read.
pub async fn cache_checksums(state: State) -> Result<(), Error> {
    cache_checksums_until(state, pending()).await
}

/// Like [`cache_checksums`], but fails once `stop` completes. It returns only after closing all files, which dropping
/// the future would not wait for.
pub async fn cache_checksums_until(state: State, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let volume = state.view.volume_directory().to_owned();
    let error_context = state.view.volume_directory().display().to_string();
    let directory = volume.clone();
    let new_cache = spawn_blocking("open checksums", move || NewCache::begin(&directory)).await?;
    // `reliable_before` is a Unix time. A file with this ctime or a later one could change again without getting a new
    // ctime, so its checksums are not cached.
    let NewCache { old_cache, reliable_before, file } =
        new_cache.map_err(|error| Error::io(&error_context, "open checksums", error))?;
    let mut file = tokio::fs::File::from_std(file);
    let options = Options { cache_update: Some((old_cache, reliable_before)), ..Options::default() };
    let result = describe_with(state, options, &mut file, stop).await;
    // Waits for a write that is in progress.
    drop(file.into_std().await);
    if result.is_err() {
        // An incomplete cache is unusable and would only take space.
        let remove_result = spawn_blocking("remove checksums", move || describe::remove_cache(&volume)).await?;
        remove_result.map_err(|error| Error::io(error_context, "remove checksums", error))?;
    }
    result
}

async fn describe_with(
    state: State,
    options: Options,
    out: &mut (dyn AsyncWrite + Send + Unpin),
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let (blocks, block_receiver) = block::channel();
    let error_context = state.view.volume_directory().display().to_string();
    let ignored_progress = Progress::new();
    let describe =
        spawn_blocking("describe volume", move || describe::describe(&state, options, block::Writer::new(blocks)));
    let write = async {
        tokio::select! {
            biased;
            () = stop => Err(io::ErrorKind::Interrupted.into()),
            write_result = block::write(block_receiver, out, &ignored_progress) => write_result,
        }
    };
    let (describe_result, write_result) = tokio::join!(describe, write);
    let describe_result = describe_result?;
    write_result.map_err(|error| Error::io(&error_context, "write description", error))?;
    describe_result.map_err(|error| Error::io(&error_context, "describe volume", error))
}

/// Whether two states of this pool are the same.
pub async fn is_same(first_state: State, second_state: State) -> Result<bool, Error> {
    let error_context = second_state.view.volume_directory().display().to_string();
    let compare = move || -> io::Result<bool> {
        // The channel has no receiver, so the first change ends the comparison.
        let (blocks, _) = block::channel();
        match compare::write_changes(
            ReceiverState::Tree(BaseTree::open(&first_state, &second_state)?),
            &second_state,
            None,
            blocks,
        ) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            result => result.map(|()| true),
        }
    };
    let compare_result = spawn_blocking("compare volumes", compare).await?;
    compare_result.map_err(|error| Error::io(error_context, "compare volumes", error))
}

/// Returns the approximate number of bytes in a state, and the size of its disk or ISO image.
pub async fn measure(state: State) -> Result<(u64, Option<u64>), Error> {
    let error_context = state.view.volume_directory().display().to_string();
    let result = spawn_blocking("measure volume", move || compare::measure(&state.view)).await?;
    result.map_err(|error| Error::io(error_context, "measure volume", error))
}

/// Estimates the bytes needed to send a state to a receiver that already has `baseline`, reading only samples of large
/// files. If the future is dropped, the reading stops, and `lock_guard` is released once all files are closed.
pub async fn estimate(baseline: Baseline, state: State, lock_guard: impl Send + 'static) -> Result<u64, Error> {
    let error_context = state.view.volume_directory().display().to_string();
    let cancellation = Cancellation::default();
    let _guard = cancellation.cancel_on_drop();
    let estimate = move || {
        let bytes = estimate::bytes_to_send(&baseline, &state, &cancellation);
        drop((baseline, state, lock_guard));
        bytes
    };
    let result = spawn_blocking("estimate changes", estimate).await?;
    result.map_err(|error| Error::io(error_context, "estimate changes", error))
}

/// The size of the disk or ISO image in a state.
pub async fn disk_size(state: State) -> Result<Option<u64>, Error> {
    let error_context = state.view.volume_directory().display().to_string();
    let result = spawn_blocking("find disk", move || disk::path_and_length(&state.view)).await?;
    result.map(|image| image.map(|(_, size)| size)).map_err(|error| Error::io(error_context, "find disk", error))
}

#[cfg(test)]
mod tests;
