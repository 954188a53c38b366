//! Saves the memory of VMs on their volumes: see [`basalt_driver::Stateful`]. QEMU treats this as a migration.
//!
//! ```text
//!   save:    the running VM sends its memory to a file --> the VM is paused
//!   resume:  a new, paused VM loads the file --> the file is deleted --> the VM runs
//! ```
//! **Failure.** The VM runs while its file is written. If the agent stops reading the migration stream, because the
//! disk is full or the agent was killed, QEMU lets the VM continue. A VM that fails to load its file has not run, and
//! keeps the file.

mod write;

use std::fs::File;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec, State, Stateful};
use basalt_model::InstanceId;
use basalt_runtime::{error_chain, spawn_blocking};
use basalt_vm::launch::log_tail;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::multifd::Endpoint;
use super::send::StateAfterAbort;
use super::{VmDescription, progress_unless_in_state, receive};
use crate::driver::recorded::Hardware;
use crate::driver::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, PluggedDevice};
use crate::memory;
use crate::qmp::{QmpError, QueryMigrate};
use write::MemoryWriter;

const SAVE_STEP: &str = "save its memory";
const LOAD_STEP: &str = "restore its saved memory";
const DELETE_STEP: &str = "delete its saved memory";
/// The advice in the error for a VM that cannot resume from its saved memory.
const DISCARD_MEMORY_HINT: &str = "`start --stateless` discards its saved memory";
/// Interval at which QEMU's progress is queried.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The first line of a saved memory file.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    /// Identifies this saved memory.
    name: Uuid,
    #[serde(rename = "machine")]
    vm_description: VmDescription,
}

