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
use basalt_driver::host::step;
use basalt_driver::{Error, GuestSpec, State, Stateful};
use basalt_model::InstanceId;
use basalt_runtime::{chain, spawn_blocking};
use basalt_vm::launch::log_tail;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::multifd::Endpoint;
use super::send::Afterwards;
use super::{Description, progress_unless_in_state, receive};
use crate::driver::recorded::Hardware;
use crate::driver::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, Plugged};
use crate::memory;
use crate::qmp::{QmpError, QueryMigrate};
use write::Engine;

const SAVE: &str = "save its memory";
const LOAD: &str = "restore its saved memory";
const FORGET: &str = "delete its saved memory";
/// What to do if a VM cannot use its memory.
const REMEDY: &str = "`start --stateless` discards its saved memory";
/// Interval at which QEMU's progress is queried.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The first line of a file.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    name: Uuid,
    #[serde(rename = "machine")]
    vm: Description,
}

/// Reads the first line of a VM's file, if there is one.
async fn head(directory: PathBuf) -> io::Result<Option<Head>> {
    let read = move || match memory::open(&directory)? {
        None => Ok(None),
        Some((head, _)) => Ok(Some(serde_json::from_str(&head)?)),
    };
    spawn_blocking("read saved memory", read).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

async fn remove(directory: PathBuf) -> io::Result<()> {
    let removed = spawn_blocking("delete saved memory", move || memory::remove(&directory)).await;
    removed.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

/// Returns the name of a writable disk that is not saved with the VM, and could later differ from the saved memory.
fn changing_disk(devices: &Devices) -> Option<&str> {
    let changes = |attached: &&Plugged| matches!(&attached.device, Device::Drive(drive) if drive.name != "root" && !drive.readonly);
    devices.plugged.iter().find(changes).map(|attached| attached.device.name())
}

/// Returns the directory of a VM's root volume, given its state directory.
fn volume(state: &Path) -> &Path {
    state.parent().unwrap_or(state)
}

/// Sends a file to QEMU.
fn feed(directory: &Path, mut engine: UnixStream) -> io::Result<()> {
    let (_, mut memory) = memory::open(directory)?.ok_or(io::ErrorKind::NotFound)?;
    io::copy(&mut memory, &mut engine)?;
    engine.flush()
}

impl QemuDriver {
    async fn save_guest(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error> {
        let process = self.running(id).await?;
        let cannot = |why: String| Error::Unsupported(format!("its memory cannot be saved: {why}"));
        if self.state(id, process).await.0 == State::Frozen {
            return Err(cannot("it is paused: resume it first".into()));
        }
        let vm = self.describe_guest(id, "its memory cannot be saved").await?;
        if let Some(disk) = vm.vm.devices.as_ref().and_then(changing_disk) {
            return Err(cannot(format!("disk {disk} would no longer match it: make it read-only, or remove it")));
        }
        let directory = vm.vm.state.clone();
        let head = serde_json::to_string(&Head { name, vm }).map_err(|error| Error::Host(error.to_string()))?;
        let _allocation = self.reserve_memory(id).await?;
        let engine = Engine { id, directory: self.directory(id), process };
        self.listeners.leave(id);
        let saved = engine.write(directory.clone(), head, limit).await;
        if saved.is_err() {
            if let Err(error) = remove(directory).await {
                tracing::warn!(instance = %id, %error, "cannot remove the saved memory that was written so far");
            }
            // QEMU has resumed the VM, but a device that was unplugged may be missing.
            if let Err(error) = self.stay_guest(id, Afterwards::Running).await {
                tracing::error!(instance = %id, %error, "cannot resume the VM after failing to save its memory");
            }
        }
        saved
    }

    /// Deletes the saved memory of a VM that is about to run: it would not match its disk any more.
    pub(in crate::driver) async fn forget_memory(&self, id: InstanceId) -> Result<(), Error> {
        let Ok(record) = self.host.vm_record(id) else { return Ok(()) };
        if memory::exists(&record.state).map_err(step(id, FORGET))? {
            remove(record.state).await.map_err(step(id, FORGET))
        } else {
            Ok(())
        }
    }

    /// Returns the spec and hardware for resuming a VM from its saved memory. `None` if there is no saved memory.
    pub(in crate::driver) async fn saved_guest(
        &self,
        guest: &GuestSpec,
    ) -> Result<Option<(GuestSpec, Hardware)>, Error> {
        let directory = guest.vm()?.state.clone();
        let refuse = |why: String| format!("it cannot restore its saved memory: {why}. {REMEDY}");
        let found = head(directory.clone()).await.map_err(|error| Error::Unsupported(refuse(error.to_string())))?;
        let Some(Head { vm: there, .. }) = found else { return Ok(None) };
        if let Some(why) = self.obstacle(&there).await? {
            // Another member may have what is missing on this one.
            return Err(Error::Host(refuse(why)));
        }
        let saved = there.vm.devices.as_ref().ok_or_else(|| Error::Unsupported(refuse("no devices".into())))?;
        let own = Device::each(guest, saved.revision).map(|(_, device)| device).collect::<Result<Vec<_>, _>>()?;
        let devices = Devices::as_saved(saved, own, volume(&there.vm.state), volume(&directory));
        let devices = devices.map_err(|why| Error::Unsupported(refuse(why.to_string())))?;
        there.resumed(guest, devices, Some(directory)).map(Some)
    }

    /// Loads the saved memory in `directory` into a new VM, which is paused afterwards.
    pub(in crate::driver) async fn load_memory(&self, id: InstanceId, directory: PathBuf) -> Result<(), Error> {
        let (theirs, ours) = UnixStream::pair().map_err(step(id, LOAD))?;
        let theirs = File::from(OwnedFd::from(theirs));
        let begun = async { receive::begin(&mut self.qmp(id).await?, Endpoint::Socket(theirs)).await };
        begun.await.map_err(qmp_error(id, LOAD))?;
        let (fed, loaded) = tokio::join!(spawn_blocking(LOAD, move || feed(&directory, ours)), self.until_loaded(id));
        let fed = fed.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        let why = match (loaded, fed) {
            (Ok(()), _) => return Ok(()),
            // A broken pipe means that QEMU exited first, and then QEMU's error is the cause.
            (Err(_), Err(error)) if !matches!(error.kind(), BrokenPipe | ConnectionReset) => error.to_string(),
            (Err(why), _) => why,
        };
        Err(Error::Step { id, doing: LOAD, detail: format!("{why}. {REMEDY}"), source: None })
    }

    async fn until_loaded(&self, id: InstanceId) -> Result<(), String> {
        loop {
            let asked = async { self.qmp(id).await?.run(&QueryMigrate {}).await };
            match asked.await {
                Ok(seen) => {
                    if progress_unless_in_state(seen, "completed")?.is_none() {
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

    async fn saved(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let found = head(directory.to_owned()).await;
        let found = found.map_err(|error| Error::Host(format!("cannot read its saved memory: {error}")))?;
        Ok(found.map(|head| head.name))
    }

    async fn forget(&self, directory: &Path) -> Result<(), Error> {
        let removed = remove(directory.to_owned()).await;
        removed.map_err(|error| Error::Host(format!("cannot delete its saved memory: {error}")))
    }
}
