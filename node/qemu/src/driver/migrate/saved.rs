//! Memory of machines on their volumes: see [`basalt_driver::Stateful`]. To QEMU, that is a move.
//!
//! ```text
//!   running machine == memory ==> file, and the machine is paused
//!   file == memory ==> new machine, paused --> the file is deleted --> it runs
//! ```
//! **Failure.** The machine runs while its file is written. If nobody takes what QEMU sends, because the disk is full or the
//! agent was killed, QEMU lets the machine run on by itself. A machine that cannot use its file has not run, and keeps it.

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

use super::{Description, receive, unfit, went_on};
use crate::driver::recorded::Hardware;
use crate::driver::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, Plugged};
use crate::memory;
use crate::qmp::{QmpError, QueryMigrate};
use write::Engine;

const SAVE: &str = "save its memory";
const LOAD: &str = "go on with its saved memory";
const FORGET: &str = "delete its saved memory";
/// What to do if a machine cannot use its memory.
const REMEDY: &str = "`start --stateless` gives up what it had in memory";
/// How often QEMU is asked how far it is.
const LOOK: Duration = Duration::from_millis(20);

/// The first line of a file.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    name: Uuid,
    machine: Description,
}

/// Reads the first line of a machine's file, if there is one.
async fn head(folder: PathBuf) -> io::Result<Option<Head>> {
    let read = move || match memory::open(&folder)? {
        None => Ok(None),
        Some((head, _)) => Ok(Some(serde_json::from_str(&head)?)),
    };
    spawn_blocking("read saved memory", read).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

async fn remove(folder: PathBuf) -> io::Result<()> {
    let removed = spawn_blocking("delete saved memory", move || memory::remove(&folder)).await;
    removed.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

/// Names a disk that is not saved with the machine, and that would not match its memory after a while.
fn changing_disk(devices: &Devices) -> Option<&str> {
    let changes =
        |held: &&Plugged| matches!(&held.device, Device::Drive(drive) if drive.name != "root" && !drive.readonly);
    devices.plugged.iter().find(changes).map(|held| held.device.name())
}

/// The folder of a machine's own volume, from the one for its state.
fn volume(state: &Path) -> &Path {
    state.parent().unwrap_or(state)
}

/// Sends a file to QEMU.
fn feed(folder: &Path, mut engine: UnixStream) -> io::Result<()> {
    let (_, mut memory) = memory::open(folder)?.ok_or(io::ErrorKind::NotFound)?;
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
        let machine = self.describe_guest(id, "its memory cannot be saved").await?;
        if let Some(disk) = machine.machine.devices.as_ref().and_then(changing_disk) {
            return Err(cannot(format!("disk {disk} would not match it any more: make it read-only, or remove it")));
        }
        let folder = machine.machine.state.clone();
        let head = serde_json::to_string(&Head { name, machine }).map_err(|error| Error::Host(error.to_string()))?;
        let engine = Engine { id, folder: self.folder(id), process };
        self.listeners.leave(id);
        let saved = engine.write(folder.clone(), head, limit).await;
        if saved.is_err() {
            if let Err(error) = remove(folder).await {
                tracing::warn!(instance = %id, %error, "cannot remove what was written of its memory");
            }
            // QEMU has resumed it, but it may lack a device that was taken out.
            if let Err(error) = self.stay_guest(id).await {
                tracing::error!(instance = %id, %error, "cannot resume the machine, whose memory could not be saved");
            }
        }
        saved
    }

    /// Deletes the saved memory of a machine that is about to run: it would not match its disk any more.
    pub(in crate::driver) async fn forget_memory(&self, id: InstanceId) -> Result<(), Error> {
        let Ok(record) = self.host.machine_record(id) else { return Ok(()) };
        match memory::exists(&record.state).map_err(step(id, FORGET))? {
            true => remove(record.state).await.map_err(step(id, FORGET)),
            false => Ok(()),
        }
    }

    /// What a machine is made from whose memory was saved. `None` if there is none.
    pub(in crate::driver) async fn saved_guest(
        &self,
        guest: &GuestSpec,
    ) -> Result<Option<(GuestSpec, Hardware)>, Error> {
        let folder = guest.machine()?.state.clone();
        let refuse = |why: String| format!("it cannot go on with its saved memory: {why}. {REMEDY}");
        let found = head(folder.clone()).await.map_err(|error| Error::Unsupported(refuse(error.to_string())))?;
        let Some(Head { machine: there, .. }) = found else { return Ok(None) };
        let here = self.description(there.machine.clone(), String::new()).await?;
        if let Some(why) = unfit(&there, &here) {
            // Another member may have what this one lacks.
            return Err(Error::Host(refuse(why)));
        }
        let saved = there.machine.devices.as_ref().ok_or_else(|| Error::Unsupported(refuse("no devices".into())))?;
        let own = Device::each(guest, saved.revision).map(|(_, device)| device).collect::<Result<Vec<_>, _>>()?;
        let volumes = (volume(&there.machine.state), volume(&folder));
        let devices = Devices::as_saved(saved, own, volumes);
        let devices = devices.map_err(|why| Error::Unsupported(refuse(why.to_string())))?;
        there.resumed(guest, devices, Some(folder)).map(Some)
    }

    /// Gives a new machine the memory in the folder. It is paused after that.
    pub(in crate::driver) async fn load_memory(&self, id: InstanceId, folder: PathBuf) -> Result<(), Error> {
        let (theirs, ours) = UnixStream::pair().map_err(step(id, LOAD))?;
        let theirs = File::from(OwnedFd::from(theirs));
        let begun = async { receive::begin(&mut self.qmp(id).await?, &theirs).await };
        begun.await.map_err(qmp_error(id, LOAD))?;
        drop(theirs);
        let (fed, loaded) = tokio::join!(spawn_blocking(LOAD, move || feed(&folder, ours)), self.until_loaded(id));
        let fed = fed.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        let why = match (loaded, fed) {
            (Ok(()), _) => return Ok(()),
            // If QEMU has ended first, it knows why.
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
                    if went_on(seen, "completed")?.is_none() {
                        return Ok(());
                    }
                }
                Err(QmpError::Timeout { .. }) => {}
                // QEMU ends if what it receives makes no sense to it.
                Err(error) => {
                    let log = log_tail(&self.folder(id).file("qemu.log"));
                    return Err(if log.is_empty() { chain(&error) } else { log });
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

#[async_trait]
impl Stateful for QemuDriver {
    async fn save(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error> {
        self.save_guest(id, name, limit).await
    }

    async fn saved(&self, folder: &Path) -> Result<Option<Uuid>, Error> {
        let found = head(folder.to_owned()).await;
        let found = found.map_err(|error| Error::Host(format!("cannot read its saved memory: {error}")))?;
        Ok(found.map(|head| head.name))
    }

    async fn forget(&self, folder: &Path) -> Result<(), Error> {
        let removed = remove(folder.to_owned()).await;
        removed.map_err(|error| Error::Host(format!("cannot delete its saved memory: {error}")))
    }
}
