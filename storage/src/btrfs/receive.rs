//! Builds volumes from Btrfs send streams, one state (a snapshot, or the final content) after another. One build can
//! mix states from streams with states that are filled in other ways.
//!
//! ```text
//! tmp/<n>/             the staging directory of one volume under construction
//!         volume/      the state that is being built
//!         before/      a copy of a subvolume as it was before an incremental stream began to change it
//!         inner/<k>    subvolumes that the guest has nested in the volume, until they are moved to their places
//! ```

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::SnapshotId;
use basalt_runtime::feed::{self, BlockingReader};
use basalt_runtime::{fs, spawn_blocking};
use rustix::fs::renameat;
use rustix::io::Errno;
use tokio::io::AsyncRead;
use uuid::Uuid;

use super::apply::{Target, apply};
use super::call;
use super::stream::{Stream, StreamHeader, malformed_error};
use super::subvolumes::{NestedSubvolume, Subvolumes};
use crate::confined::Tree;
use crate::dir::{Trees, make_directory};
use crate::{Attached, Build, Error, NativeBuild, Progress, StateGuid};

/// A volume under construction.
#[derive(Debug)]
pub(super) struct BtrfsBuild {
    pub(super) build: Box<dyn Build>,
    pub(super) subvolumes: Subvolumes,
    /// The text `pool NAME`, for error messages.
    pub(super) error_context: String,
    /// The UUIDs by which streams may refer to the current state. Empty after the state was changed without a stream.
    pub(super) state_uuids: Vec<Uuid>,
}

#[async_trait]
impl Build for BtrfsBuild {
    async fn begin_state(&mut self, keeps_content: bool, size: Option<u64>) -> Result<Attached, Error> {
        self.state_uuids.clear();
        self.build.begin_state(keeps_content, size).await
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        self.build.snapshot(id, guid).await?;
        self.state_uuids = vec![guid.0];
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<Attached, Error> {
        let BtrfsBuild { build, .. } = *self;
        build.finish().await
    }
}

#[async_trait]
impl NativeBuild for BtrfsBuild {
    async fn receive(
        &mut self,
        snapshot_id: SnapshotId,
        guid: StateGuid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let (chunks, feed) = feed::blocking_channel();
        // `pump` never returns: it forwards read errors to `receive_state`.
        let receive_result = tokio::select! {
            result = self.receive_state(Stream::new(feed)) => result,
            never = feed::pump(input, &chunks, |bytes| progress.add(bytes)) => match never {},
        };
        let stream_uuid = receive_result?;
        self.build.snapshot(snapshot_id, guid).await?;
        // Streams of other servers identify states by their own UUIDs.
        self.state_uuids = vec![guid.0, stream_uuid];
        Ok(())
    }
}

impl BtrfsBuild {
    /// Builds the next state from a stream. Returns the state's UUID in the stream.
    async fn receive_state(&mut self, mut stream: Stream<BlockingReader>) -> Result<Uuid, Error> {
        let (header, mut stream) = spawn_blocking("read stream", move || (stream.read_header(), stream)).await?;
        let header = header.map_err(|error| classify_stream_error(&self.error_context, error))?;
        if let Some(parent) = header.parent_uuid.filter(|parent| !self.state_uuids.contains(parent)) {
            return Err(Error::invalid("stream", format!("changes state {parent}, which is not the current one")));
        }
        // An incremental stream changes the previous state, whose content must therefore be kept.
        let keeps_content = header.parent_uuid.is_some();
        let size = None;
        let attached = self.build.begin_state(keeps_content, size).await?;
        let subvolumes = self.subvolumes.clone();
        let directory = attached.volume_directory().to_owned();
        let run_receiver =
            move || Receiver::new(&subvolumes, &directory).and_then(|receiver| receiver.run(header, &mut stream));
        spawn_blocking("receive volume", run_receiver)
            .await?
            .map_err(|error| classify_stream_error(&self.error_context, error))?;
        match attached.root() {
            Some(root) if !fs::is_dir(&root.path) => {
                Err(Error::invalid("stream", "does not contain the files of a volume"))
            }
            // `state_uuid` is the UUID of the state that the stream produces, as `parent_uuid` is that of the state
            // that it changes.
            Some(_) | None => Ok(header.state_uuid),
        }
    }
}

/// Classifies an error: errors that only a malformed stream can cause become [`Error::Invalid`].
fn classify_stream_error(error_context: &str, error: io::Error) -> Error {
    const STREAM_ERRORS: [Errno; 13] = [
        Errno::EXIST,
        Errno::FBIG,
        Errno::INVAL,
        Errno::ISDIR,
        Errno::LOOP,
        Errno::NAMETOOLONG,
        Errno::NODATA,
        Errno::NOENT,
        Errno::NOTDIR,
        Errno::NOTEMPTY,
        Errno::OVERFLOW,
        Errno::PERM,
        Errno::XDEV,
    ];
    match Errno::from_io_error(&error) {
        Some(errno) if !STREAM_ERRORS.contains(&errno) => Error::io(error_context, "receive volume", error),
        Some(_) | None => Error::invalid("volume refused", error.to_string()),
    }
}

/// Builds a state from a stream. All its methods do blocking I/O.
struct Receiver<'a> {
    subvolumes: &'a Subvolumes,
    /// The volume's directory, and its parent, which holds the temporary subvolumes.
    volume: &'a Path,
    staging: &'a Path,
}

