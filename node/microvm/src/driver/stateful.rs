//! Saves the memory of microVMs on their volumes, and restores it: see [`basalt_driver::Stateful`], and
//! [`crate::saved`] for the files.
//!
//! A copy of a VM may resume from the saved memory of the original. Its guest then has the original's identity (host
//! name, machine ID and addresses) until a script in the guest has changed it.
//!
//! **Failure.** The guest is paused while its memory file is written. If the agent is killed meanwhile, the next agent
//! resumes the guest, and the file is never used. If a VM fails to resume from its file, the guest has not run, so the
//! file is still valid and is kept.

use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec, State, Stateful};
use basalt_model::InstanceId;
use basalt_model::instance::Engine;
use basalt_vmm::protocol::Request;
use uuid::Uuid;

use super::host::run_blocking;
use super::start::{DISCARD_MEMORY_HINT, MemorySource, StartPlan};
use super::{MicroDriver, identity};
use crate::hardware::Hardware;
use crate::saved::{self, Description, Header};

const SAVE_STEP: &str = "save its memory";

async fn read_header(directory: &Path) -> std::io::Result<Option<Header>> {
    let directory = directory.to_owned();
    run_blocking(move || saved::read_header(&directory)).await
}

impl MicroDriver {
    /// Returns what another monitor must know to resume a VM that runs, or is paused.
    pub(super) async fn describe_running_vm(&self, id: InstanceId) -> Result<Description, Error> {
        self.require_running(id).await?;
        Ok(Description {
            engine: Engine::Vmm.as_str().to_owned(),
            // The instance whose identity the guest has; `None` for a copy that still has the original's identity.
            identity_instance_id: if identity::is_pending(&self.host.directory(id)) { None } else { Some(id) },
            processor: self.host.monitor(id).request("describe it", Request::DescribeProcessor).await?,
            hardware: self.host.read_record(id)?.hardware,
        })
    }

    /// Returns the plan to resume from saved memory, or `None` if the VM has no saved memory. `boot_hardware` is the
    /// virtual hardware that the VM would get at a normal boot.
    pub(super) async fn plan_from_saved_memory(
        &self,
        guest: &GuestSpec,
        boot_hardware: &Hardware,
    ) -> Result<Option<StartPlan>, Error> {
        let directory = guest.vm()?.state_directory.clone();
        let refusal_message =
            |reason: String| format!("it cannot restore its saved memory: {reason}. {DISCARD_MEMORY_HINT}");
        let unreadable_error = |error: std::io::Error| Error::Unsupported(refusal_message(error.to_string()));
        let Some(Header { content_id, vm_description: description, .. }) =
            read_header(&directory).await.map_err(unreadable_error)?
        else {
            return Ok(None);
        };
        let (_vmm_path, host_capabilities) = self.probe_vmm_once().await?;
        if let Some(reason) = description.processor.describe_missing_features(&host_capabilities.processor) {
            // This is a host error, because another member may be able to resume the VM.
            return Err(Error::Host(refusal_message(format!("on this member, {reason}"))));
        }
        let is_copy = description.identity_instance_id != Some(guest.id);
        let hardware = boot_hardware
            .adapt_to_saved(&description.hardware, is_copy)
            .map_err(|reason| Error::Unsupported(refusal_message(reason)))?;
        // Copies that resume from the same content share one open memory file.
        let shared_files = Arc::clone(&self.host.shared_memory);
        let open_memory = move || {
            if is_copy { shared_files.open(&directory, content_id) } else { saved::open(&directory).map(Arc::new) }
        };
        Ok(Some(StartPlan {
            hardware,
            memory_source: MemorySource::SavedFile(run_blocking(open_memory).await.map_err(unreadable_error)?),
            is_copy,
        }))
    }

    async fn write_memory(&self, id: InstanceId, header: Header, max_bytes: Option<u64>) -> Result<(), Error> {
        let state_directory_for_commit = self.host.read_record(id)?.state_directory;
        let state_directory = state_directory_for_commit.clone();
        let file = run_blocking(move || saved::create_memory_file(&state_directory))
            .await
            .map_err(step_error(id, SAVE_STEP))?;
        self.host
            .monitor(id)
            .request_with_file::<()>(SAVE_STEP, Request::Save { max_bytes }, Some(file.as_fd()))
            .await?;
        run_blocking(move || saved::commit(&state_directory_for_commit, &header))
            .await
            .map_err(step_error(id, SAVE_STEP))
    }
}

#[async_trait]
impl Stateful for MicroDriver {
    async fn save(&self, id: InstanceId, name: Uuid, max_bytes: Option<u64>) -> Result<(), Error> {
        let refuse = |reason: String| Err(Error::Unsupported(format!("its memory cannot be saved: {reason}")));
        let (state, _) = self.query_state(id, self.require_running(id).await?).await;
        if state == State::Frozen {
            return refuse("it is paused: resume it first".into());
        }
        let description = self.describe_running_vm(id).await?;
        // Another writable disk could change, and then no longer match the saved memory. The first disk is exempt: it
        // is the root disk, on whose volume the memory is saved.
        if let Some(disk) = description.hardware.disks.iter().skip(1).find(|disk| !disk.readonly) {
            return refuse(format!("disk {} would no longer match it: make it read-only, or remove it", disk.name));
        }
        // `name` is the agent's id for the saved memory and may be reused; `content_id` is unique to this save.
        let result = self
            .write_memory(id, Header { name, content_id: Uuid::new_v4(), vm_description: description }, max_bytes)
            .await;
        if result.is_err()
            && let Err(error) = self.resume_guest(id).await
        {
            tracing::error!(instance = %id, %error, "cannot resume the VM after failing to save its memory");
        }
        result
    }

    async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let header = read_header(directory)
            .await
            .map_err(|error| Error::Host(format!("cannot read its saved memory: {error}")))?;
        Ok(header.map(|header| header.name))
    }

    async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error> {
        let directory = directory.to_owned();
        run_blocking(move || saved::remove(&directory))
            .await
            .map_err(|error| Error::Host(format!("cannot delete its saved memory: {error}")))
    }
}
