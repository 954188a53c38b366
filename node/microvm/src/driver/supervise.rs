//! Background tasks for running microVMs: they handle the monitor's notices, update a resumed guest, and announce it on
//! its networks.
//!
//! The configuration share is a directory that the host exports to the guest agent. It holds the settings of the guest
//! API, which programs in the guest use to query the host, and the files rendered from the image's templates. The guest
//! agent installs these files at boot, and reboots the guest if it has installed cloud-init files.
//!
//! **Failure.** If a reboot notice is missed, the share is not updated. The guest agent then installs any cloud-init
//! files again, and reboots the guest once more.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::Event;
use basalt_driver::host::process::Process;
use basalt_model::InstanceId;
use basalt_runtime::{BoxError, Task, error_chain, fs, spawn};
use basalt_vm::agent::{cd, mark_templates_written, read_guest_api_access, set_clock};
use basalt_vmm::protocol::{Notice, Request};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::host::{Host, run_blocking};
use super::identity;

/// Marker file in the runtime directory: the guest's clock still shows the time at which its memory was saved.
pub(super) const CLOCK_BEHIND_MARKER: &str = "behind";
/// Delay between attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delays in milliseconds before each network announcement of a resumed guest. The announcement is repeated, because
/// the first packets may be lost.
const ANNOUNCEMENT_DELAYS_MS: [u64; 5] = [0, 50, 100, 250, 600];

/// The tasks for one run of a guest.
#[derive(Debug)]
struct GuestTasks {
    process: Process,
    supervision: Task<()>,
    announcements: Option<Task<()>>,
}

#[derive(Debug)]
pub(super) struct RunningGuests {
    host: Arc<Host>,
    /// Tells the agent that a guest's state may have changed.
    wakeups: mpsc::Sender<Event>,
    tasks: Mutex<BTreeMap<InstanceId, GuestTasks>>,
}

impl RunningGuests {
    pub(super) fn new(host: Arc<Host>, wakeups: mpsc::Sender<Event>) -> Self {
        RunningGuests { host, wakeups, tasks: Mutex::default() }
    }

    /// Supervises a guest until its monitor exits, unless it is already supervised. `saved_memory` is the file from
    /// which it has just resumed.
    pub(super) fn supervise(&self, id: InstanceId, process: Process, saved_memory: Option<Arc<File>>) {
        let mut tasks_by_instance = self.tasks.lock();
        if tasks_by_instance.get(&id).is_some_and(|tasks| tasks.process == process) {
            return;
        }
        tasks_by_instance.retain(|_, tasks| !tasks.supervision.is_finished());
        let host = Arc::clone(&self.host);
        let wakeups = self.wakeups.clone();
        let supervision = spawn("care for a microVM", async move {
            let work = async {
                tokio::join!(forward_monitor_notices(&host, &wakeups, id), update_resumed_guest(&host, id, process))
            };
            // Cancelling either arm is safe: the guest is gone.
            tokio::select! {
                _ = process.wait_for_exit() => {}
                _ = Box::pin(work) => {}
            }
            // The file was kept open until here, so that other VMs that resume from the same saved memory could map the
            // same file and share its pages.
            drop(saved_memory);
        });
        tasks_by_instance.insert(id, GuestTasks { process, supervision, announcements: None });
    }

    /// Notifies a guest's networks that it now runs here.
    pub(super) fn announce_on_networks(&self, id: InstanceId) {
        let monitor = self.host.monitor(id);
        let announce = async move {
            for delay in ANNOUNCEMENT_DELAYS_MS {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                // The guest may have stopped.
                let _ = monitor.execute("announce it", Request::Announce).await;
            }
        };
        if let Some(tasks) = self.tasks.lock().get_mut(&id) {
            tasks.announcements = Some(spawn("announce a microVM", announce));
        }
    }
}

/// Updates a resumed guest's identity, clock and guest API settings.
async fn update_resumed_guest(host: &Host, id: InstanceId, process: Process) {
    // A fork (a copy that resumes with the memory of its source) gets its own identity, or else is killed.
    identity::renew_or_kill(host, id, process).await;
    let clock_marker = host.directory(id).file(CLOCK_BEHIND_MARKER);
    if fs::exists(&clock_marker) {
        set_clock(id, || host.guest_agent(id).ok()).await;
        // The guest agent has not reread its configuration share since the memory was saved.
        let api_access =
            host.read_record(id).ok().and_then(|record| read_guest_api_access(&record.state_directory.join("config")));
        if let Some((agent, api_access)) = host.guest_agent(id).ok().zip(api_access)
            && let Err(error) = agent.set_access(&api_access).await
        {
            tracing::info!(instance = %id, error = error_chain(&error), "the guest API keeps its saved settings until the guest agent starts");
        }
        let _ = fs::remove_file(clock_marker);
    }
}

async fn forward_monitor_notices(host: &Host, wakeups: &mpsc::Sender<Event>, id: InstanceId) {
    loop {
        if let Ok(mut notices) = host.monitor(id).send(&Request::Watch, None).await {
            while let Ok(notice) = notices.next_notice().await {
                if let Notice::Rebooted { had_agent_started } = notice
                    && let Err(error) = update_share(host, id, had_agent_started).await
                {
                    tracing::warn!(instance = %id, error = error_chain(&*error), "the guest may write its template files again");
                }
                // Wake the host's agent after every notice. This includes a reboot, because it ends a kernel panic that
                // may have been reported. Sending fails only if there is no receiver, and then no one needs the event.
                let _ = wakeups.send(Event { id }).await;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Updates the guest agent's configuration share after a reboot, so that the guest agent does not install the same
/// template files again. `has_agent_started` says whether the guest agent had started before the reboot.
async fn update_share(host: &Host, id: InstanceId, has_agent_started: bool) -> Result<(), BoxError> {
    let record = host.read_record(id)?;
    let config_share = record.state_directory.join("config");
    run_blocking(move || mark_templates_written(&config_share, has_agent_started).map_err(io::Error::other)).await?;
    // The guest agent's CD, if the VM has one, holds a copy of the share.
    if record.hardware.disks.iter().any(|disk| disk.path == cd::image_path(&record.state_directory)) {
        cd::write(&*host.runner, &record.state_directory).await
    } else {
        Ok(())
    }
}
