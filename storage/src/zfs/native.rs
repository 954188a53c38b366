//! Sends and receives volumes as `zfs send` streams. Unsupported with zfs-fuse, which can neither receive a clone nor
//! resume after an interruption.
//!
//! ```text
//!   volume of files       the output of `zfs send`
//!   volume with a zvol    "zfs+disk", the dataset's stream, the zvol's stream: each in length-prefixed pieces, ended by an empty piece
//! ```
//!
//! The streams of the dataset (`StreamPart::Volume`) and of the zvol (`StreamPart::Disk`) are called parts. `point` is
//! the snapshot that is sent or received. A token is a resume token of ZFS, prefixed with one character for its part.
//!
//! ZFS accepts an incremental stream only on top of its base snapshot, which it identifies by the ZFS property `guid`,
//! not by Basalt's GUID of the state. A snapshot that was copied within a pool has a new `guid`, so streams based on it
//! cannot be received on top of the original. A stream is never trusted: it is received into a private dataset.

mod parts;

use super::cut::{Interruption, StreamPart};
use std::io;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::{ExecError, Invocation};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::branches::UserSnapshot;
use super::build::{PreparedBuild, ZfsBuild};
use super::names::{self, GUID};
use super::quotas::LIMIT_PROPERTIES;
use super::{ZfsStore, argv};
use crate::{Error, NativeBuild, NativeStreams, NewVolume, Progress, StateGuid};
use parts::{Input, MAX_PIECE_BYTES, Output};

/// The first bytes of the stream of a volume with a zvol. No output of `zfs send` starts with them.
const ZVOL_STREAM_MAGIC: [u8; 8] = *b"zfs+disk";
const RESUME_TOKEN_PROPERTY: &str = "receive_resume_token";
/// Properties that are ignored in a stream, because they would export the volume to the network.
const SHARE_PROPERTIES: [&str; 2] = ["sharenfs", "sharesmb"];

#[async_trait]
impl NativeStreams for ZfsStore {
    fn format(&self) -> &'static str {
        "zfs"
    }

    async fn send(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        point: SnapshotId,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let request = self.find_send_snapshots(id, base, point).await?;
        self.send_parts(&request, None, Output { out, progress, is_framed: request.snapshot.has_zvol }).await
    }

    async fn resume(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        point: SnapshotId,
        token: &str,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let request = self.find_send_snapshots(id, base, point).await?;
        let part =
            [StreamPart::Volume, StreamPart::Disk].into_iter().find(|part| token.starts_with(part.token_prefix()));
        let has_safe_characters = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let (Some(part), true) = (part, has_safe_characters) else {
            return Err(Error::invalid("token", "is not a ZFS token"));
        };
        // Remove the one-character prefix that names the part; the rest is the token of ZFS.
        let token = &token[1..];
        self.check_token(token, &part.dataset_name(&request.snapshot.name())).await?;
        let out = Output { out, progress, is_framed: request.snapshot.has_zvol };
        self.send_parts(&request, Some((part, token)), out).await
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
        match self.prepare_build(to, base).await? {
            PreparedBuild::New(build) => Ok(build),
            PreparedBuild::AlreadyComplete(_) => Err(Error::invalid(format!("volume {}", to.id), "exists already")),
        }
    }
}

/// The snapshot to send (`snapshot`), and the base snapshot if the stream is incremental.
struct SendRequest {
    base: Option<UserSnapshot>,
    snapshot: UserSnapshot,
}

impl ZfsStore {
    async fn find_send_snapshots(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        point: SnapshotId,
    ) -> Result<SendRequest, Error> {
        self.require_volume(id).await?;
        let point = self.find_snapshot(id, point).await?;
        let base = match base {
            Some(base) => Some(self.find_snapshot(id, base).await?),
            None => None,
        };
        if base.as_ref().is_some_and(|base| base.has_zvol != point.has_zvol) {
            Err(Error::unsupported(
                "changes",
                "the disk was a file in one of the snapshots, and is a zvol in the other",
            ))
        } else {
            Ok(SendRequest { base, snapshot: point })
        }
    }

