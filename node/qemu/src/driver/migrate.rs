//! Live migration of VMs between QEMU processes on two members: see [`basalt_driver::migrate`].
//!
//! ```text
//!   source                                              target
//!     bitmap `changes` on the root disk                   -incoming defer, -S
//!     copies changed blocks repeatedly   == disk ======>  NBD server on its disks (module `changes`)
//!     migrate, pause-before-switchover   == memory ====>  migrate-incoming
//!     paused: copies the last changes    == disk ======>
//!     migrate-continue                   == memory ====>  completed: paused, ready to run
//! ```
//! Each other writable disk has its own bitmap and connection. The memory may use several connections: see `multifd`.

// Checks that the host has enough free memory for the guest's pages.
mod allocation;
// Copies the changed blocks of a disk.
mod changes;
// A process that keeps QEMU's memory connections open even if `basaltd` is killed.
pub mod holder;
mod multifd;
mod nbd;
// Explains what prevents a running VM from resuming on another member.
mod obstacles;
mod receive;
// Builds the spec and hardware of a VM that resumes with its memory.
mod resumed;
// Saves the memory of VMs on their volumes.
mod saved;
mod send;
// Detects when QEMU has fully throttled a migrating VM.
mod slowdown;

use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{ByteStream, Disk, Error, GuestSpec, Migratable, MigrationStreams, Sending};
use basalt_model::InstanceId;
use basalt_model::cpu::CpuModel;
use basalt_model::vm_rules::{VSOCK_NEEDS_RUNNING_GUEST, paused_move_refusal};
use basalt_runtime::{Task, spawn};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::net::UnixStream;

use super::limits::{count_processors, has_grown};
use super::recorded::READ_HARDWARE_STEP;
use super::vm_record::VmRecord;
use super::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, Drive, HardwareRecord, Processor, name_in_guest};
use crate::probe::{self, Version};
use crate::qmp::{
    AnnounceSelf, BlockDirtyBitmapAdd, BlockDirtyBitmapRemove, Cont, Migration, QomGet, QueryKvm, QueryMigrate,
    QueryStatus, RunState,
};
use crate::vsock::{self, Vsock};
pub(super) use allocation::Allocations;
use multifd::MemoryConnections;
use obstacles::{MemoryGrowth, resume_obstacle};
use send::StateAfterAbort;

/// Name of the dirty bitmap that tracks the blocks written since a disk was last copied.
const DIRTY_BITMAP_NAME: &str = "changes";
/// The shortest and the longest interval for polling QEMU, in steps whose end is not detected by a QMP event.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which the migration is queried if no event arrives. Polling reports the progress, and covers lost
/// events. Each query takes time from QEMU's main loop, which also loads the device state.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that a connection copies at once.
const COPY_BUFFER_BYTES: usize = 256 << 10;
/// The byte that the source sends on a disk's connection when it begins to use that connection.
const DISK_READY_BYTE: u8 = 1;
/// File name of the socket that carries the changed blocks of the disks.
const DISK_SOCKET: &str = "disk.sock";
/// Name of the root disk device.
const ROOT_DEVICE_NAME: &str = "root";

/// Values of `VmDescription::vsock_provider`: the host's kernel, or the helper program `vhost-device-vsock`.
const KERNEL_VSOCK: &str = "kernel";
const HELPER_VSOCK: &str = "program";

/// A device name, and the connection that carries the changes to its disk.
type DiskConnection = (String, Box<dyn ByteStream>);

/// Description of a running VM, from which another host recreates it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct VmDescription {
    /// QEMU's versioned machine type.
    #[serde(rename = "board")]
    machine_type: String,
    /// QEMU's major and minor version.
    #[serde(rename = "qemu")]
    qemu_version: (u32, u32),
    /// The processor that the VM sees. `None` if the VM is emulated.
    processor: Option<Processor>,
    /// The provider of the VM's vsock: `KERNEL_VSOCK`, `HELPER_VSOCK` or `none`.
    #[serde(rename = "vsock")]
    vsock_provider: String,
    /// The facts that the driver stores about a started VM, such as its devices and its memory size.
    #[serde(rename = "machine")]
    vm_record: VmRecord,
}

