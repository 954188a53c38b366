//! Memory of VMs on their volumes: see [`basalt_driver::Stateful`], and [`crate::saved`] for the files.
//!
//! **Failure.** The guest is paused while its file is written. If the agent is killed meanwhile, the next agent resumes
//! the guest, and the file is never used. A VM that cannot restore its file has not run, and keeps the file.

use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::host::step;
use basalt_driver::{Error, GuestSpec, State, Stateful};
use basalt_model::InstanceId;
use basalt_model::instance::Engine;
use basalt_vmm::protocol::Request;
use uuid::Uuid;

use super::host::blocking;
use super::start::{Plan, REMEDY, Source};
use super::{MicroDriver, identity};
use crate::hardware::Hardware;
use crate::saved::{self, Description, Head};

const SAVE: &str = "save its memory";
async fn head(directory: &Path) -> std::io::Result<Option<Head>> {
    let directory = directory.to_owned();
    blocking(move || saved::head(&directory)).await
}

impl MicroDriver {
    /// Describes a VM that runs, or is paused.
    pub(super) async fn description(&self, id: InstanceId) -> Result<Description, Error> {
        self.running(id).await?;
        Ok(Description {
            engine: Engine::Vmm.as_str().to_owned(),
            identity: if identity::is_pending(&self.host.directory(id)) { None } else { Some(id) },
            processor: self.host.monitor(id).ask("describe it", Request::Processor).await?,
            hardware: self.host.record(id)?.hardware,
        })
    }

    /// Returns the plan to resume from saved memory, or `None` if there is none. `now` is the hardware for a normal
    /// boot.
    pub(super) async fn saved_plan(&self, guest: &GuestSpec, now: &Hardware) -> Result<Option<Plan>, Error> {
        let directory = guest.vm()?.state.clone();
        let refuse = |why: String| format!("it cannot restore its saved memory: {why}. {REMEDY}");
        let unread = |error: std::io::Error| Error::Unsupported(refuse(error.to_string()));
        let Some(Head { content, vm, .. }) = head(&directory).await.map_err(unread)? else { return Ok(None) };
        if let Some(why) = vm.processor.missing(&self.offer().await?.1.processor) {
            // Another member may have what is missing on this one.
            return Err(Error::Host(refuse(format!("on this member, {why}"))));
        }
        let is_copy = vm.identity != Some(guest.id);
        let hardware = now.like(&vm.hardware, is_copy).map_err(|why| Error::Unsupported(refuse(why)))?;
        let shared = Arc::clone(&self.host.shared);
        let open =
            move || if is_copy { shared.open(&directory, content) } else { saved::open(&directory).map(Arc::new) };
        Ok(Some(Plan { hardware, source: Source::File(blocking(open).await.map_err(unread)?), is_copy }))
    }

    async fn write_memory(&self, id: InstanceId, head: Head, limit: Option<u64>) -> Result<(), Error> {
        let directory = self.host.record(id)?.state;
        let place = directory.clone();
        let file = blocking(move || saved::begin(&place)).await.map_err(step(id, SAVE))?;
        self.host.monitor(id).request_with_file::<()>(SAVE, Request::Save { limit }, Some(file.as_fd())).await?;
        blocking(move || saved::commit(&directory, &head)).await.map_err(step(id, SAVE))
    }
}

#[async_trait]
impl Stateful for MicroDriver {
    async fn save(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error> {
        let cannot = |why: String| Err(Error::Unsupported(format!("its memory cannot be saved: {why}")));
        if self.state(id, self.running(id).await?).await.0 == State::Frozen {
            return cannot("it is paused: resume it first".into());
        }
        let vm = self.description(id).await?;
        if let Some(disk) = vm.hardware.disks.iter().skip(1).find(|disk| !disk.readonly) {
            return cannot(format!("disk {} would no longer match it: make it read-only, or remove it", disk.name));
        }
        let saved = self.write_memory(id, Head { name, content: Uuid::new_v4(), vm }, limit).await;
        if saved.is_err()
            && let Err(error) = self.resume_guest(id).await
        {
            tracing::error!(instance = %id, %error, "cannot resume the VM after failing to save its memory");
        }
        saved
    }

    async fn saved(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let found =
            head(directory).await.map_err(|error| Error::Host(format!("cannot read its saved memory: {error}")))?;
        Ok(found.map(|head| head.name))
    }

    async fn forget(&self, directory: &Path) -> Result<(), Error> {
        let directory = directory.to_owned();
        blocking(move || saved::remove(&directory))
            .await
            .map_err(|error| Error::Host(format!("cannot delete its saved memory: {error}")))
    }
}