    /// Sends all parts. With `resume_at`, resumes that part from its token, and sends the parts after it.
    async fn send_parts(
        &self,
        request: &SendRequest,
        resume_at: Option<(StreamPart, &str)>,
        mut out: Output<'_>,
    ) -> Result<(), Error> {
        let parts =
            if request.snapshot.has_zvol { &[StreamPart::Volume, StreamPart::Disk][..] } else { &[StreamPart::Volume] };
        let base = request.base.as_ref().map(UserSnapshot::name);
        let point = request.snapshot.name();
        if request.snapshot.has_zvol {
            out.write(&ZVOL_STREAM_MAGIC).await.map_err(|error| self.io_error("write stream", error))?;
        }
        for part in parts {
            let command = match resume_at {
                Some((resumed_part, token)) if resumed_part == *part => Some(argv::resume_send(token)),
                Some((StreamPart::Disk, _)) if *part == StreamPart::Volume => None,
                Some(_) | None => Some(argv::send(
                    base.as_ref().map(|base| part.dataset_name(base)).as_deref(),
                    &part.dataset_name(&point),
                )),
            };
            if let Some(command) = command {
                self.send_output(command, &mut out).await?;
            }
            out.end_part().await.map_err(|error| self.io_error("write stream", error))?;
        }
        Ok(())
    }

    async fn send_output(&self, command: Invocation, out: &mut Output<'_>) -> Result<(), Error> {
        let command_error = |error| self.zfs.command_error("send snapshot", error);
        let mut process = self.zfs.runner.stream(command).await.map_err(command_error)?;
        let pipe = process.stdout.take();
        let mut piece = vec![0; MAX_PIECE_BYTES];
        if let Some(mut pipe) = pipe {
            loop {
                match pipe.read(&mut piece).await.map_err(|error| self.io_error("read snapshot", error))? {
                    0 => break,
                    length => {
                        out.write_piece(&piece[..length]).await.map_err(|error| self.io_error("write stream", error))?
                    }
                }
            }
        }
        process.wait().await.map_err(command_error)
    }

    /// Refuses a token for anything but this snapshot, because the token alone determines what ZFS sends.
    async fn check_token(&self, token: &str, snapshot: &str) -> Result<(), Error> {
        let token_error = |reason: String| Error::invalid("token", reason);
        let result = self.zfs.runner.run(argv::describe_token(token)).await;
        let output = result.map_err(|error| token_error(error.stderr().trim().to_owned()))?;
        let properties = self.zfs.get(snapshot, &["guid"]).await?;
        let expected_guid = properties.and_then(|properties| properties.number("guid"));
        if expected_guid.is_some() && expected_guid == target_guid(&(output.stdout_text() + &output.stderr_tail)) {
            Ok(())
        } else {
            Err(token_error("belongs to another snapshot".to_owned()))
        }
    }
}

/// Extracts the GUID of the target snapshot from the description of a token.
fn target_guid(description: &str) -> Option<u64> {
    let line = description.lines().find_map(|line| line.trim().strip_prefix("toguid = "))?;
    u64::from_str_radix(line.strip_prefix("0x")?, 16).ok()
}

#[async_trait]
impl NativeBuild for ZfsBuild {
    async fn receive(
        &mut self,
        point: SnapshotId,
        guid: StateGuid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let resumed_part = self
            .interruption
            .take()
            .filter(|interruption| interruption.snapshot == point)
            .map(|interruption| interruption.part);
        if resumed_part.is_none() {
            self.check_snapshot_unused(point).await?;
        }
        if self.has_dataset {
            self.store.unmount_when_idle(&self.dataset).await?;
        }
        let mut head = [0; ZVOL_STREAM_MAGIC.len()];
        input.read_exact(&mut head).await.map_err(|error| self.stream_read_error(error))?;
        progress.add(head.len() as u64);
        let has_zvol = head == ZVOL_STREAM_MAGIC;
        // A framed stream consists of length-prefixed pieces.
        let mut input = Input { from: input, progress, is_framed: has_zvol, remaining_in_piece: 0 };
        let name = names::user_snapshot(&self.dataset.name, point);
        // A build that is "in place" receives directly into the volume's dataset. The snapshot then has a temporary
        // name until all its parts have arrived.
        let receive_name = if self.is_in_place() { names::incoming_snapshot(&self.dataset.name) } else { name.clone() };
        let parts = if has_zvol { &[StreamPart::Volume, StreamPart::Disk][..] } else { &[StreamPart::Volume] };
        for part in parts {
            let head: &[u8] = if has_zvol { &[] } else { &head };
            if resumed_part == Some(StreamPart::Disk) && *part == StreamPart::Volume {
                // The dataset's part has already been received, so it must be empty in the resumed stream.
                match input.read(&mut [0]).await.map_err(|error| self.stream_read_error(error))? {
                    0 => continue,
                    _ => return Err(Error::invalid("stream refused", "it repeats data already received")),
                }
            }
            let command = self.receive_command(*part, &receive_name, resumed_part == Some(*part));
            if let Err(error) = self.receive_part(command, head, &mut input).await {
                self.interruption = Some(Interruption { snapshot: point, part: *part });
                return Err(error);
            }
        }
        if receive_name != name {
            self.store.zfs.rename("keep state", &receive_name, &name).await?;
        }
        // The disk stays a zvol or a file, as on the sender.
        self.makes_zvol = has_zvol;
        // A dataset that this stream has just created has no size limit yet.
        self.has_size_limit = self.has_dataset && self.has_size_limit;
        self.has_dataset = true;
        let guid = guid.to_string();
        self.store.zfs.run("name state", argv::set(&name, (GUID, &guid))).await
    }

