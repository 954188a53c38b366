//! Saves the memory of VMs on their volumes: see [`basalt_driver::Stateful`]. QEMU treats this as a migration.
//!
//! ```text
//!   running VM == memory ==> file, and the VM is paused
//!   file == memory ==> new VM, paused --> the file is deleted --> it runs
//! ```
//! **Failure.** The VM runs while its file is written. If the stream is not read, because the disk is full or the agent
//! was killed, QEMU lets the VM continue. A VM that fails to load its file has not run, and keeps the file.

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
use basalt_runtime::{chain, spawn_blocking};
use basalt_vm::launch::log_tail;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::multifd::Endpoint;
use super::send::StateAfterAbort;
use super::{Description, progress_unless_in_state, receive};
use crate::driver::recorded::Hardware;
use crate::driver::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, PluggedDevice};
use crate::memory;
use crate::qmp::{QmpError, QueryMigrate};
use write::MemoryWriter;

const SAVE_STEP: &str = "save its memory";
const LOAD_STEP: &str = "restore its saved memory";
const DELETE_STEP: &str = "delete its saved memory";
/// What to do if a VM cannot use its memory.
const DISCARD_MEMORY_HINT: &str = "`start --stateless` discards its saved memory";
/// Interval at which QEMU's progress is queried.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The first line of a file.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    name: Uuid,
    #[serde(rename = "machine")]
    vm: Description,
}

