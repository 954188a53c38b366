//! Live migration: see [`basalt_driver::migrate`].
//!
//! ```text
//!   source                                              target
//!     bitmap `changes` on the root disk                   -incoming defer, -S
//!     copies what has changed, round by round == disk =>  NBD server on its disks: see `changes`
//!     migrate, pause-before-switchover   == memory ====>  migrate-incoming
//!     paused: copies the last changes    == disk ======>
//!     migrate-continue                   == memory ====>  completed: paused, ready to run
//! ```
//! Each other writable disk has its own bitmap and connection ("line"). The memory may have several: see `multifd`.

mod allocation;
mod changes;
pub mod holder;
mod multifd;
mod nbd;
mod obstacles;
mod receive;
mod resumed;
mod saved;
mod send;
mod slowdown;

use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::step;
use basalt_driver::{ByteStream, Disk, Error, GuestSpec, Lines, Migratable, Sending};
use basalt_model::InstanceId;
use basalt_model::cpu::CpuModel;
use basalt_model::vm_rules::{VSOCK_NEEDS_RUNNING_GUEST, paused_refusal};
use basalt_runtime::{Task, spawn};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::net::UnixStream;

use super::limits::{count_processors, has_grown};
use super::recorded::READ;
use super::vm_record::VmRecord;
use super::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, Drive, Processor, Recorded, guest_name};
use crate::probe::{self, Version};
use crate::qmp::{
    AnnounceSelf, BlockDirtyBitmapAdd, BlockDirtyBitmapRemove, Cont, Migration, QomGet, QueryKvm, QueryMigrate,
    QueryStatus, RunState,
};
use crate::vsock::{self, Vsock};
pub(super) use allocation::Allocations;
use multifd::MemoryLines;
use obstacles::{Growth, resume_obstacle};
use send::Afterwards;

/// The bitmap of what has changed on a disk since it was copied.
const CHANGES: &str = "changes";
/// The shortest and the longest interval at which QEMU is polled for a step that has no event here.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the migration is queried without an event: for its progress, and because events are lost while nobody listens.
/// Each query takes time from QEMU's main loop, which also loads the device state.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that a connection copies at once.
const BUFFER: usize = 256 << 10;
/// Sent on the disk's connection once the source uses it.
const READY: u8 = 1;
/// Socket for what has changed on a disk.
const DISK_SOCKET: &str = "disk.sock";
/// The device that is the root disk.
const ROOT: &str = "root";

/// Values of `Description::vsock`: the provider of the VM's vsock.
const KERNEL: &str = "kernel";
const PROGRAM: &str = "program";

/// A device name, and the connection that carries the changes to its disk.
type DiskLine = (String, Box<dyn ByteStream>);

/// Description of a running VM, from which another host recreates it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Description {
    /// QEMU's versioned machine type.
    board: String,
    qemu: (u32, u32),
    /// What the VM sees as its processor. `None` if its code is emulated.
    processor: Option<Processor>,
    vsock: String,
    #[serde(rename = "machine")]
    vm: VmRecord,
}

fn kind(vsock: &Vsock) -> &'static str {
    match vsock {
        Vsock::Kernel => KERNEL,
        Vsock::Program(_) => PROGRAM,
        Vsock::Absent => "none",
    }
}

/// The disks of a VM, and its CDs.
fn drives(devices: Option<&Devices>) -> impl Iterator<Item = &Drive> {
    devices.and_then(Devices::root).into_iter().chain(other_drives(devices))
}

/// Like [`drives`], without the root disk.
fn other_drives(devices: Option<&Devices>) -> impl Iterator<Item = &Drive> {
    devices.into_iter().flat_map(|devices| &devices.plugged).filter_map(|attached| match &attached.device {
        Device::Drive(drive) if drive.name != ROOT => Some(drive),
        Device::Drive(_) | Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => None,
    })
}

/// Returns the lines for the memory, and those for the disks with the names of their devices, the root disk first.
fn split(lines: Lines) -> (MemoryLines, Vec<DiskLine>) {
    let memory = MemoryLines { main: lines.memory, channels: lines.channels, compress: lines.compress };
    (memory, lines.disk.map(|line| (ROOT.to_owned(), line)).into_iter().chain(lines.volumes).collect())
}

