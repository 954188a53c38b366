//! Live migration: see [`basalt_driver::migrate`].
//!
//! ```text
//!   source                                                       target
//!     the monitor tells what has changed on a disk  == disk ===>   this driver writes it            see `disk`
//!     the monitor sends pages, round by round       == memory =>   an empty monitor takes them      see `send`
//!     paused: the last changes, pages and the state ===========>   paused, ready to run
//! ```

mod disk;
mod send;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::step;
use basalt_driver::{ByteStream, Disk, Error, GuestSpec, Lines, Migratable, Sending};
use basalt_model::InstanceId;
use basalt_runtime::{Task, block_in_place, spawn};
use basalt_vm::launch::command_error;
use basalt_vmm::protocol::{Request, Stage};

use super::MicroDriver;
use super::host::blocking;
use super::start::{Plan, Source};
use crate::hardware::ROOT;
use crate::saved::Description;

const RECEIVE: &str = "receive its memory";
/// How long the memory connection may take to deliver its last message and close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the copy buffers in bytes.
const BUFFER: usize = 256 << 10;

/// A disk's name, its open file, and the connection for its changes.
type DiskConnection = (String, File, Box<dyn ByteStream>);

fn parse(description: &str) -> Result<Description, Error> {
    serde_json::from_str(description)
        .map_err(|error| Error::Unsupported(format!("cannot parse the VM's description: {error}")))
}

/// Returns a socket for the monitor, and the task that copies between it and the connection `line`.
fn pump(mut line: Box<dyn ByteStream>) -> io::Result<(UnixStream, Task<()>)> {
    let (theirs, ours) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut ours = tokio::net::UnixStream::from_std(ours)?;
    // Errors are ignored here, because the monitor reports their effect.
    let copy =
        async move { drop(tokio::io::copy_bidirectional_with_sizes(&mut ours, &mut line, BUFFER, BUFFER).await) };
    Ok((theirs, spawn("memory of a microVM", copy)))
}

impl MicroDriver {
    /// Opens the disks that have connections, the root disk first. Returns the memory connection and the disks.
    fn open_disks(
        &self,
        id: InstanceId,
        lines: Lines,
        writes: bool,
    ) -> Result<(Box<dyn ByteStream>, Vec<DiskConnection>), Error> {
        block_in_place(|| {
            let disks = self.host.record(id)?.hardware.disks;
            let open = |(name, line): (String, Box<dyn ByteStream>)| {
                let disk = disks.iter().find(|disk| disk.name == name);
                let path = &disk.ok_or_else(|| Error::Unsupported(format!("the VM's disk {name} is not known")))?.path;
                Ok((
                    name,
                    File::options().read(true).write(writes).open(path).map_err(step(id, "open its disk"))?,
                    line,
                ))
            };
            let root = lines.disk.ok_or_else(|| Error::Unsupported("a microVM cannot have a shared disk".into()))?;
            let all = std::iter::once((ROOT.to_owned(), root)).chain(lines.volumes);
            Ok((lines.memory, all.map(open).collect::<Result<_, Error>>()?))
        })
    }

    /// Flushes the VM's writable disks to the host's disk: the source soon deletes its copies.
    async fn sync_disks(&self, id: InstanceId) -> Result<(), Error> {
        let disks = self.host.record(id)?.hardware.disks;
        let sync =
            move || disks.iter().filter(|disk| !disk.readonly).try_for_each(|disk| File::open(&disk.path)?.sync_all());
        blocking(sync).await.map_err(step(id, "write its disk"))
    }
}

#[async_trait]
impl Migratable for MicroDriver {
    async fn describe(&self, id: InstanceId) -> Result<String, Error> {
        serde_json::to_string(&self.description(id).await?).map_err(|error| Error::Host(error.to_string()))
    }

    async fn check(&self, description: &str) -> Result<(), Error> {
        let missing = parse(description)?.processor.missing(&self.offer().await?.1.processor);
        missing.map_or(Ok(()), |why| Err(Error::Host(format!("this member cannot take over the running VM: {why}"))))
    }

