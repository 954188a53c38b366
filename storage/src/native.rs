//! The optional port of drivers whose file system can send a state, or the changes since an earlier one, by itself. That
//! is faster than reading trees, but only a pool of the same format can receive it.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{Build, Error, Guid, NewVolume, Progress};

/// Streams in the format of the pool's file system.
#[async_trait]
pub trait Native: Send + Sync + Debug {
    /// Name of the format: only a pool with an equal one can read it.
    fn format(&self) -> &'static str;

    /// The same pool with a more compact format, which earlier releases and other servers cannot read. Its builds read both.
    fn newer(&self) -> Option<Arc<dyn Native>> {
        None
    }

    /// Writes a snapshot, or the changes to it from the earlier one that is named first. `progress` counts the bytes written.
    async fn send(
        &self,
        id: VolumeId,
        changes: (Option<SnapshotId>, SnapshotId),
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error>;

    /// Writes the rest of such a stream, after it was cut off. The [token](NativeBuild::token) of the receiver says what is
    /// missing; one that belongs to another snapshot is [`Error::Invalid`].
    async fn resume(
        &self,
        id: VolumeId,
        _rest: (Option<SnapshotId>, SnapshotId, &str),
        _out: &mut (dyn AsyncWrite + Send + Unpin),
        _progress: &Progress,
    ) -> Result<(), Error> {
        Err(Error::unsupported(format!("volume {id}"), "its pool cannot resume sending a stream"))
    }

    /// Like [`Streams::build`](crate::Streams::build), for a volume that can also receive such streams. The caller has
    /// made sure that there is no complete volume, unless this one refreshes or replaces it.
    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error>;
}

/// A volume under construction that receives states in the format of its pool.
#[async_trait]
pub trait NativeBuild: Build {
    /// Reads the next state from a stream, and makes it snapshot `point`. An increment begins with the present state:
    /// one for another state is [`Error::Invalid`], and so is a damaged stream. `progress` counts the bytes read.
    async fn receive(
        &mut self,
        point: SnapshotId,
        guid: Guid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error>;

    /// After a stream was cut off: what the sender needs to [send the rest](Native::resume), with which `receive` then goes
    /// on. `None` if nothing has been kept, and the build can only be dropped.
    async fn token(&mut self) -> Result<Option<String>, Error> {
        Ok(None)
    }
}