/// Reads the first line of a VM's file, if there is one.
async fn read_header(directory: PathBuf) -> io::Result<Option<Header>> {
    let read = move || match memory::open(&directory)? {
        None => Ok(None),
        Some((head, _)) => Ok(Some(serde_json::from_str(&head)?)),
    };
    spawn_blocking("read saved memory", read).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

async fn remove_memory_file(directory: PathBuf) -> io::Result<()> {
    let removed = spawn_blocking("delete saved memory", move || memory::remove(&directory)).await;
    removed.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

/// Returns the name of a writable disk that is not saved with the VM, and could later differ from the saved memory.
fn writable_non_root_disk(devices: &Devices) -> Option<&str> {
    let is_writable_non_root = |attached: &&PluggedDevice| matches!(&attached.device, Device::Drive(drive) if drive.name != "root" && !drive.readonly);
    devices.plugged.iter().find(is_writable_non_root).map(|attached| attached.device.name())
}

/// Returns the directory of a VM's root volume, given its state directory.
fn root_volume_directory(state: &Path) -> &Path {
    state.parent().unwrap_or(state)
}

/// Sends a file to QEMU.
fn send_file_to_qemu(directory: &Path, mut qemu_socket: UnixStream) -> io::Result<()> {
    let (_, mut memory) = memory::open(directory)?.ok_or(io::ErrorKind::NotFound)?;
    io::copy(&mut memory, &mut qemu_socket)?;
    qemu_socket.flush()
}

impl QemuDriver {
    async fn save_guest(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error> {
        let process = self.require_running(id).await?;
        let cannot_save_error = |why: String| Error::Unsupported(format!("its memory cannot be saved: {why}"));
        if self.query_state(id, process).await.0 == State::Frozen {
            return Err(cannot_save_error("it is paused: resume it first".into()));
        }
        let vm = self.describe_guest(id, "its memory cannot be saved").await?;
        if let Some(disk) = vm.vm.devices.as_ref().and_then(writable_non_root_disk) {
            return Err(cannot_save_error(format!(
                "disk {disk} would no longer match it: make it read-only, or remove it"
            )));
        }
        let directory = vm.vm.state.clone();
        let head = serde_json::to_string(&Header { name, vm }).map_err(|error| Error::Host(error.to_string()))?;
        let _allocation = self.reserve_memory(id).await?;
        let writer = MemoryWriter { id, directory: self.directory(id), process };
        self.event_listeners.stop(id);
        let saved = writer.write(directory.clone(), head, limit).await;
        if saved.is_err() {
            if let Err(error) = remove_memory_file(directory).await {
                tracing::warn!(instance = %id, %error, "cannot remove the saved memory that was written so far");
            }
            // QEMU has resumed the VM, but a device that was unplugged may be missing.
            if let Err(error) = self.abort_migration(id, StateAfterAbort::Running).await {
                tracing::error!(instance = %id, %error, "cannot resume the VM after failing to save its memory");
            }
        }
        saved
    }

    /// Deletes the saved memory of a VM that is about to run: it would not match its disk any more.
    pub(in crate::driver) async fn delete_saved_memory(&self, id: InstanceId) -> Result<(), Error> {
        let Ok(record) = self.host.read_vm_record(id) else { return Ok(()) };
        if memory::exists(&record.state).map_err(step_error(id, DELETE_STEP))? {
            remove_memory_file(record.state).await.map_err(step_error(id, DELETE_STEP))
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
        let refusal_message = |why: String| format!("it cannot restore its saved memory: {why}. {DISCARD_MEMORY_HINT}");
        let header = read_header(directory.clone())
            .await
            .map_err(|error| Error::Unsupported(refusal_message(error.to_string())))?;
        let Some(Header { vm: description, .. }) = header else { return Ok(None) };
        if let Some(why) = self.find_resume_obstacle(&description).await? {
            // Another member may have what is missing on this one.
            return Err(Error::Host(refusal_message(why)));
        }
        let saved =
            description.vm.devices.as_ref().ok_or_else(|| Error::Unsupported(refusal_message("no devices".into())))?;
        let configured_devices =
            Device::list_for_guest(guest, saved.revision).map(|(_, device)| device).collect::<Result<Vec<_>, _>>()?;
        let devices = Devices::arrange_as_saved(
            saved,
            configured_devices,
            root_volume_directory(&description.vm.state),
            root_volume_directory(&directory),
        );
        let devices = devices.map_err(|why| Error::Unsupported(refusal_message(why.to_string())))?;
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
        let (send_result, loaded) = tokio::join!(
            spawn_blocking(LOAD_STEP, move || send_file_to_qemu(&directory, agent_end)),
            self.wait_until_loaded(id)
        );
        let send_result = send_result.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        let why = match (loaded, send_result) {
            (Ok(()), _) => return Ok(()),
            // A broken pipe means that QEMU exited first, and then QEMU's error is the cause.
            (Err(_), Err(error)) if !matches!(error.kind(), BrokenPipe | ConnectionReset) => error.to_string(),
            (Err(why), _) => why,
        };
        Err(Error::Step { id, doing: LOAD_STEP, detail: format!("{why}. {DISCARD_MEMORY_HINT}"), source: None })
    }

    async fn wait_until_loaded(&self, id: InstanceId) -> Result<(), String> {
        loop {
            let query = async { self.connect_qmp(id).await?.run(&QueryMigrate {}).await };
            match query.await {
                Ok(migration) => {
                    if progress_unless_in_state(migration, "completed")?.is_none() {
                        return Ok(());
                    }
                }
                Err(QmpError::Timeout { .. }) => {}
                // QEMU exits if the migration stream is invalid.
                Err(error) => {
                    let log = log_tail(&self.directory(id).file("qemu.log"));
                    return Err(if log.is_empty() { chain(&error) } else { log });
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[async_trait]
impl Stateful for QemuDriver {
    async fn save(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error> {
        self.save_guest(id, name, limit).await
    }

    async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let header = read_header(directory.to_owned()).await;
        let header = header.map_err(|error| Error::Host(format!("cannot read its saved memory: {error}")))?;
        Ok(header.map(|head| head.name))
    }

    async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error> {
        let removed = remove_memory_file(directory.to_owned()).await;
        removed.map_err(|error| Error::Host(format!("cannot delete its saved memory: {error}")))
    }
}
