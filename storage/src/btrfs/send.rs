//! Sends snapshots as Btrfs send streams.
//!
//! A stream identifies its state (the snapshot that it contains) and its parent state by UUID. The kernel takes both
//! UUIDs from the subvolumes, so they differ between copies of the same snapshot. Therefore each state is sent from a
//! temporary snapshot whose received UUID is set to the state's [`StateGuid`], Basalt's id that all copies share. The
//! receiver can then use any copy of the parent state, wherever that copy came from.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::{CommandRunner, Invocation, ignore_missing, spawn_blocking};
use nix::fcntl::{FcntlArg, fcntl};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::OnceCell;

use super::call;
use super::receive::{BtrfsBuild, path_in_volume};
use super::stream::Frame;
use super::subvolumes::Subvolumes;
use crate::dir::DirStore;
use crate::{
    BuildStart, Error, NativeBuild, NativeStreams, NewVolume, Point, Progress, Snapshots, StateGuid, Streams, TreeView,
    transfer,
};

/// Longest time for one stream.
const SEND_DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);
const BUFFER_BYTES: usize = 256 << 10;

/// The streams of one pool.
#[derive(Debug, Clone)]
pub(super) struct BtrfsStreams {
    store: DirStore,
    subvolumes: Subvolumes,
    runner: Arc<dyn CommandRunner>,
    /// `pool NAME`, for errors.
    error_context: String,
    /// Whether the receiver reads version 2 of the stream format, which encodes a hole in a file as a single command.
    wants_v2: bool,
    /// Whether this host's kernel and `btrfs` can write version 2.
    has_v2: Arc<OnceCell<bool>>,
}

/// A subvolume to send: the volume itself, or a nested subvolume that a guest has created.
#[derive(Debug)]
struct SendPart {
    /// The subvolume's path in the volume, and its flags. For a nested subvolume, this header precedes its stream.
    frame: Frame,
    snapshot_path: PathBuf,
}

impl BtrfsStreams {
    pub(super) fn new(store: DirStore, base: &Path, runner: Arc<dyn CommandRunner>, error_context: String) -> Self {
        BtrfsStreams {
            store,
            subvolumes: Subvolumes::new(base),
            runner,
            error_context,
            wants_v2: false,
            has_v2: Arc::default(),
        }
    }

    async fn sends_v2(&self) -> bool {
        let probe = async || {
            let kernel_version = tokio::fs::read_to_string("/sys/fs/btrfs/features/send_stream_version").await;
            let help = self.runner.run(Invocation::new("btrfs").args(["send", "--help"])).await;
            kernel_version.is_ok_and(|newest_version| newest_version.trim() != "1")
                && help.is_ok_and(|help| help.stdout_text().contains("--proto"))
        };
        self.wants_v2 && *self.has_v2.get_or_init(probe).await
    }

    async fn guid(&self, id: VolumeId, snapshot: SnapshotId) -> Result<StateGuid, Error> {
        let entry = self.store.guids(id).await?.into_iter().find(|(snapshot_id, _)| *snapshot_id == snapshot);
        entry.map(|(_, guid)| guid).ok_or_else(|| Error::not_found(format!("snapshot {snapshot} of volume {id}")))
    }

    /// Prepares a snapshot for sending by copying its subvolumes into `directory`. The volume itself is the first part.
    async fn prepare_parts(
        &self,
        id: VolumeId,
        snapshot: SnapshotId,
        directory: PathBuf,
    ) -> Result<Vec<SendPart>, Error> {
        let guid = self.guid(id, snapshot).await?;
        let view = self.store.view(id, Point::Snapshot(snapshot)).await?;
        if view.id_map().is_some() {
            let reason = "its owner IDs are shifted and would be transferred that way";
            return Err(Error::unsupported(format!("snapshot {snapshot} as a btrfs stream"), reason));
        }
        let subvolumes = self.subvolumes.clone();
        let parts =
            spawn_blocking("prepare stream", move || snapshot_parts(&subvolumes, &view, guid, &directory)).await?;
        parts.map_err(|error| Error::io(&self.error_context, "prepare stream", error))
    }

