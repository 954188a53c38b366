//! Native ZFS streams. Unsupported with zfs-fuse, which can neither receive a clone nor resume after an interruption.
//!
//! ```text
//!   volume of files       the output of `zfs send`
//!   volume with a zvol    "zfs+disk", that of the volume, that of its disk: each in pieces with their length, and an empty one
//! ```
//!
//! ZFS accepts an incremental stream only on top of its base snapshot, which it identifies by its own GUID. A snapshot
//! that was copied within a pool has a new GUID, so streams based on it cannot be received on top of the original. A
//! stream is never trusted: it is received into a private dataset.

mod parts;

use super::cut::{Cut, Part};
use std::io;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::{ExecError, Invocation};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::branches::UserSnapshot;
use super::build::{Prepared, ZfsBuild};
use super::names::{self, GUID};
use super::quotas::LIMITS;
use super::{ZfsStore, argv};
use crate::{Error, Guid, Native, NativeBuild, NewVolume, Progress};
use parts::{Input, Output, PIECE};

/// Begins the stream of a volume with a zvol. No output of `zfs send` begins so.
const WITH_DISK: [u8; 8] = *b"zfs+disk";
const TOKEN: &str = "receive_resume_token";
/// Properties that a stream may have and that would open the volume to the network.
const SHARES: [&str; 2] = ["sharenfs", "sharesmb"];

#[async_trait]
impl Native for ZfsStore {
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
        let changes = self.changes(id, base, point).await?;
        self.send_parts(&changes, None, Output { out, progress, in_pieces: changes.point.has_zvol }).await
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
        let changes = self.changes(id, base, point).await?;
        let part = [Part::Volume, Part::Disk].into_iter().find(|part| token.starts_with(part.letter()));
        let plain = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let (Some(part), true) = (part, plain) else { return Err(Error::invalid("token", "is not a ZFS token")) };
        let token = &token[1..];
        self.check_token(token, &part.of(&changes.point.name())).await?;
        let out = Output { out, progress, in_pieces: changes.point.has_zvol };
        self.send_parts(&changes, Some((part, token)), out).await
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
        match self.prepare_build(to, base).await? {
            Prepared::New(build) => Ok(build),
            Prepared::Already(_) => Err(Error::invalid(format!("volume {}", to.id), "exists already")),
        }
    }
}

/// What is sent: a snapshot, or the changes to it.
struct Changes {
    base: Option<UserSnapshot>,
    point: UserSnapshot,
}

impl ZfsStore {
    async fn changes(&self, id: VolumeId, base: Option<SnapshotId>, point: SnapshotId) -> Result<Changes, Error> {
        self.require(id).await?;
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
            Ok(Changes { base, point })
        }
    }

    /// Sends all parts. With `rest`, resumes that part from its token, and sends the parts after it.
    async fn send_parts(
        &self,
        changes: &Changes,
        rest: Option<(Part, &str)>,
        mut out: Output<'_>,
    ) -> Result<(), Error> {
        let parts = if changes.point.has_zvol { &[Part::Volume, Part::Disk][..] } else { &[Part::Volume] };
        let base = changes.base.as_ref().map(UserSnapshot::name);
        let point = changes.point.name();
        if changes.point.has_zvol {
            out.write(&WITH_DISK).await.map_err(|error| self.io("write stream", error))?;
        }
        for part in parts {
            let command = match rest {
                Some((begin, token)) if begin == *part => Some(argv::send_rest(token)),
                Some((Part::Disk, _)) if *part == Part::Volume => None,
                Some(_) | None => {
                    Some(argv::send(base.as_ref().map(|base| part.of(base)).as_deref(), &part.of(&point)))
                }
            };
            if let Some(command) = command {
                self.send_output(command, &mut out).await?;
            }
            out.end_part().await.map_err(|error| self.io("write stream", error))?;
        }
        Ok(())
    }

    async fn send_output(&self, command: Invocation, out: &mut Output<'_>) -> Result<(), Error> {
        let failed = |error| self.zfs.failed("send snapshot", error);
        let mut running = self.zfs.runner.stream(command).await.map_err(failed)?;
        let pipe = running.stdout.take();
        let mut piece = vec![0; PIECE];
        if let Some(mut pipe) = pipe {
            loop {
                match pipe.read(&mut piece).await.map_err(|error| self.io("read snapshot", error))? {
                    0 => break,
                    length => out.piece(&piece[..length]).await.map_err(|error| self.io("write stream", error))?,
                }
            }
        }
        running.wait().await.map_err(failed)
    }

    /// Refuses a token for anything but this snapshot, because the token alone determines what ZFS sends.
    async fn check_token(&self, token: &str, snapshot: &str) -> Result<(), Error> {
        let refused = |why: String| Error::invalid("token", why);
        let explained = self.zfs.runner.run(argv::explain(token)).await;
        let explained = explained.map_err(|error| refused(error.stderr().trim().to_owned()))?;
        let found = self.zfs.get(snapshot, &["guid"]).await?;
        let wanted = found.and_then(|found| found.bytes("guid"));
        if wanted.is_some() && wanted == target(&(explained.text() + &explained.stderr_tail)) {
            Ok(())
        } else {
            Err(refused("belongs to another snapshot".to_owned()))
        }
    }
}