fn vsock_provider_name(vsock: &Vsock) -> &'static str {
    match vsock {
        Vsock::Kernel => KERNEL_VSOCK,
        Vsock::Helper(_) => HELPER_VSOCK,
        Vsock::Absent => "none",
    }
}

/// The disks of a VM, and its CDs.
fn all_drives(devices: Option<&Devices>) -> impl Iterator<Item = &Drive> {
    devices.and_then(Devices::root_drive).into_iter().chain(non_root_drives(devices))
}

/// Like [`all_drives`], without the root disk.
fn non_root_drives(devices: Option<&Devices>) -> impl Iterator<Item = &Drive> {
    devices.into_iter().flat_map(|devices| &devices.plugged).filter_map(|plugged| match &plugged.device {
        Device::Drive(drive) if drive.name != ROOT_DEVICE_NAME => Some(drive),
        Device::Drive(_) | Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => None,
    })
}

/// Returns the connections for the memory, and those for the disks with the names of their devices, the root disk
/// first.
fn split_connections(connections: MigrationStreams) -> (MemoryConnections, Vec<DiskConnection>) {
    let memory_connections = MemoryConnections {
        main: connections.memory_stream,
        channels: connections.memory_channels,
        is_compressed: connections.compress,
    };
    let root_connection = connections.root_disk_stream.map(|connection| (ROOT_DEVICE_NAME.to_owned(), connection));
    (memory_connections, root_connection.into_iter().chain(connections.volume_streams).collect())
}

/// Copies bytes in both directions until both ends are closed.
async fn copy_both_ways(mut qemu_socket: UnixStream, mut connection: Box<dyn ByteStream>) -> std::io::Result<()> {
    tokio::io::copy_bidirectional_with_sizes(&mut qemu_socket, &mut connection, COPY_BUFFER_BYTES, COPY_BUFFER_BYTES)
        .await
        .map(drop)
}

/// Runs [`copy_both_ways`] in a task.
fn spawn_relay(name: &'static str, qemu_socket: UnixStream, connection: Box<dyn ByteStream>) -> Task<()> {
    spawn(name, async move {
        if let Err(error) = copy_both_ways(qemu_socket, connection).await {
            tracing::debug!(name, %error, "a connection of a migrating VM has ended");
        }
    })
}

/// Returns a socket pair: QEMU's end, and the end that `basaltd` keeps.
fn socket_pair() -> std::io::Result<(std::fs::File, UnixStream)> {
    let (qemu_end, agent_end) = StdUnixStream::pair()?;
    agent_end.set_nonblocking(true)?;
    Ok((std::fs::File::from(std::os::fd::OwnedFd::from(qemu_end)), UnixStream::from_std(agent_end)?))
}

/// Returns QEMU's report on a migration while that is in progress, `None` once it has reached `awaited_state`, and the
/// reason if it has failed or was cancelled.
fn progress_unless_in_state(migration: Migration, awaited_state: &str) -> Result<Option<Migration>, String> {
    match migration.status.as_deref() {
        Some(status) if status == awaited_state => Ok(None),
        Some("failed" | "cancelled") => Err(migration.error_desc.unwrap_or_else(|| "the move was cancelled".into())),
        Some(_) | None => Ok(Some(migration)),
    }
}

impl QemuDriver {
    /// Resumes a paused VM: after a pause, on the target, or on the source if its migration failed.
    pub(super) async fn resume_guest(&self, id: InstanceId) -> Result<(), Error> {
        let process = self.require_running(id).await?;
        self.delete_saved_memory(id).await?;
        if self.is_paused_by_migration(id, "resume").await? {
            self.abort_migration(id, StateAfterAbort::Running).await?;
        }
        // Only an incoming VM, which has not run on this host yet, needs its network brought up and announced.
        let incoming_record =
            self.host.read_vm_record(id).ok().filter(|incoming_record| incoming_record.awaits_first_resume);
        if let Some(devices) = incoming_record.as_ref().and_then(|incoming_record| incoming_record.devices.as_ref()) {
            self.bring_up_interfaces(id, devices.interfaces()).await?;
        }
        let resume_commands = async {
            let mut qmp = self.connect_qmp(id).await?;
            qmp.run(&Cont {}).await?;
            if incoming_record.is_some() {
                // QEMU announces the VM's MAC addresses five times, so that switches learn their new location. The
                // other values are the delays between the announcements, in milliseconds.
                let rounds = json!({ "initial": 50, "max": 550, "rounds": 5, "step": 50 });
                qmp.run(&AnnounceSelf { rounds }).await?;
            }
            Ok(())
        };
        resume_commands.await.map_err(qmp_error(id, "resume"))?;
        if let Some(incoming_record) = incoming_record {
            // For a short time, let requests wait for the guest agent to answer again instead of failing.
            self.resumed_guests.expect_agent(id, process);
            let incoming_record = VmRecord { awaits_first_resume: false, ..incoming_record };
            incoming_record.write(&self.directory(id)).map_err(step_error(id, "write the record"))?;
        }
        Ok(())
    }

