//! A fake instance driver for tests: no real guests exist, but every answer is what a real driver would return.
//!
//! ```text
//!   FakeHost    guests, scripted failures, call counts    outlives its drivers
//!      ^
//!   FakeDriver  implements `InstanceDriver`               a test creates a new one to simulate an agent restart
//! ```
//!
//! A `FakeHost` can store its guests in a directory, so that they also survive a restart of the process.
//!
//! **Invariants.** A later driver on the same [`FakeHost`] finds what `prepare` and `start` stored. A scripted failure
//! happens once, either before the operation takes effect or after it (a call that reports a failure but has taken
//! effect).
//!
//! **Failure.** If the host is stored in a directory, its I/O errors are reported as `Error::Host`.

mod directory;
mod host;
mod memory;
mod process;
// What the fake host stores for one instance.
mod slot;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::instance::{Engine, StopMode};
use basalt_model::{Generation, InstanceId};
use parking_lot::Mutex;
use tokio::sync::mpsc;

pub use self::slot::Op;
pub use host::FakeHost;

use crate::{
    Disk, Error, Event, ExecRequest, GuestAccess, GuestIo, GuestProcess, GuestSpec, GuestStatus, InstanceDriver, Links,
    Probe, State, Stateful, Usage,
};
use slot::Guest;

/// Capacity of the event queue; more than any test has instances.
const EVENT_QUEUE_CAPACITY: usize = 4096;

/// Driver for the guests of a [`FakeHost`].
#[derive(Debug)]
pub struct FakeDriver {
    host: Arc<FakeHost>,
    engine: Engine,
    events: Mutex<Option<mpsc::Receiver<Event>>>,
}

impl FakeDriver {
    /// A container driver on `host`. Only the newest driver receives the host's events.
    pub fn new(host: Arc<FakeHost>) -> Self {
        Self::for_engine(host, Engine::Lxc)
    }

    /// Like [`Self::new`], standing in for `engine`.
    pub fn for_engine(host: Arc<FakeHost>, engine: Engine) -> Self {
        let (sender, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        host.listen(sender);
        FakeDriver { host, engine, events: Mutex::new(Some(receiver)) }
    }

    /// The host that this driver runs on.
    pub fn host(&self) -> &Arc<FakeHost> {
        &self.host
    }

    /// Runs one operation: counts and delays it, and fails before or after `change` if so scripted.
    async fn run_operation<T>(
        &self,
        id: InstanceId,
        op: Op,
        change: impl FnOnce(&mut Option<Guest>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.begin_operation(id, op).await?;
        self.host.change_guest(id, op, change)
    }

    async fn begin_operation(&self, id: InstanceId, op: Op) -> Result<(), Error> {
        let delay = self.host.delay(op);
        if delay > Duration::ZERO {
            tokio::time::sleep(delay).await;
        }
        self.host.begin_operation(id, op)
    }

    fn running_pid(&self, id: InstanceId) -> Result<u32, Error> {
        let guest = self.host.guest(id)?.ok_or(Error::NotFound { id })?;
        guest.pid.ok_or(Error::NotRunning { id })
    }

    /// Waits until the guest has stopped.
    async fn wait_stopped(&self, id: InstanceId) -> Result<(), Error> {
        let mut changes = self.host.changes();
        loop {
            if self.host.guest(id)?.is_none_or(|guest| guest.state == State::Stopped) {
                return Ok(());
            }
            // The host outlives this driver, so the channel stays open.
            let _ = changes.changed().await;
        }
    }
}

/// Creates or updates the stored guest from `spec`. `boot` is the number of the host's present boot.
fn apply_spec(guest: &mut Option<Guest>, spec: &GuestSpec, boot: u64) -> Result<(), Error> {
    let stored_guest = guest.get_or_insert_with(|| Guest::new(spec, boot));
    if stored_guest.epoch > spec.epoch {
        return Err(Error::EpochMismatch { id: spec.id, found: stored_guest.epoch, given: spec.epoch });
    }
    stored_guest.epoch = spec.epoch;
    // If this host cannot provide some devices, record the default generation: the spec is not fully applied.
    stored_guest.generation = if spec.missing_devices.is_empty() { spec.generation } else { Generation::default() };
    stored_guest.name.clone_from(&spec.hostname);
    stored_guest.memory_limit_bytes = spec.limits.memory_bytes;
    stored_guest.state_directory = spec.vm().ok().map(|vm| vm.state_directory.clone());
    // Drop the trailing `/` that an empty `subpath` adds: disks are files.
    let disk_path = |disk: &Disk| disk.source.join(&disk.subpath).components().collect();
    stored_guest.disks = spec.disks.iter().map(|disk| (disk.device.clone(), disk_path(disk))).collect();
    Ok(())
}

#[async_trait]
impl InstanceDriver for FakeDriver {
    fn engine(&self) -> Engine {
        self.engine
    }

    fn has_guest(&self, id: InstanceId) -> bool {
        self.host.guest(id).is_ok_and(|guest| guest.is_some())
    }

    /// Whether the guest still writes to the disk at `source`, regardless of its configuration, because it has not
    /// released that disk.
    fn writes_to(&self, id: InstanceId, source: &Path) -> bool {
        self.host.guest(id).ok().flatten().is_some_and(|guest| guest.unreleased_disk.as_deref() == Some(source))
    }

    async fn probe(&self) -> Probe {
        Probe { version: Some("fake".into()), ..Probe::default() }
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        self.host.guests()
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        let boot = self.host.boot_number()?;
        Ok(self.host.guest(id)?.map(|guest| guest.status(id, boot)))
    }

    async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        let boot = self.host.boot_number()?;
        self.run_operation(guest.id, Op::Prepare, |slot| apply_spec(slot, guest, boot)).await?;
        guest.missing_devices.values().next().map_or(Ok(()), |reason| Err(Error::Unsupported(reason.clone())))
    }

    async fn start(&self, spec: &GuestSpec) -> Result<(), Error> {
        let id = spec.id;
        let boot = self.host.boot_number()?;
        let pid = self.host.next_pid();
        self.run_operation(id, Op::Start, |slot| {
            let guest = slot.as_mut().ok_or(Error::NotFound { id })?;
            if guest.epoch != spec.epoch {
                return Err(Error::EpochMismatch { id, found: guest.epoch, given: spec.epoch });
            }
            match guest.state {
                State::Running | State::Frozen if guest.start_number == spec.start_number => Ok(()),
                State::Running | State::Frozen => Err(Error::StepFailed {
                    id,
                    action: "start",
                    detail: format!("it is still running (start {})", guest.start_number),
                    source: None,
                }),
                State::Stopped => {
                    guest.mark_started(spec.start_number, boot, pid);
                    // `memory::take` deletes the guest's saved memory, and returns whether there was any.
                    guest.has_resumed = memory::delete_if_saved(id, guest)?;
                    Ok(())
                }
            }
        })
        .await
    }

    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error> {
        let ignores_stop = self.host.guest(id)?.is_some_and(|guest| guest.ignores_stop);
        if mode.force || !ignores_stop {
            return self
                .run_operation(id, Op::Stop, |slot| {
                    if let Some(guest) = slot {
                        if !mode.force {
                            // A clean stop resumes a paused guest, which invalidates its saved memory.
                            memory::delete_if_saved(id, guest)?;
                        }
                        guest.mark_stopped();
                    }
                    Ok(())
                })
                .await;
        }
        self.begin_operation(id, Op::Stop).await?;
        match mode.timeout_secs {
            None => self.wait_stopped(id).await,
            Some(secs) => tokio::time::timeout(Duration::from_secs(secs.into()), self.wait_stopped(id))
                .await
                .unwrap_or(Err(Error::Timeout { id, secs })),
        }
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.run_operation(id, Op::Pause, |slot| set_run_state(slot, id, State::Frozen)).await
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.run_operation(id, Op::Resume, |slot| {
            set_run_state(slot, id, State::Running)?;
            slot.as_ref().map_or(Ok(()), |guest| memory::delete_if_saved(id, guest).map(drop))
        })
        .await
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        self.run_operation(id, Op::Destroy, |slot| {
            *slot = None;
            Ok(())
        })
        .await
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.begin_operation(id, Op::Usage).await?;
        let pid = self.running_pid(id)?;
        let limit = self.host.guest(id)?.and_then(|guest| guest.memory_limit_bytes);
        Ok(Usage {
            cpu_ns: u64::from(pid) * 1_000_000,
            memory_used_bytes: 8 << 20,
            memory_peak: 16 << 20,
            memory_total: limit.unwrap_or(1 << 30),
            process_count: 2,
            ..Usage::default()
        })
    }

    /// Reports the guest's network interfaces. A fake guest has none.
    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        self.running_pid(id)?;
        Ok(Links::Reported { links: Vec::new(), process_count: 0, guest_metrics: None })
    }

