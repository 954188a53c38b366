//! What is done for a guest while it runs.
//!
//! **Failure.** A reboot that is missed costs the guest one more, if its image has files for cloud-init.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use basalt_driver::Event;
use basalt_driver::host::process::Process;
use basalt_model::InstanceId;
use basalt_runtime::{BoxError, Task, chain, fs, spawn};
use basalt_vm::agent::{cd, mark_templates_written, read_access, set_clock};
use basalt_vmm::protocol::{Notice, Request};
use tokio::sync::mpsc;

use super::host::{Host, blocking};
use super::identity;

/// A file in the runtime directory of a guest whose clock still stands where its memory was saved.
pub(super) const BEHIND: &str = "behind";
/// Delay between attempts to connect.
const RETRY: Duration = Duration::from_secs(1);
/// Delays before each announcement of a guest that has come here, in milliseconds: the first ones may be lost.
const ANNOUNCEMENTS: [u64; 5] = [0, 50, 100, 250, 600];

/// The tasks for one run of a guest.
#[derive(Debug)]
struct Carer {
    process: Process,
    care: Task<()>,
    welcome: Option<Task<()>>,
}

#[derive(Debug)]
pub(super) struct Carers {
    host: Arc<Host>,
    wakeups: mpsc::Sender<Event>,
    all: Mutex<BTreeMap<InstanceId, Carer>>,
}

impl Carers {
    pub(super) fn new(host: Arc<Host>, wakeups: mpsc::Sender<Event>) -> Self {
        Carers { host, wakeups, all: Mutex::default() }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<InstanceId, Carer>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks after a guest until its monitor ends, unless that is done already. `memory` is the saved memory that it has just got.
    pub(super) fn look_after(&self, id: InstanceId, process: Process, memory: Option<Arc<File>>) {
        let mut all = self.all();
        if all.get(&id).is_some_and(|carer| carer.process == process) {
            return;
        }
        all.retain(|_, carer| !carer.care.is_finished());
        let host = Arc::clone(&self.host);
        let wakeups = self.wakeups.clone();
        let care = spawn("care for a microVM", async move {
            let work = async { tokio::join!(listen(&host, &wakeups, id), catch_up(&host, id, process)) };
            // Neither arm loses anything: the guest is gone.
            tokio::select! {
                _ = process.ended() => {}
                _ = Box::pin(work) => {}
            }
            // Until here, other copies get the same.
            drop(memory);
        });
        all.insert(id, Carer { process, care, welcome: None });
    }

    /// Notifies a guest's networks that it now runs here.
    pub(super) fn welcome(&self, id: InstanceId) {
        let monitor = self.host.monitor(id);
        let announce = async move {
            for delay in ANNOUNCEMENTS {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                // It may have ended.
                let _ = monitor.notify("announce it", Request::Announce).await;
            }
        };
        if let Some(carer) = self.all().get_mut(&id) {
            carer.welcome = Some(spawn("announce a microVM", announce));
        }
    }
}

/// Notifies a guest of what changed while its memory was saved.
async fn catch_up(host: &Host, id: InstanceId, process: Process) {
    identity::renew(host, id, process).await;
    let behind = host.directory(id).file(BEHIND);
    if fs::exists(&behind) {
        set_clock(id, || host.agent(id).ok()).await;
        // Its agent has not read its share again.
        let access = host.record(id).ok().and_then(|record| read_access(&record.state.join("config")));
        if let Some((agent, access)) = host.agent(id).ok().zip(access)
            && let Err(error) = agent.set_access(&access).await
        {
            tracing::info!(instance = %id, error = chain(&error), "the guest API keeps its saved settings until the guest agent starts");
        }
        let _ = fs::remove_file(behind);
    }
}

async fn listen(host: &Host, wakeups: &mpsc::Sender<Event>, id: InstanceId) {
    loop {
        if let Ok(mut notices) = host.monitor(id).send(&Request::Watch, None).await {
            while let Ok(notice) = notices.notice().await {
                if let Notice::Rebooted { agent_began } = notice
                    && let Err(error) = update_share(host, id, agent_began).await
                {
                    tracing::warn!(instance = %id, error = chain(&*error), "the guest may write its template files again");
                }
                // A reboot ends a panic. Without a receiver, no one needs the event.
                let _ = wakeups.send(Event { id }).await;
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Keeps the agent of a guest that reboots from taking the files of this start for new ones.
async fn update_share(host: &Host, id: InstanceId, agent_began: bool) -> Result<(), BoxError> {
    let record = host.record(id)?;
    let share = record.state.join("config");
    blocking(move || mark_templates_written(&share, agent_began).map_err(io::Error::other)).await?;
    if record.hardware.disks.iter().any(|disk| disk.path == cd::image(&record.state)) {
        cd::write(&*host.runner, &record.state).await
    } else {
        Ok(())
    }
}
