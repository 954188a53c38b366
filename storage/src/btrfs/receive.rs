//! Builds volumes from Btrfs send streams. One build can mix such states with states that are filled in other ways.
//!
//! ```text
//! tmp/<n>/volume/      the present state, as in every volume under construction
//!         before/      a copy of what a stream changes
//!         inner/<k>    subvolumes of the guest, until they are moved to their places
//! ```

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::SnapshotId;
use basalt_runtime::feed::{self, Feed};
use basalt_runtime::{fs, spawn_blocking};
use rustix::fs::renameat;
use rustix::io::Errno;
use tokio::io::AsyncRead;
use uuid::Uuid;

use super::apply::{Target, apply};
use super::call;
use super::stream::{Head, Stream, bad};
use super::subvolumes::{Nested, Subvolumes};
use crate::confined::Tree;
use crate::dir::{Trees, make_directory};
use crate::{Attached, Build, Error, Guid, NativeBuild, Progress};

/// A volume under construction.
#[derive(Debug)]
pub(super) struct BtrfsBuild {
    pub(super) build: Box<dyn Build>,
    pub(super) trees: Subvolumes,
    /// `pool NAME`, for errors.
    pub(super) place: String,
    /// The UUIDs by which streams may refer to the current state. Empty after it was changed in another way.
    pub(super) names: Vec<Uuid>,
}

#[async_trait]
impl Build for BtrfsBuild {
    async fn state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error> {
        self.names.clear();
        self.build.state(keep, size).await
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        self.build.snapshot(id, guid).await?;
        self.names = vec![guid.0];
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
        point: SnapshotId,
        guid: Guid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let (chunks, feed) = feed::feed();
        // `pump` never returns: it forwards read errors to `fill`.
        let received = tokio::select! {
            done = self.fill(Stream::new(feed)) => done,
            never = feed::pump(input, &chunks, |bytes| progress.add(bytes)) => match never {},
        };
        let name = received?;
        self.build.snapshot(point, guid).await?;
        // Streams of other servers identify states by their own UUIDs.
        self.names = vec![guid.0, name];
        Ok(())
    }
}

impl BtrfsBuild {
    /// Builds the next state from a stream. Returns the state's UUID in the stream.
    async fn fill(&mut self, mut stream: Stream<Feed>) -> Result<Uuid, Error> {
        let (head, mut stream) = spawn_blocking("read stream", move || (stream.begin(), stream)).await?;
        let head = head.map_err(|error| refused(&self.place, error))?;
        if let Some(parent) = head.parent.filter(|parent| !self.names.contains(parent)) {
            return Err(Error::invalid("stream", format!("changes state {parent}, which is not the current one")));
        }
        let attached = self.build.state(head.parent.is_some(), None).await?;
        let trees = self.trees.clone();
        let directory = attached.volume().to_owned();
        let receive = move || Receiver::new(&trees, &directory).and_then(|receiver| receiver.run(head, &mut stream));
        spawn_blocking("receive volume", receive).await?.map_err(|error| refused(&self.place, error))?;
        match attached.root() {
            Some(root) if !fs::is_dir(&root.path) => {
                Err(Error::invalid("stream", "does not contain the files of a volume"))
            }
            Some(_) | None => Ok(head.state),
        }
    }
}

/// Classifies an error: errors that only a malformed stream can cause become [`Error::Invalid`].
fn refused(place: &str, error: io::Error) -> Error {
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
        Some(errno) if !STREAM_ERRORS.contains(&errno) => Error::io(place, "receive volume", error),
        Some(_) | None => Error::invalid("volume refused", error.to_string()),
    }
}

/// Makes a state from a stream. Everything here blocks.
struct Receiver<'a> {
    trees: &'a Subvolumes,
    /// The volume's directory, and its parent, which holds the temporary subvolumes.
    volume: &'a Path,
    staging: &'a Path,
}