    async fn resume_token(&mut self) -> Result<Option<String>, Error> {
        let Some(Interruption { part, .. }) = self.interruption else { return Ok(None) };
        let properties = self.store.zfs.get(&part.dataset_name(&self.dataset.name), &[RESUME_TOKEN_PROPERTY]).await?;
        Ok(properties
            .and_then(|properties| Some(format!("{}{}", part.token_prefix(), properties.get(RESUME_TOKEN_PROPERTY)?))))
    }
}

impl ZfsBuild {
    /// The command that receives a part. The first snapshot creates the dataset: from a full stream, or as a clone of
    /// the base.
    fn receive_command(&self, part: StreamPart, snapshot: &str, is_resumed: bool) -> Invocation {
        let name = part.dataset_name(snapshot);
        let excluded_properties = if part == StreamPart::Volume { &SHARE_PROPERTIES[..] } else { &[] };
        if self.has_dataset || is_resumed {
            return argv::receive(&name, None, &[], excluded_properties);
        }
        let base = self.base.as_ref().map(|base| part.dataset_name(&base.name()));
        let stamps = self.store.new_volume_properties(&self.new_volume);
        let mount_point = names::path_text(&self.dataset.mount_point);
        let properties: Vec<argv::Property<'_>> = match part {
            // The size limit is set when the volume is complete, because an earlier snapshot may be larger.
            StreamPart::Volume => stamps
                .properties()
                .into_iter()
                .filter(|(name, _)| !LIMIT_PROPERTIES.contains(name))
                .chain([("canmount", "noauto"), ("mountpoint", mount_point.as_str())])
                .collect(),
            StreamPart::Disk => vec![("volmode", "dev")],
        };
        argv::receive(&name, base.as_deref(), &properties, excluded_properties)
    }

    /// Pipes one part into `zfs receive`. `head` holds the bytes of the part that were already read.
    async fn receive_part(&self, command: Invocation, head: &[u8], input: &mut Input<'_>) -> Result<(), Error> {
        let zfs = &self.store.zfs;
        let mut process = zfs.runner.stream(command).await.map_err(|error| self.receive_error(error))?;
        // `pipe_result` says whether `zfs receive` has read the whole part.
        let pipe_result = match process.stdin.take() {
            Some(mut pipe) => input.pipe_part_to(head, &mut pipe).await,
            None => Ok(true),
        };
        // Wait even after an interruption, so that ZFS saves the partial state.
        let exit_result = process.wait().await;
        match pipe_result.map_err(|error| self.stream_read_error(error))? {
            _ if exit_result.is_err() => exit_result.map_err(|error| self.receive_error(error)),
            true => Ok(()),
            false => Err(Error::invalid("stream refused", "it has trailing data")),
        }
    }

    fn stream_read_error(&self, error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Error::invalid("stream refused", "it is truncated"),
            _ => self.store.io_error("read stream", error),
        }
    }

    /// Classifies a failure of `zfs receive`. The stream is considered invalid unless the error points to the pool.
    fn receive_error(&self, error: ExecError) -> Error {
        let stderr = error.stderr().trim().to_owned();
        match self.store.zfs.command_error("receive snapshot", error) {
            Error::Host { .. } if !stderr.is_empty() => Error::invalid("stream refused", stderr),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_name_their_snapshot() {
        let text = "resume token contents:\nnvlist version: 0\n\tobject = 0x2\n\tbytes = 0x0\n\ttoguid = 0x6d5c\n\ttoname = p/a@b\n";
        assert_eq!(target_guid(text), Some(0x6d5c));
        assert_eq!(target_guid("cannot resume send"), None);
    }
}