/// Reads the header of the saved memory file in `directory`, if the file exists.
async fn read_header(directory: PathBuf) -> io::Result<Option<Header>> {
    let read = move || match memory::open(&directory)? {
        None => Ok(None),
        Some((header_line, _)) => Ok(Some(serde_json::from_str(&header_line)?)),
    };
    spawn_blocking("read saved memory", read).await.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

async fn remove_memory_file(directory: PathBuf) -> io::Result<()> {
    let result = spawn_blocking("delete saved memory", move || memory::remove(&directory)).await;
    result.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// Returns the name of a writable disk that is not saved with the VM, and could later differ from the saved memory.
fn writable_non_root_disk(devices: &Devices) -> Option<&str> {
    let is_writable_non_root = |plugged: &&PluggedDevice| matches!(&plugged.device, Device::Drive(drive) if drive.name != "root" && !drive.readonly);
    devices.plugged.iter().find(is_writable_non_root).map(|plugged| plugged.device.name())
}

/// Returns the directory of a VM's root volume, given its state directory, in which QEMU's files for the VM are kept.
fn root_volume_directory(state_directory: &Path) -> &Path {
    state_directory.parent().unwrap_or(state_directory)
}

/// Sends the saved memory in `directory` to QEMU, without the header.
fn send_file_to_qemu(directory: &Path, mut qemu_socket: UnixStream) -> io::Result<()> {
    let (_, mut memory) = memory::open(directory)?.ok_or(io::ErrorKind::NotFound)?;
    io::copy(&mut memory, &mut qemu_socket)?;
    qemu_socket.flush()
}

impl QemuDriver {
    async fn save_guest(&self, id: InstanceId, name: Uuid, max_bytes: Option<u64>) -> Result<(), Error> {
        let process = self.require_running(id).await?;
        let cannot_save_error = |reason: String| Error::Unsupported(format!("its memory cannot be saved: {reason}"));
        let (state, _) = self.query_state(id, process).await;
        if state == State::Frozen {
            return Err(cannot_save_error("it is paused: resume it first".into()));
        }
        let description = self.describe_guest(id, "its memory cannot be saved").await?;
        if let Some(disk) = description.vm_record.devices.as_ref().and_then(writable_non_root_disk) {
            return Err(cannot_save_error(format!(
                "disk {disk} would no longer match it: make it read-only, or remove it"
            )));
        }
        // The VM's state directory is on its root volume.
        let directory = description.vm_record.state_directory.clone();
        let header_line = serde_json::to_string(&Header { name, vm_description: description })
            .map_err(|error| Error::Host(error.to_string()))?;
        // Reading the guest's memory can make the host allocate it, so reserve host memory until the save has ended.
        let _allocation = self.reserve_memory(id).await?;
        let writer = MemoryWriter { id, directory: self.directory(id), process };
        // The vsock helper's device cannot be migrated, and is unplugged for the save. Stop the task that listens to
        // QEMU's events, because it could plug that device in again.
        self.event_listeners.stop(id);
        let write_result = writer.write(directory.clone(), header_line, max_bytes).await;
        if write_result.is_err() {
            if let Err(error) = remove_memory_file(directory).await {
                tracing::warn!(instance = %id, %error, "cannot remove the saved memory that was written so far");
            }
            // QEMU has resumed the VM, but the vsock device may still be unplugged.
            if let Err(error) = self.abort_migration(id, StateAfterAbort::Running).await {
                tracing::error!(instance = %id, %error, "cannot resume the VM after failing to save its memory");
            }
        }
        write_result
    }

    /// Deletes the saved memory of a VM that is about to run. After that, the memory would not match the disk.
    pub(in crate::driver) async fn delete_saved_memory(&self, id: InstanceId) -> Result<(), Error> {
        let Ok(record) = self.host.read_vm_record(id) else { return Ok(()) };
        if memory::exists(&record.state_directory).map_err(step_error(id, DELETE_STEP))? {
            remove_memory_file(record.state_directory).await.map_err(step_error(id, DELETE_STEP))
        } else {
            Ok(())
        }
    }

    /// Returns the spec and hardware for resuming a VM from its saved memory. `None` if there is no saved memory.
    pub(in crate::driver) async fn plan_from_saved_memory(
        &self,
        guest: &GuestSpec,
    ) -> Result<Option<(GuestSpec, Hardware)>, Error> {
        let directory = guest.vm()?.state_directory.clone();
        let refusal_message =
            |reason: String| format!("it cannot restore its saved memory: {reason}. {DISCARD_MEMORY_HINT}");
        let header = read_header(directory.clone())
            .await
            .map_err(|error| Error::Unsupported(refusal_message(error.to_string())))?;
        let Some(Header { vm_description: description, .. }) = header else { return Ok(None) };
        if let Some(reason) = self.find_resume_obstacle(&description).await? {
            // The error is `Host` and not `Unsupported`, because another member may be able to resume the VM.
            return Err(Error::Host(refusal_message(reason)));
        }
        let saved_devices = description
            .vm_record
            .devices
            .as_ref()
            .ok_or_else(|| Error::Unsupported(refusal_message("no devices".into())))?;
        let configured_devices = Device::list_for_guest(guest, saved_devices.hardware_revision)
            .map(|(_, device)| device)
            .collect::<Result<Vec<_>, _>>()?;
        let devices = Devices::arrange_as_saved(
            saved_devices,
            configured_devices,
            root_volume_directory(&description.vm_record.state_directory),
            root_volume_directory(&directory),
        );
        let devices = devices.map_err(|reason| Error::Unsupported(refusal_message(reason.to_string())))?;
        description.spec_and_hardware_to_resume(guest, devices, Some(directory)).map(Some)
    }

    /// Loads the saved memory in `directory` into a new VM, which is paused afterwards.
    pub(in crate::driver) async fn load_memory(&self, id: InstanceId, directory: PathBuf) -> Result<(), Error> {
        let (qemu_end, agent_end) = UnixStream::pair().map_err(step_error(id, LOAD_STEP))?;
        let qemu_end = File::from(OwnedFd::from(qemu_end));
        let setup = async {
            receive::start_incoming_migration(&mut self.connect_qmp(id).await?, Endpoint::Socket(qemu_end)).await
        };
        setup.await.map_err(qmp_error(id, LOAD_STEP))?;
        let (send_result, load_result) = tokio::join!(
            spawn_blocking(LOAD_STEP, move || send_file_to_qemu(&directory, agent_end)),
            self.wait_until_loaded(id)
        );
        let send_result = send_result.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        let reason = match (load_result, send_result) {
            (Ok(()), _) => return Ok(()),
            // A broken pipe means that QEMU exited first, and then QEMU's error is the cause.
            (Err(_), Err(error)) if !matches!(error.kind(), BrokenPipe | ConnectionReset) => error.to_string(),
            (Err(reason), _) => reason,
        };
        Err(Error::StepFailed {
            id,
            action: LOAD_STEP,
            detail: format!("{reason}. {DISCARD_MEMORY_HINT}"),
            source: None,
        })
    }

    async fn wait_until_loaded(&self, id: InstanceId) -> Result<(), String> {
        loop {
            let query = async { self.connect_qmp(id).await?.run(&QueryMigrate {}).await };
            match query.await {
                Ok(migration) => {
                    let is_completed = progress_unless_in_state(migration, "completed")?.is_none();
                    if is_completed {
                        return Ok(());
                    }
                }
                Err(QmpError::Timeout { .. }) => {}
                // QEMU exits if the migration stream is invalid.
                Err(error) => {
                    let log = log_tail(&self.directory(id).file("qemu.log"));
                    return Err(if log.is_empty() { error_chain(&error) } else { log });
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[async_trait]
impl Stateful for QemuDriver {
    async fn save(&self, id: InstanceId, name: Uuid, max_bytes: Option<u64>) -> Result<(), Error> {
        self.save_guest(id, name, max_bytes).await
    }

    async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let header = read_header(directory.to_owned()).await;
        let header = header.map_err(|error| Error::Host(format!("cannot read its saved memory: {error}")))?;
        Ok(header.map(|header| header.name))
    }

    async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error> {
        let result = remove_memory_file(directory.to_owned()).await;
        result.map_err(|error| Error::Host(format!("cannot delete its saved memory: {error}")))
    }
}
