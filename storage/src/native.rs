//! Optional traits for drivers whose file system has its own send streams, such as `zfs send`, in full or
//! incrementally. These streams are faster than reading the files, but only a pool of the same format can receive them.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{Build, Error, NewVolume, Progress, StateGuid};

/// Streams in the format of the pool's file system.
#[async_trait]
pub trait NativeStreams: Send + Sync + Debug {
    /// Name of the stream format. Only a pool that reports the same name can receive the streams.
    fn format(&self) -> &'static str;

    /// Returns a variant of this interface for the same pool that sends a more compact format, which earlier releases
    /// and other servers cannot read. The builds (volumes under construction) that it starts accept both formats.
    fn with_newer_format(&self) -> Option<Arc<dyn NativeStreams>> {
        None
    }

    /// Writes the snapshot `point`, incrementally if `base` is given. `progress` counts the bytes written.
    async fn send(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        point: SnapshotId,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error>;

    /// Resumes a stream that was cut off. The receiver's [token](NativeBuild::resume_token) identifies the missing part; a
    /// token for another snapshot is [`Error::Invalid`].
    async fn resume(
        &self,
        id: VolumeId,
        _base: Option<SnapshotId>,
        _point: SnapshotId,
        _token: &str,
        _out: &mut (dyn AsyncWrite + Send + Unpin),
        _progress: &Progress,
    ) -> Result<(), Error> {
        Err(Error::unsupported(format!("volume {id}"), "its pool cannot resume sending a stream"))
    }

    /// Starts to build the volume `to`, like [`Streams::build`](crate::Streams::build), but the build can also receive
    /// native streams. The caller must ensure that no complete volume with the same id exists, unless the build updates
    /// or replaces that volume.
    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error>;
}

/// A volume under construction that receives its snapshots as native streams.
#[async_trait]
pub trait NativeBuild: Build {
    /// Reads the next snapshot from a stream, and stores it as snapshot `point`; `guid` identifies its content in all
    /// copies. A damaged stream, or an incremental stream that is not based on the build's current content, is
    /// [`Error::Invalid`]. `progress` counts the bytes read.
    async fn receive(
        &mut self,
        point: SnapshotId,
        guid: StateGuid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error>;

    /// After a stream was interrupted, returns the token with which the sender can [resume](NativeStreams::resume) it.
    /// `receive` then reads the rest. `None` if no partial data was kept; the build must then be dropped.
    async fn resume_token(&mut self) -> Result<Option<String>, Error> {
        Ok(None)
    }
}