    /// Whether a migration has paused the VM, and has not been aborted. `action` names the caller's step in errors.
    pub(super) async fn is_paused_by_migration(&self, id: InstanceId, action: &'static str) -> Result<bool, Error> {
        let query = async { self.connect_qmp(id).await?.run(&QueryStatus {}).await };
        let run_state = query.await.map_err(qmp_error(id, action))?.status;
        Ok(matches!(run_state, RunState::FinishMigrate | RunState::Postmigrate))
    }

    /// Checks that the running VM has `disk` attached as it is configured, which is how the target will attach it.
    /// Otherwise, the guest's writes would be lost, or go to another disk.
    fn check_disk(&self, id: InstanceId, disk: &Disk) -> Result<(), Error> {
        let devices = self.host.read_vm_record(id)?.devices;
        let is_same_disk =
            |drive: &Drive| drive.name == disk.device && drive.path == disk.source && drive.readonly == disk.readonly;
        // A VM that an earlier release started has no recorded devices, and is restarted for its migration.
        if devices.is_none() || non_root_drives(devices.as_ref()).any(is_same_disk) {
            Ok(())
        } else {
            Err(Error::Unsupported(format!(
                "device {} was added or changed, but this is not applied to the VM: restart it first",
                disk.device
            )))
        }
    }

    /// Describes a VM as it would be with the processor of this host.
    async fn describe_on_this_host(&self, vm_record: VmRecord, machine_type: String) -> Result<VmDescription, Error> {
        let Version(major, minor, _) = self.version().await.map_err(Error::Host)?;
        let processor = self.cached_host_cpu().await?.map(|host_cpu| host_cpu.processor.clone());
        let vsock = vsock_provider_name(&Vsock::of_host()).to_owned();
        Ok(VmDescription { machine_type, qemu_version: (major, minor), processor, vsock_provider: vsock, vm_record })
    }

    /// Returns the reason why this host cannot resume the described VM, or `None` if it can.
    async fn find_resume_obstacle(&self, source_description: &VmDescription) -> Result<Option<String>, Error> {
        let unused_machine_type = String::new();
        let local_description =
            self.describe_on_this_host(source_description.vm_record.clone(), unused_machine_type).await?;
        Ok(resume_obstacle(source_description, &local_description, self.cached_host_cpu().await?.as_deref()))
    }