    /// Sends the parts, each incrementally if `base_parts` has a part with the same path.
    async fn send_parts(
        &self,
        parts: &[SendPart],
        base_parts: &[SendPart],
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let to_error = |error| Error::io(&self.error_context, "write volume to stream", error);
        for part in parts {
            if !part.frame.path.as_os_str().is_empty() {
                let frame = part.frame.encode().map_err(to_error)?;
                out.write_all(&frame).await.map_err(to_error)?;
                progress.add(frame.len() as u64);
            }
            let mut command = Invocation::new("btrfs").args(["send", "-q"]).time_limit(SEND_DEADLINE);
            if self.sends_v2().await {
                command = command.args(["--proto", "2"]);
            }
            if let Some(base_part) = base_parts.iter().find(|base_part| base_part.frame.path == part.frame.path) {
                command = command.arg("-p").arg(base_part.snapshot_path.display().to_string());
            }
            let process = self.runner.stream(command.arg(part.snapshot_path.display().to_string())).await;
            let mut process = process.map_err(|error| Error::exec(&self.error_context, "send", error))?;
            if let Some(mut stream) = process.stdout.take() {
                // By default, the pipe holds only half of one write command of the stream. Enlarge it, so that
                // `btrfs send` and this reader can run in parallel. A failure only costs speed.
                let _ = fcntl(&stream, FcntlArg::F_SETPIPE_SZ(1 << 20));
                let mut buffer = Vec::with_capacity(BUFFER_BYTES);
                while stream.read_buf(&mut buffer).await.map_err(to_error)? > 0 {
                    out.write_all(&buffer).await.map_err(to_error)?;
                    progress.add(buffer.len() as u64);
                    buffer.clear();
                }
            }
            process.wait().await.map_err(|error| Error::exec(&self.error_context, "send", error))?;
        }
        out.flush().await.map_err(to_error)
    }
}

#[async_trait]
impl NativeStreams for BtrfsStreams {
    fn format(&self) -> &'static str {
        if self.wants_v2 { "btrfs-2" } else { "btrfs" }
    }

    fn with_newer_format(&self) -> Option<Arc<dyn NativeStreams>> {
        Some(Arc::new(BtrfsStreams { wants_v2: true, ..self.clone() }))
    }

    async fn send(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        snapshot: SnapshotId,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let directory = self.store.temp_directory().await?;
        let base_parts = match base {
            Some(base) => self.prepare_parts(id, base, directory.path.join("earlier")).await?,
            None => Vec::new(),
        };
        let parts = self.prepare_parts(id, snapshot, directory.path.join("state")).await?;
        let result = self.send_parts(&parts, &base_parts, out, progress).await;
        drop(directory);
        // Removes the temporary directory that was just dropped.
        self.store.remove_unused().await?;
        result
    }

    /// Starts to receive streams into a new volume, on top of the snapshot `base` if one is given.
    async fn build(&self, new_volume: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
        let state_uuids = match base {
            Some(base) => vec![self.guid(new_volume.id, base).await?.0],
            None => Vec::new(),
        };
        match self.store.build(new_volume, base).await? {
            BuildStart::New(build) => Ok(Box::new(BtrfsBuild {
                build,
                subvolumes: self.subvolumes.clone(),
                error_context: self.error_context.clone(),
                state_uuids,
            })),
            BuildStart::AlreadyComplete(_) => {
                Err(Error::Busy { object: format!("volume {}", new_volume.id), why: "it is complete".into() })
            }
        }
    }
}

/// Snapshots the subvolumes of a state into a new directory, and sets their received UUID to `guid`.
fn snapshot_parts(
    subvolumes: &Subvolumes,
    view: &TreeView,
    guid: StateGuid,
    directory: &Path,
) -> io::Result<Vec<SendPart>> {
    std::fs::create_dir(directory)?;
    let pool = subvolumes.open_file_system()?;
    let parent_directory = File::open(directory)?;
    let source = File::open(view.volume_directory())?;
    let top_id = call::subvolume_info(&source)?.id;
    let mut parts = Vec::new();
    let mut add_part = |source: File, frame: Frame| -> io::Result<()> {
        let name = parts.len().to_string();
        let copy = directory.join(&name);
        call::snapshot(source, &parent_directory, OsStr::new(&name))?;
        if parts.is_empty() {
            remove_stamps(&copy)?;
        }
        let subvolume = File::open(&copy)?;
        call::set_received_uuid(&subvolume, guid.0)?;
        // Only read-only subvolumes can be sent.
        call::set_read_only(&subvolume, true)?;
        parts.push(SendPart { frame, snapshot_path: copy });
        Ok(())
    };
    add_part(source, Frame { path: PathBuf::new(), read_only: false })?;
    for nested_subvolume in pool.list_nested(top_id)? {
        let source = File::from(pool.open_subvolume(nested_subvolume.id)?);
        let path = path_in_volume(
            view.volume_directory(),
            &pool.open_parent_directory(&nested_subvolume)?,
            &nested_subvolume,
        )?;
        let read_only = call::subvolume_info(&source)?.read_only;
        add_part(source, Frame { path, read_only })?;
    }
    Ok(parts)
}

/// Removes the stamp files, which are specific to one pool. The receiver's copy of the parent state has none either.
fn remove_stamps(volume: &Path) -> io::Result<()> {
    for stamp in transfer::STAMPS {
        ignore_missing(std::fs::remove_file(volume.join(stamp)))?;
    }
    Ok(())
}