impl<'a> Receiver<'a> {
    fn new(subvolumes: &'a Subvolumes, volume: &'a Path) -> io::Result<Self> {
        let staging = volume.parent().ok_or(io::ErrorKind::InvalidInput)?;
        make_directory(&staging.join("inner"), 0o700)?;
        Ok(Receiver { subvolumes, volume, staging })
    }

    fn run(&self, header: StreamHeader, stream: &mut Stream<BlockingReader>) -> io::Result<()> {
        let mut staged_by_path = match header.parent_uuid {
            Some(_) => self.move_nested_aside()?,
            None => Tree::open(self.volume)?.clear().map(|()| HashMap::new())?,
        };
        let is_volume = true;
        self.apply(self.volume, is_volume, header, stream)?;
        let mut next_number = staged_by_path.len();
        let mut read_only_paths = Vec::new();
        // A stream for each nested subvolume follows. Its `frame` has the subvolume's path, and its read-only flag.
        while let Some((frame, header)) = stream.read_nested_header()? {
            let staged_path = match (staged_by_path.remove(&frame.path), header.parent_uuid) {
                (Some(staged_path), Some(_)) => staged_path,
                (None, Some(_)) => return Err(malformed_error("changes a subvolume that is not there")),
                (_, None) => {
                    let staged_path = self.staged_subvolume_path(next_number);
                    next_number += 1;
                    self.subvolumes.make(&staged_path)?;
                    staged_path
                }
            };
            let is_volume = false;
            self.apply(&staged_path, is_volume, header, stream)?;
            let name = staged_path.file_name().unwrap_or_default();
            let destination = Path::new(self.volume.file_name().unwrap_or_default()).join(&frame.path);
            let staging = Tree::open(self.staging)?;
            let parent_directory = staging.node(destination.parent().unwrap_or(&destination))?;
            staging.rename(Path::new("inner").join(name), &destination)?;
            // Undo the change of the modification time: the attributes were read before the rename.
            parent_directory.set_modified(parent_directory.attributes().modified)?;
            read_only_paths.extend(frame.read_only.then_some(destination));
        }
        // Set the read-only flags last, after nested subvolumes have been moved into their parents.
        for destination in read_only_paths {
            call::set_read_only(Tree::open(self.staging)?.subtree(destination)?.reopen()?, true)?;
        }
        self.subvolumes.remove(&self.staging.join("inner"))
    }

    fn staged_subvolume_path(&self, number: usize) -> PathBuf {
        self.staging.join("inner").join(number.to_string())
    }

    /// Applies one stream to a subvolume that has no nested subvolumes. `is_volume` is true for the volume itself, and
    /// false for one of its nested subvolumes.
    fn apply(
        &self,
        directory: &Path,
        is_volume: bool,
        header: StreamHeader,
        stream: &mut Stream<BlockingReader>,
    ) -> io::Result<()> {
        let parent_state = self.staging.join("before");
        if header.parent_uuid.is_some() {
            let excluded_names: &[&str] = &[];
            let mut ignore_progress = |_: u64| {};
            self.subvolumes.copy(directory, &parent_state, excluded_names, &mut ignore_progress)?;
        }
        let target =
            Target { directory, parent_state: header.parent_uuid.is_some().then_some(&*parent_state), is_volume };
        apply(target, header, stream)?;
        self.subvolumes.remove(&parent_state)
    }

    /// Moves the nested subvolumes out of the volume, because streams neither mention nor expect them. Returns their
    /// new locations by their paths in the volume.
    fn move_nested_aside(&self) -> io::Result<HashMap<PathBuf, PathBuf>> {
        let pool = self.subvolumes.open_file_system()?;
        let nested_subvolumes = pool.list_nested(call::subvolume_info(File::open(self.volume)?)?.id)?;
        let paths = nested_subvolumes
            .iter()
            .map(|nested| path_in_volume(self.volume, &pool.open_parent_directory(nested)?, nested));
        let paths = paths.collect::<io::Result<Vec<_>>>()?;
        let staging_directory = File::open(self.staging.join("inner"))?;
        let mut locations = HashMap::new();
        for (number, (nested, path)) in nested_subvolumes.iter().zip(paths).enumerate() {
            for id in [nested.parent_id, nested.id] {
                pool.make_writable(id)?;
            }
            let parent_directory = File::from(pool.open_parent_directory(nested)?);
            let modified_at = parent_directory.metadata()?.modified()?;
            renameat(&parent_directory, nested.name.as_os_str(), &staging_directory, number.to_string())?;
            parent_directory.set_modified(modified_at)?;
            locations.insert(path, self.staged_subvolume_path(number));
        }
        Ok(locations)
    }
}

/// The path of a subvolume in a volume.
pub(super) fn path_in_volume(
    volume: &Path,
    parent_directory: &OwnedFd,
    nested: &NestedSubvolume,
) -> io::Result<PathBuf> {
    let parent_directory = fs::read_link(format!("/proc/self/fd/{}", parent_directory.as_raw_fd()))?;
    let parent_directory = parent_directory.strip_prefix(fs::canonicalize(volume)?).map_err(io::Error::other)?;
    Ok(parent_directory.join(&nested.name))
}
