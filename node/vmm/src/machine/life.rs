//! The life cycle of a VM: boot, pause, resume, reboot and power-off. It passes through these stages:
//!
//! ```text
//!   Empty --boot--> Loaded --resume--> Running <--resume, pause--> Paused <--restore, receive-- Empty
//! ```
//! `restore` loads saved memory, and `receive` loads the state that a live migration sends. A reboot loads the kernel
//! again, and leaves the stage as it is.

use std::collections::VecDeque;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::net::{SendFlags, send};
use vm_memory::{Bytes, GuestAddress};

use super::Machine;
use crate::device::{Event, lock};
use crate::kvm::{KvmState, ProcessorModel};
use crate::layout::GENERATION_ID;
use crate::memory::PageBitmap;
use crate::protocol::{Notice, Processor, Stage};

/// A guest that resets `MAX_RESETS` times within `RESET_WINDOW` is considered unable to boot.
const MAX_RESETS: usize = 10;
const RESET_WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of watchers, the clients that are notified of events such as a reboot. The oldest watchers are
/// dropped, because the connection of a `basaltd` that has exited would otherwise stay until a notice fails to be sent.
const MAX_WATCHERS: usize = 4;

/// The state that changes together with the stage.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// The guest's processor model, and the KVM state after a reset. `None` while the VM is empty.
    pub(super) model_and_reset_state: Option<(ProcessorModel, KvmState)>,
    /// During a migration, the pages that have changed since they were sent.
    pub(super) unsent_pages: Option<PageBitmap>,
}

impl Machine {
    pub(super) fn stage(&self) -> Stage {
        lock(&self.stage_and_pause_reason).0
    }

    /// Sets the stage, and clears the reason for which the VM had paused by itself, which is stored with the stage.
    pub(super) fn set_stage(&self, stage: Stage) {
        *lock(&self.stage_and_pause_reason) = (stage, None);
    }

    pub(crate) fn describe_processor(&self) -> Result<Processor> {
        Ok(lock(&self.lifecycle).model_and_reset_state.as_ref().context("the VM has no guest")?.0.describe())
    }

    pub(crate) fn boot(&self) -> Result<()> {
        let mut lifecycle = lock(&self.lifecycle);
        ensure!(lifecycle.model_and_reset_state.is_none(), "the VM already has a guest");
        lifecycle.model_and_reset_state = Some((self.vm.host_model.clone(), self.vm.apply_model(&self.vm.host_model)?));
        self.load_kernel()?;
        self.set_stage(Stage::Loaded);
        Ok(())
    }

    fn load_kernel(&self) -> Result<()> {
        let entry = self.loader.load(self.memory)?;
        self.write_generation_id()?;
        self.vm.set_entry_point(entry)
    }

    /// Writes the VM generation ID to its fixed address in the guest's memory.
    pub(super) fn write_generation_id(&self) -> Result<()> {
        Ok(self.memory.write_slice(&self.generation_id, GuestAddress(GENERATION_ID))?)
    }

    pub(crate) fn resume(&self) -> Result<()> {
        let mut lifecycle = lock(&self.lifecycle);
        if lifecycle.unsent_pages.take().is_some() {
            self.vm.set_dirty_logging(false)?;
        }
        match self.stage() {
            Stage::Empty => anyhow::bail!("the VM has no guest"),
            Stage::Running => return Ok(()),
            Stage::Loaded => {}
            // Tell the guest's kernel that it was paused, so that it does not report a soft lockup.
            Stage::Paused => self.vm.vcpus.notify_pause(),
        }
        self.resume_threads();
        self.set_stage(Stage::Running);
        Ok(())
    }

    fn resume_threads(&self) {
        self.bus.resume();
        self.vm.vcpus.resume();
    }

    /// Halts the processors first, because they could give the devices more work.
    fn halt_threads(&self) {
        self.vm.vcpus.halt();
        self.bus.halt();
    }

    /// Pauses a running VM. The parameter proves that the caller holds the lock of `lifecycle`.
    pub(super) fn pause_without_flush(&self, _lifecycle: &Lifecycle) -> Result<()> {
        ensure!(self.stage() != Stage::Empty, "the VM has no guest");
        if self.stage() == Stage::Running {
            self.halt_threads();
            self.set_stage(Stage::Paused);
        }
        Ok(())
    }

    pub(crate) fn pause(&self) -> Result<()> {
        self.pause_without_flush(&lock(&self.lifecycle))?;
        self.flush_disks()
    }

    pub(super) fn flush_disks(&self) -> Result<()> {
        self.disks.iter().try_for_each(|disk| disk.flush())
    }

    fn reboot(&self) -> Result<()> {
        let lifecycle = lock(&self.lifecycle);
        self.halt_threads();
        self.vm.vcpus.has_requested_stop.store(false, SeqCst);
        self.bus.reset();
        self.vm.restore(&lifecycle.model_and_reset_state.as_ref().context("the VM has no guest")?.1)?;
        // The notice says whether the guest agent had started before the reboot. `take_started` also clears that flag.
        self.notify_watchers(Notice::Rebooted { had_agent_started: self.agent_started.take_started() });
        self.load_kernel()?;
        if self.stage() == Stage::Running {
            self.resume_threads();
        }
        Ok(())
    }

    pub(crate) fn add_watcher(&self, watcher: UnixStream) {
        let mut watchers = lock(&self.watchers);
        watchers.insert(0, watcher);
        watchers.truncate(MAX_WATCHERS);
    }

    fn notify_watchers(&self, notice: Notice) {
        let line = serde_json::to_string(&notice).unwrap_or_default() + "\n";
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        lock(&self.watchers).retain(|watcher| send(watcher, line.as_bytes(), flags) == Ok(line.len()));
    }

    /// Executes requests from the guest and its devices. Returns when the guest has powered off.
    pub(crate) fn supervise(&self, events: &Receiver<Event>) -> Result<()> {
        let mut reset_times = VecDeque::new();
        loop {
            match events.recv()? {
                Event::PowerOff => {
                    let _lifecycle = lock(&self.lifecycle);
                    self.halt_threads();
                    return self.flush_disks();
                }
                Event::Reset => {
                    reset_times.retain(|reset_at: &Instant| reset_at.elapsed() < RESET_WINDOW);
                    reset_times.push_back(Instant::now());
                    ensure!(
                        reset_times.len() < MAX_RESETS,
                        "the guest has reset {MAX_RESETS} times in a row: its kernel cannot start"
                    );
                    self.reboot().context("the guest cannot reboot")?;
                }
                Event::Panic => self.notify_watchers(Notice::Panicked),
                Event::StorageFull(problem) => {
                    let lifecycle = lock(&self.lifecycle);
                    self.pause_without_flush(&lifecycle)?;
                    lock(&self.stage_and_pause_reason).1 = Some(problem);
                    self.notify_watchers(Notice::Paused);
                }
            }
        }
    }
}