    fn take_events(&self) -> Option<mpsc::Receiver<Event>> {
        self.events.lock().take()
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        Some(self)
    }

    /// Returns the interface for saving a guest's memory, which only VM engines have.
    fn stateful(&self) -> Option<&dyn Stateful> {
        match self.engine {
            Engine::Lxc => None,
            Engine::Qemu | Engine::Vmm => Some(self),
        }
    }
}

fn set_run_state(slot: &mut Option<Guest>, id: InstanceId, state: State) -> Result<(), Error> {
    let guest = slot.as_mut().ok_or(Error::NotFound { id })?;
    if guest.state == State::Stopped {
        return Err(Error::NotRunning { id });
    }
    guest.state = state;
    Ok(())
}

#[async_trait]
impl GuestAccess for FakeDriver {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.begin_operation(id, Op::Exec).await?;
        self.running_pid(id)?;
        if self.host.guest(id)?.is_some_and(|guest| guest.state == State::Frozen) {
            return Err(Error::Frozen { id });
        }
        process::run(id, request)
    }

    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.running_pid(id)?;
        // Stands in for a getty: echoes what is typed.
        let request = ExecRequest { command: vec!["cat".into()], terminal: Some((80, 24)), ..ExecRequest::default() };
        process::run(id, request)
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        let guest = self.host.guest(id)?.ok_or(Error::NotFound { id })?;
        let is_log_empty = guest.start_number == 0 || guest.start_number == guest.console_cleared_start_number;
        let log =
            if is_log_empty { String::new() } else { format!("{} started as {}\n", guest.name, guest.start_number) };
        Ok(log.into_bytes())
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), Error> {
        self.host.edit_slot(id, |slot| {
            let guest = slot.guest.as_mut().ok_or(Error::NotFound { id })?;
            guest.console_cleared_start_number = guest.start_number;
            Ok(())
        })?
    }

    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.host.guest(id)?.ok_or(Error::NotFound { id })?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests;