impl<'a> Receiver<'a> {
    fn new(trees: &'a Subvolumes, volume: &'a Path) -> io::Result<Self> {
        let staging = volume.parent().ok_or(io::ErrorKind::InvalidInput)?;
        make_directory(&staging.join("inner"), 0o700)?;
        Ok(Receiver { trees, volume, staging })
    }

    fn run(&self, head: Head, stream: &mut Stream<Feed>) -> io::Result<()> {
        let mut known = match head.parent {
            Some(_) => self.move_nested_aside()?,
            None => Tree::open(self.volume)?.clear().map(|()| HashMap::new())?,
        };
        self.apply(self.volume, true, head, stream)?;
        let mut number = known.len();
        let mut read_only = Vec::new();
        while let Some((frame, head)) = stream.begin_inner()? {
            let inner = match (known.remove(&frame.path), head.parent) {
                (Some(inner), Some(_)) => inner,
                (None, Some(_)) => return Err(bad("changes a subvolume that is not there")),
                (_, None) => {
                    let inner = self.inner(number);
                    number += 1;
                    self.trees.make(&inner)?;
                    inner
                }
            };
            self.apply(&inner, false, head, stream)?;
            let name = inner.file_name().unwrap_or_default();
            let place = Path::new(self.volume.file_name().unwrap_or_default()).join(&frame.path);
            let staging = Tree::open(self.staging)?;
            let holder = staging.node(place.parent().unwrap_or(&place))?;
            staging.rename(Path::new("inner").join(name), &place)?;
            holder.set_modified(holder.attributes().modified)?;
            read_only.extend(frame.read_only.then_some(place));
        }
        // Set the read-only flags last, after nested subvolumes have been moved into their parents.
        for place in read_only {
            call::set_read_only(Tree::open(self.staging)?.subtree(place)?.reopen()?, true)?;
        }
        self.trees.remove(&self.staging.join("inner"))
    }

    fn inner(&self, number: usize) -> PathBuf {
        self.staging.join("inner").join(number.to_string())
    }

    /// Applies one stream to a subvolume that has no nested subvolumes.
    fn apply(&self, directory: &Path, is_volume: bool, head: Head, stream: &mut Stream<Feed>) -> io::Result<()> {
        let before = self.staging.join("before");
        if head.parent.is_some() {
            self.trees.copy(directory, &before, &[], &mut |_| {})?;
        }
        let target = Target { directory, before: head.parent.is_some().then_some(&*before), is_volume };
        apply(target, head, stream)?;
        self.trees.remove(&before)
    }

    /// Moves the nested subvolumes out of the volume, because streams neither mention nor expect them. Returns their
    /// new locations by their paths in the volume.
    fn move_nested_aside(&self) -> io::Result<HashMap<PathBuf, PathBuf>> {
        let pool = self.trees.pool()?;
        let found = pool.below(call::subvolume(File::open(self.volume)?)?.id)?;
        let paths = found.iter().map(|nested| path_in(self.volume, &pool.holder(nested)?, nested));
        let paths = paths.collect::<io::Result<Vec<_>>>()?;
        let inner = File::open(self.staging.join("inner"))?;
        let mut places = HashMap::new();
        for (number, (nested, path)) in found.iter().zip(paths).enumerate() {
            for id in [nested.parent, nested.id] {
                pool.unlock(id)?;
            }
            let holder = File::from(pool.holder(nested)?);
            let modified = holder.metadata()?.modified()?;
            renameat(&holder, nested.name.as_os_str(), &inner, number.to_string())?;
            holder.set_modified(modified)?;
            places.insert(path, self.inner(number));
        }
        Ok(places)
    }
}

/// The path of a subvolume in a volume.
pub(super) fn path_in(volume: &Path, holder: &OwnedFd, nested: &Nested) -> io::Result<PathBuf> {
    let holder = fs::read_link(format!("/proc/self/fd/{}", holder.as_raw_fd()))?;
    let holder = holder.strip_prefix(fs::canonicalize(volume)?).map_err(io::Error::other)?;
    Ok(holder.join(&nested.name))
}