/// Extracts the GUID of the target snapshot from the description of a token.
fn target(explained: &str) -> Option<u64> {
    let line = explained.lines().find_map(|line| line.trim().strip_prefix("toguid = "))?;
    u64::from_str_radix(line.strip_prefix("0x")?, 16).ok()
}

#[async_trait]
impl NativeBuild for ZfsBuild {
    async fn receive(
        &mut self,
        point: SnapshotId,
        guid: Guid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let rest = self.cut.take().filter(|cut| cut.point == point).map(|cut| cut.part);
        if rest.is_none() {
            self.check_snapshot_unused(point).await?;
        }
        if self.begun {
            self.store.release(&self.dataset).await?;
        }
        let mut head = [0; WITH_DISK.len()];
        input.read_exact(&mut head).await.map_err(|error| self.unreadable(error))?;
        progress.add(head.len() as u64);
        let has_zvol = head == WITH_DISK;
        let mut input = Input { from: input, progress, in_pieces: has_zvol, left: 0 };
        let name = names::user_snapshot(&self.dataset.name, point);
        let incoming = if self.is_in_place() { names::incoming(&self.dataset.name) } else { name.clone() };
        let parts = if has_zvol { &[Part::Volume, Part::Disk][..] } else { &[Part::Volume] };
        for part in parts {
            let head: &[u8] = if has_zvol { &[] } else { &head };
            if rest == Some(Part::Disk) && *part == Part::Volume {
                match input.read(&mut [0]).await.map_err(|error| self.unreadable(error))? {
                    0 => continue,
                    _ => return Err(Error::invalid("stream refused", "it repeats data already received")),
                }
            }
            let command = self.command(*part, &incoming, rest == Some(*part));
            if let Err(error) = self.receive_part(command, head, &mut input).await {
                self.cut = Some(Cut { point, part: *part });
                return Err(error);
            }
        }
        if incoming != name {
            self.store.zfs.rename("keep state", &incoming, &name).await?;
        }
        // The disk stays a zvol or a file, as on the sender.
        self.makes_zvol = has_zvol;
        self.is_limited = self.begun && self.is_limited;
        self.begun = true;
        let guid = guid.to_string();
        self.store.zfs.run("name state", argv::set(&name, (GUID, &guid))).await
    }

    async fn token(&mut self) -> Result<Option<String>, Error> {
        let Some(Cut { part, .. }) = self.cut else { return Ok(None) };
        let found = self.store.zfs.get(&part.of(&self.dataset.name), &[TOKEN]).await?;
        Ok(found.and_then(|found| Some(format!("{}{}", part.letter(), found.get(TOKEN)?))))
    }
}

impl ZfsBuild {
    /// The command that receives a part. The first state makes the dataset: from nothing, or as a clone of the base.
    fn command(&self, part: Part, snapshot: &str, is_rest: bool) -> Invocation {
        let name = part.of(snapshot);
        let refused = if part == Part::Volume { &SHARES[..] } else { &[] };
        if self.begun || is_rest {
            return argv::receive(&name, None, &[], refused);
        }
        let base = self.base.as_ref().map(|base| part.of(&base.name()));
        let stamps = self.store.stamps(&self.to);
        let mount = names::text(&self.dataset.mount);
        let properties: Vec<argv::Property<'_>> = match part {
            // The limit is set when the volume is complete: an earlier state may have been larger.
            Part::Volume => stamps
                .properties()
                .into_iter()
                .filter(|(name, _)| !LIMITS.contains(name))
                .chain([("canmount", "noauto"), ("mountpoint", mount.as_str())])
                .collect(),
            Part::Disk => vec![("volmode", "dev")],
        };
        argv::receive(&name, base.as_deref(), &properties, refused)
    }

    async fn receive_part(&self, command: Invocation, head: &[u8], input: &mut Input<'_>) -> Result<(), Error> {
        let zfs = &self.store.zfs;
        let mut running = zfs.runner.stream(command).await.map_err(|error| self.refused(error))?;
        let given = match running.stdin.take() {
            Some(mut pipe) => input.give(head, &mut pipe).await,
            None => Ok(true),
        };
        // Wait even after an interruption, so that ZFS saves the partial state.
        let received = running.wait().await;
        match given.map_err(|error| self.unreadable(error))? {
            _ if received.is_err() => received.map_err(|error| self.refused(error)),
            true => Ok(()),
            false => Err(Error::invalid("stream refused", "it has trailing data")),
        }
    }

    fn unreadable(&self, error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Error::invalid("stream refused", "it is truncated"),
            _ => self.store.io("read stream", error),
        }
    }

    /// Classifies a failure to receive: unless the pool is at fault, the stream is.
    fn refused(&self, error: ExecError) -> Error {
        let stderr = error.stderr().trim().to_owned();
        match self.store.zfs.failed("receive snapshot", error) {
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
        assert_eq!(target(text), Some(0x6d5c));
        assert_eq!(target("cannot resume send"), None);
    }
}