/// Copies bytes in both directions until both ends are closed.
async fn copy(mut engine: UnixStream, mut line: Box<dyn ByteStream>) -> std::io::Result<()> {
    tokio::io::copy_bidirectional_with_sizes(&mut engine, &mut line, BUFFER, BUFFER).await.map(drop)
}

/// Runs [`copy`] in a task.
fn pump(name: &'static str, engine: UnixStream, line: Box<dyn ByteStream>) -> Task<()> {
    spawn(name, async move {
        if let Err(error) = copy(engine, line).await {
            tracing::debug!(name, %error, "a connection of a migrating VM has ended");
        }
    })
}

/// Returns a socket pair: QEMU's end, and the agent's end.
fn pair() -> std::io::Result<(std::fs::File, UnixStream)> {
    let (theirs, ours) = StdUnixStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((std::fs::File::from(std::os::fd::OwnedFd::from(theirs)), UnixStream::from_std(ours)?))
}

/// The progress of an ongoing migration; `None` once it is in the awaited state.
fn progress_unless_in_state(seen: Migration, wanted: &str) -> Result<Option<Migration>, String> {
    match seen.status.as_deref() {
        Some(status) if status == wanted => Ok(None),
        Some("failed" | "cancelled") => Err(seen.error_desc.unwrap_or_else(|| "the move was cancelled".into())),
        Some(_) | None => Ok(Some(seen)),
    }
}

impl QemuDriver {
    /// Resumes a paused VM: after a pause, on the target, or on the source if its migration failed.
    pub(super) async fn resume_guest(&self, id: InstanceId) -> Result<(), Error> {
        let process = self.running(id).await?;
        self.forget_memory(id).await?;
        if self.was_sent(id, "resume").await? {
            self.stay_guest(id, Afterwards::Running).await?;
        }
        let record = self.host.vm_record(id).ok().filter(|record| record.arrives);
        if let Some(devices) = record.as_ref().and_then(|record| record.devices.as_ref()) {
            self.bring_up(id, devices.interfaces()).await?;
        }
        let resumed = async {
            let mut qmp = self.qmp(id).await?;
            qmp.run(&Cont {}).await?;
            if record.is_some() {
                let rounds = json!({ "initial": 50, "max": 550, "rounds": 5, "step": 50 });
                qmp.run(&AnnounceSelf { rounds }).await?;
            }
            Ok(())
        };
        resumed.await.map_err(qmp_error(id, "resume"))?;
        if let Some(record) = record {
            self.returning.expect(id, process);
            let record = VmRecord { arrives: false, ..record };
            record.write(&self.directory(id)).map_err(step(id, "write the record"))?;
        }
        Ok(())
    }

    /// Whether a migration has paused the VM, and has not been undone.
    pub(super) async fn was_sent(&self, id: InstanceId, doing: &'static str) -> Result<bool, Error> {
        let asked = async { self.qmp(id).await?.run(&QueryStatus {}).await };
        let found = asked.await.map_err(qmp_error(id, doing))?.status;
        Ok(matches!(found, RunState::FinishMigrate | RunState::Postmigrate))
    }

    /// Checks that a VM's disk matches what the target will create. Otherwise, its writes would be lost, or go to
    /// another disk.
    fn check_disk(&self, id: InstanceId, disk: &Disk) -> Result<(), Error> {
        let devices = self.host.vm_record(id)?.devices;
        let is_it =
            |drive: &Drive| drive.name == disk.device && drive.path == disk.source && drive.readonly == disk.readonly;
        // A VM that an earlier release started has no recorded devices, and is restarted for its move.
        if devices.is_none() || other_drives(devices.as_ref()).any(is_it) {
            Ok(())
        } else {
            Err(Error::Unsupported(format!(
                "device {} was added or changed, but this is not applied to the VM: restart it first",
                disk.device
            )))
        }
    }

    /// Describes a VM as it would be with the processor of this host.
    async fn description(&self, vm: VmRecord, board: String) -> Result<Description, Error> {
        let Version(major, minor, _) = self.version().await.map_err(Error::Host)?;
        let processor = self.cpu().await?.map(|host| host.processor.clone());
        let vsock = kind(&Vsock::of_host()).to_owned();
        Ok(Description { board, qemu: (major, minor), processor, vsock, vm })
    }