    /// Describes a running VM. If something prevents its migration, returns an error that begins with `refusal_prefix`.
    async fn describe_guest(&self, id: InstanceId, refusal_prefix: &str) -> Result<VmDescription, Error> {
        self.require_running(id).await?;
        let vm_record = self.host.read_vm_record(id)?;
        let refusal_error = |reason: String| Error::Unsupported(format!("{refusal_prefix}: {reason}"));
        let devices = vm_record.devices.as_ref();
        let devices =
            devices.ok_or_else(|| refusal_error("it was started by an earlier release: restart it first".into()))?;
        if let Some(reason) = devices.migration_blocker() {
            return Err(refusal_error(reason));
        }
        let query = async {
            let mut qmp = self.connect_qmp(id).await?;
            let machine_type = qmp.run(&QomGet { path: "/machine", property: "type" }).await?;
            let blockers = qmp.run(&QueryMigrate {}).await?.blocked_reasons;
            // `has_grown` tells whether memory has been hot-plugged into the VM since it started.
            let growth =
                MemoryGrowth { uses_kvm: qmp.run(&QueryKvm {}).await?.enabled, has_grown: has_grown(&mut qmp).await? };
            Ok((machine_type, blockers, growth, count_processors(&mut qmp).await?))
        };
        let (machine_type, blockers, growth, processor_count) = query.await.map_err(qmp_error(id, "describe"))?;
        if let Some(reason) = growth.migration_obstacle(vm_record.boot_memory_bytes) {
            return Err(refusal_error(reason));
        }
        let vm_record = VmRecord { vcpu_count: processor_count, ..vm_record };
        // Ignore the vsock helper's device as a blocker, because it is unplugged for the migration.
        let uses_vsock_helper = vsock::uses_helper(self.directory(id).path());
        if let Some(reason) = blockers.into_iter().find(|reason| !(uses_vsock_helper && reason.contains("vhost-user")))
        {
            return Err(refusal_error(obstacles::explain_blocker(reason)));
        }
        let recorded_processor = HardwareRecord::read_any_version(&vm_record.state_directory)
            .map_err(step_error(id, READ_HARDWARE_STEP))?
            .and_then(|hardware_record| hardware_record.processor);
        let local_description =
            self.describe_on_this_host(vm_record, machine_type.trim_end_matches("-machine").to_owned()).await?;
        let processor = match (recorded_processor, local_description.processor) {
            (Some(vm_processor), Some(host_processor)) => Some(vm_processor.limited_to_host(&host_processor)),
            (_, host_processor) => host_processor,
        };
        // Report the vsock that the VM uses: the host may have loaded `vhost_vsock` since the VM started.
        let vsock = if uses_vsock_helper { HELPER_VSOCK.to_owned() } else { local_description.vsock_provider };
        Ok(VmDescription { processor, vsock_provider: vsock, ..local_description })
    }
}

fn parse_description<T: DeserializeOwned>(description: &str) -> Result<T, Error> {
    serde_json::from_str(description)
        .map_err(|error| Error::Unsupported(format!("cannot parse the VM's description: {error}")))
}

#[async_trait]
impl Migratable for QemuDriver {
    /// Whether this host can receive the memory of the described VM over several connections.
    async fn supports_memory_channels(&self, description: &str) -> bool {
        let (Ok(source_description), Ok(Version(local_major, ..))) =
            (parse_description::<VmDescription>(description), self.version().await)
        else {
            return false;
        };
        source_description.qemu_version.0.min(local_major) >= multifd::MIN_QEMU_MAJOR
    }

    async fn describe(&self, id: InstanceId) -> Result<String, Error> {
        let description = self.describe_guest(id, "it cannot be live-migrated").await?;
        serde_json::to_string(&description).map_err(|error| Error::Host(error.to_string()))
    }

    /// Checks that a paused VM can be migrated without being resumed.
    async fn check_paused(&self, id: InstanceId) -> Result<(), Error> {
        if vsock::uses_helper(self.directory(id).path()) {
            return Err(Error::Unsupported(paused_move_refusal(VSOCK_NEEDS_RUNNING_GUEST)));
        }
        Ok(())
    }

    async fn check_description(&self, description: &str) -> Result<(), Error> {
        match self.find_resume_obstacle(&parse_description(description)?).await? {
            Some(reason) => Err(Error::Host(format!("this member cannot take over the running VM: {reason}"))),
            None => Ok(()),
        }
    }

    /// Returns, as JSON, the record of the virtual hardware that a VM keeps across starts. `None` if there is no record
    /// for `version`, the VM's `hardware.version`.
    async fn hardware(&self, state_directory: &Path, version: Option<&str>) -> Result<Option<String>, Error> {
        let read_error = |error: std::io::Error| Error::Host(format!("cannot {READ_HARDWARE_STEP}: {error}"));
        let Some(hardware_record) = HardwareRecord::read(state_directory, version).map_err(read_error)? else {
            return Ok(None);
        };
        serde_json::to_string(&hardware_record).map(Some).map_err(|error| Error::Host(error.to_string()))
    }