    async fn track(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error> {
        match self.running(id).await {
            // A stopped VM writes nothing that would need tracking.
            Err(Error::NotRunning { .. } | Error::NotFound { .. }) => return Ok(()),
            running => running?,
        };
        let name = volume.map_or(ROOT, |disk| &disk.device).to_owned();
        let disks = self.host.record(id)?.hardware.disks;
        let is_it = |own: &&basalt_vmm::protocol::Disk| {
            own.name == name && volume.is_none_or(|disk| own.path == disk.source && (own.readonly || !disk.readonly))
        };
        let why = || format!("device {name} was added or changed, but this is not applied to the VM: restart it first");
        disks.iter().find(is_it).ok_or_else(|| Error::Unsupported(why()))?;
        self.host.monitor(id).notify("follow its disk", Request::Track { name }).await
    }

    async fn expect(&self, guest: &GuestSpec, description: &str) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        let source_vm = parse(description)?;
        let is_copy = source_vm.identity != Some(guest.id);
        let hardware = self.hardware(guest).await?.like(&source_vm.hardware, is_copy);
        let hardware = hardware.map_err(|why| Error::Unsupported(format!("{why}: restart it first")))?;
        self.make(guest, Plan { hardware, source: Source::Move, is_copy }, None).await?;
        // Flush now, as most of the disk was just copied. A later flush would add to the downtime.
        self.sync_disks(guest.id).await
    }

    async fn receive(&self, id: InstanceId, lines: Lines) -> Result<(), Error> {
        let (line, disks) = self.open_disks(id, lines, true)?;
        let (socket, pump) = pump(line).map_err(step(id, RECEIVE))?;
        let monitor = self.host.monitor(id);
        let written =
            futures_util::future::try_join_all(disks.into_iter().map(|(_, file, line)| disk::receive(file, line)));
        // The source sends the end of the memory only after the last change was acknowledged.
        tokio::select! {
            received = monitor.request_with_file::<()>(RECEIVE, Request::Receive, Some(socket.as_fd())) => received?,
            Err(error) = written => return Err(step(id, "receive the changes of its disk")(error)),
        }
        drop(socket);
        // The monitor's last message may still be in transit: without it, the source would consider the migration
        // failed.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, pump.join()).await;
        Ok(())
    }

    async fn keep_packets(&self, id: InstanceId) -> Result<(), Error> {
        // Skip interfaces on bridges: they have no filters here yet.
        for card in self.host.record(id)?.hardware.cards.iter().filter(|card| card.tap.bridge.is_none()) {
            card.tap.bring_up(&*self.host.runner).await.map_err(command_error(id, "attach to the network"))?;
        }
        Ok(())
    }

    async fn settle(&self, id: InstanceId) -> Result<(), Error> {
        self.running(id).await?;
        match self.host.monitor(id).status().await?.stage {
            Stage::Paused => self.sync_disks(id).await,
            Stage::Empty | Stage::Loaded | Stage::Running => {
                Err(step(id, RECEIVE)(io::Error::other("the migration stream is incomplete")))
            }
        }
    }

    async fn send(&self, id: InstanceId, lines: Lines, pause: Option<Duration>) -> Result<Box<dyn Sending>, Error> {
        self.running(id).await?;
        let (line, disks) = self.open_disks(id, lines, false)?;
        let memory = pump(line).map_err(step(id, "connect its memory"))?;
        Ok(Box::new(send::Outgoing::new(self.host.monitor(id), memory, disks, pause)))
    }

    async fn stay(&self, id: InstanceId) -> Result<(), Error> {
        self.running(id).await?;
        self.resume_guest(id).await?;
        self.host.monitor(id).notify("resume", Request::Stay).await
    }

    /// The monitor ends the migration when the guest resumes, and starts over at the next one.
    async fn stay_paused(&self, id: InstanceId) -> Result<(), Error> {
        self.running(id).await.map(drop)
    }
}