    /// Explains why this host cannot resume a VM.
    async fn obstacle(&self, there: &Description) -> Result<Option<String>, Error> {
        let here = self.description(there.vm.clone(), String::new()).await?;
        Ok(resume_obstacle(there, &here, self.cpu().await?.as_deref()))
    }

    /// Describes a running VM. If something prevents its migration, returns an error that begins with `refusal`.
    async fn describe_guest(&self, id: InstanceId, refusal: &str) -> Result<Description, Error> {
        self.running(id).await?;
        let vm = self.host.vm_record(id)?;
        let cannot = |why: String| Error::Unsupported(format!("{refusal}: {why}"));
        let devices = vm.devices.as_ref();
        let devices = devices.ok_or_else(|| cannot("it was started by an earlier release: restart it first".into()))?;
        if let Some(why) = devices.migration_blocker() {
            return Err(cannot(why));
        }
        let asked = async {
            let mut qmp = self.qmp(id).await?;
            let board = qmp.run(&QomGet { path: "/machine", property: "type" }).await?;
            let blocked = qmp.run(&QueryMigrate {}).await?.blocked_reasons;
            let growth =
                Growth { uses_kvm: qmp.run(&QueryKvm {}).await?.enabled, has_grown: has_grown(&mut qmp).await? };
            Ok((board, blocked, growth, count_processors(&mut qmp).await?))
        };
        let (board, blocked, growth, processors) = asked.await.map_err(qmp_error(id, "describe"))?;
        if let Some(why) = growth.obstacle(vm.memory) {
            return Err(cannot(why));
        }
        let vm = VmRecord { processors, ..vm };
        // Ignore the helper's vsock device as a blocker, because it is unplugged for the move.
        let is_own = vsock::has_program(self.directory(id).path());
        if let Some(why) = blocked.into_iter().find(|why| !(is_own && why.contains("vhost-user"))) {
            return Err(cannot(obstacles::explained(why)));
        }
        let recorded = Recorded::last(&vm.state).map_err(step(id, READ))?.and_then(|last| last.processor);
        let found = self.description(vm, board.trim_end_matches("-machine").to_owned()).await?;
        let processor = match (recorded, found.processor) {
            (Some(own), Some(here)) => Some(own.on(&here)),
            (_, here) => here,
        };
        // Report the vsock that the VM uses: the host may have loaded `vhost_vsock` since the VM started.
        let vsock = if is_own { PROGRAM.to_owned() } else { found.vsock };
        Ok(Description { processor, vsock, ..found })
    }
}

fn parse<T: DeserializeOwned>(description: &str) -> Result<T, Error> {
    serde_json::from_str(description)
        .map_err(|error| Error::Unsupported(format!("cannot parse the VM's description: {error}")))
}

#[async_trait]
impl Migratable for QemuDriver {
    async fn has_channels(&self, description: &str) -> bool {
        let (Ok(there), Ok(Version(here, ..))) = (parse::<Description>(description), self.version().await) else {
            return false;
        };
        there.qemu.0.min(here) >= multifd::MIN_VERSION
    }

    async fn describe(&self, id: InstanceId) -> Result<String, Error> {
        let description = self.describe_guest(id, "it cannot be live-migrated").await?;
        serde_json::to_string(&description).map_err(|error| Error::Host(error.to_string()))
    }

    async fn check_paused(&self, id: InstanceId) -> Result<(), Error> {
        if vsock::has_program(self.directory(id).path()) {
            return Err(Error::Unsupported(paused_refusal(VSOCK_NEEDS_RUNNING_GUEST)));
        }
        Ok(())
    }

    async fn check(&self, description: &str) -> Result<(), Error> {
        match self.obstacle(&parse(description)?).await? {
            Some(why) => Err(Error::Host(format!("this member cannot take over the running VM: {why}"))),
            None => Ok(()),
        }
    }