    async fn machine_type(&self, state_directory: &Path, version: Option<&str>) -> Result<Option<String>, Error> {
        let hardware_record = HardwareRecord::read(state_directory, version);
        let hardware_record =
            hardware_record.map_err(|error| Error::Host(format!("cannot {READ_HARDWARE_STEP}: {error}")))?;
        Ok(hardware_record.map(|hardware_record| hardware_record.machine_type))
    }

    async fn host_cpu(&self) -> Option<CpuModel> {
        let result =
            self.cached_host_cpu().await.inspect_err(|error| tracing::warn!(%error, "this member announces no CPU"));
        result.ok()?.map(|host| host.model.clone())
    }

    fn guest_cpu(&self, id: InstanceId) -> Option<CpuModel> {
        self.host.read_vm_record(id).ok()?.cpu
    }

    async fn check_hardware(&self, hardware: &str) -> Result<(), Error> {
        let hardware_record: HardwareRecord = parse_description(hardware)?;
        let program = probe::find_qemu().ok_or_else(|| Error::Host(probe::no_qemu_message()))?;
        self.check_machine_type(&program, &hardware_record.machine_type).await
    }

    /// Starts a new dirty bitmap for the disk `volume`, or for the root disk if `volume` is `None`.
    async fn track_writes(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error> {
        match self.require_running(id).await {
            // A stopped VM does not write to its disks, so there is nothing to track.
            Err(Error::NotRunning { .. } | Error::NotFound { .. }) => return Ok(()),
            result => result?,
        };
        volume.map_or(Ok(()), |disk| self.check_disk(id, disk))?;
        if volume.is_some_and(|disk| disk.readonly) {
            return Ok(());
        }
        let node_name = name_in_guest(volume.map_or(ROOT_DEVICE_NAME, |disk| &disk.device));
        let reset_bitmap = async {
            let mut qmp = self.connect_qmp(id).await?;
            qmp.run_removal(&BlockDirtyBitmapRemove { node: node_name.clone(), name: DIRTY_BITMAP_NAME }).await?;
            qmp.run(&BlockDirtyBitmapAdd { node: node_name, name: DIRTY_BITMAP_NAME }).await
        };
        reset_bitmap.await.map(drop).map_err(qmp_error(id, "follow its disk"))
    }

    async fn prepare_incoming(&self, guest: &GuestSpec, description: &str) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        self.create_incoming_vm(guest, &parse_description(description)?).await
    }

    async fn receive(&self, id: InstanceId, connections: MigrationStreams) -> Result<(), Error> {
        self.receive_guest(id, connections).await
    }

    /// Starts to buffer the packets that logical networks send to the incoming VM, by bringing up its interfaces.
    async fn buffer_packets(&self, id: InstanceId) -> Result<(), Error> {
        let devices = self.host.read_vm_record(id)?.devices;
        // Interfaces on bridges stay down, because their packet filters are not installed on this host yet.
        let logical_interfaces =
            devices.iter().flat_map(Devices::interfaces).filter(|interface| interface.bridge.is_none());
        self.bring_up_interfaces(id, logical_interfaces.collect()).await
    }

    async fn verify_and_flush(&self, id: InstanceId) -> Result<(), Error> {
        self.finish_receiving(id).await
    }

    async fn send(
        &self,
        id: InstanceId,
        connections: MigrationStreams,
        max_downtime: Option<Duration>,
    ) -> Result<Box<dyn Sending>, Error> {
        self.send_guest(id, connections, max_downtime).await
    }

    async fn abort_migration(&self, id: InstanceId) -> Result<(), Error> {
        if self.host.read_vm_record(id).is_ok_and(|record| record.awaits_first_resume) {
            // An abort must leave the guest running on this host. This VM was about to resume from saved memory when
            // `basaltd` was killed, so there is no transfer to cancel: only the resume is left to do.
            return self.resume_guest(id).await;
        }
        self.delete_saved_memory(id).await?;
        self.abort_migration(id, StateAfterAbort::Running).await
    }

    async fn abort_migration_paused(&self, id: InstanceId) -> Result<(), Error> {
        self.delete_saved_memory(id).await?;
        self.abort_migration(id, StateAfterAbort::Paused).await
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