    async fn hardware(&self, state: &Path, version: Option<&str>) -> Result<Option<String>, Error> {
        let unread = |error: std::io::Error| Error::Host(format!("cannot {READ}: {error}"));
        let Some(recorded) = Recorded::read(state, version).map_err(unread)? else { return Ok(None) };
        serde_json::to_string(&recorded).map(Some).map_err(|error| Error::Host(error.to_string()))
    }

    async fn machine_type(&self, state: &Path, version: Option<&str>) -> Result<Option<String>, Error> {
        let recorded = Recorded::read(state, version);
        let recorded = recorded.map_err(|error| Error::Host(format!("cannot {READ}: {error}")))?;
        Ok(recorded.map(|recorded| recorded.board))
    }

    async fn host_cpu(&self) -> Option<CpuModel> {
        let found = self.cpu().await.inspect_err(|error| tracing::warn!(%error, "this member announces no CPU"));
        found.ok()?.map(|host| host.model.clone())
    }

    fn guest_cpu(&self, id: InstanceId) -> Option<CpuModel> {
        self.host.vm_record(id).ok()?.cpu
    }

    async fn check_hardware(&self, hardware: &str) -> Result<(), Error> {
        let recorded: Recorded = parse(hardware)?;
        let program = probe::qemu().ok_or_else(|| Error::Host(probe::no_qemu()))?;
        self.check_board(&program, &recorded.board).await
    }

    async fn track(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error> {
        match self.running(id).await {
            // A stopped VM does not write to its disks, so there is nothing to track.
            Err(Error::NotRunning { .. } | Error::NotFound { .. }) => return Ok(()),
            running => running?,
        };
        volume.map_or(Ok(()), |disk| self.check_disk(id, disk))?;
        if volume.is_some_and(|disk| disk.readonly) {
            return Ok(());
        }
        let node = guest_name(volume.map_or(ROOT, |disk| &disk.device));
        let tracked = async {
            let mut qmp = self.qmp(id).await?;
            qmp.remove(&BlockDirtyBitmapRemove { node: node.clone(), name: CHANGES }).await?;
            qmp.run(&BlockDirtyBitmapAdd { node, name: CHANGES }).await
        };
        tracked.await.map(drop).map_err(qmp_error(id, "follow its disk"))
    }

    async fn expect(&self, guest: &GuestSpec, description: &str) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        self.expect_guest(guest, &parse(description)?).await
    }

    async fn receive(&self, id: InstanceId, lines: Lines) -> Result<(), Error> {
        self.receive_guest(id, lines).await
    }

    async fn keep_packets(&self, id: InstanceId) -> Result<(), Error> {
        let devices = self.host.vm_record(id)?.devices;
        // Interfaces on bridges stay down, because they have no filters on this host yet.
        let logical = devices.iter().flat_map(Devices::interfaces).filter(|interface| interface.bridge.is_none());
        self.bring_up(id, logical.collect()).await
    }

    async fn settle(&self, id: InstanceId) -> Result<(), Error> {
        self.settle_guest(id).await
    }

    async fn send(&self, id: InstanceId, lines: Lines, pause: Option<Duration>) -> Result<Box<dyn Sending>, Error> {
        self.send_guest(id, lines, pause).await
    }

    async fn stay(&self, id: InstanceId) -> Result<(), Error> {
        if self.host.vm_record(id).is_ok_and(|record| record.arrives) {
            // It was about to resume from saved memory when the agent was killed.
            return self.resume_guest(id).await;
        }
        self.forget_memory(id).await?;
        self.stay_guest(id, Afterwards::Running).await
    }

    async fn stay_paused(&self, id: InstanceId) -> Result<(), Error> {
        self.forget_memory(id).await?;
        self.stay_guest(id, Afterwards::Paused).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_that_has_failed_says_why() {
        let seen = |status: &str| Migration { status: Some(status.into()), ..Migration::default() };
        assert!(progress_unless_in_state(seen("completed"), "completed").unwrap().is_none());
        assert!(progress_unless_in_state(seen("active"), "completed").unwrap().is_some());
        assert!(progress_unless_in_state(Migration::default(), "completed").unwrap().is_some());
        let failed = Migration { error_desc: Some("no route".into()), ..seen("failed") };
        assert_eq!(progress_unless_in_state(failed, "completed").unwrap_err(), "no route");
    }
}
