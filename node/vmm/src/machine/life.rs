//! The stages of a VM.
//!
//! ```text
//!   Empty --boot--> Loaded --resume--> Running <--resume, pause--> Paused <--restore, receive-- Empty
//! ```
//! A reboot loads the kernel again, and leaves the stage as it is.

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
use crate::kvm::{Model, State};
use crate::layout::GENERATION_ID;
use crate::memory::Pages;
use crate::protocol::{Notice, Processor, Stage};

/// A guest that resets this often within this time cannot boot.
const MAX_RESETS: usize = 10;
const RESET_WINDOW: Duration = Duration::from_secs(10);
/// Number of watchers that are kept, newest first. A dead agent's connection is detected only by the next notice.
const MAX_WATCHERS: usize = 4;

/// The state that changes together with the stage.
#[derive(Default)]
pub(super) struct Life {
    /// The processors of the guest, and their state after a reset. `None` while the VM is empty.
    pub(super) processors: Option<(Model, State)>,
    /// The pages that have changed since they were sent, while the guest is being moved.
    pub(super) unsent: Option<Pages>,
}

impl Machine {
    pub(super) fn stage(&self) -> Stage {
        lock(&self.stage).0
    }

    pub(super) fn set_stage(&self, stage: Stage) {
        *lock(&self.stage) = (stage, None);
    }

    pub(crate) fn processor(&self) -> Result<Processor> {
        Ok(lock(&self.life).processors.as_ref().context("the VM has no guest")?.0.describe())
    }

    pub(crate) fn boot(&self) -> Result<()> {
        let mut life = lock(&self.life);
        ensure!(life.processors.is_none(), "the VM already has a guest");
        life.processors = Some((self.vm.model.clone(), self.vm.set_model(&self.vm.model)?));
        self.load()?;
        self.set_stage(Stage::Loaded);
        Ok(())
    }

    fn load(&self) -> Result<()> {
        let entry = self.loader.load(self.memory)?;
        self.write_generation()?;
        self.vm.enter(entry)
    }

    pub(super) fn write_generation(&self) -> Result<()> {
        Ok(self.memory.write_slice(&self.generation, GuestAddress(GENERATION_ID))?)
    }

    pub(crate) fn resume(&self) -> Result<()> {
        let mut life = lock(&self.life);
        if life.unsent.take().is_some() {
            self.vm.log_changes(false)?;
        }
        match self.stage() {
            Stage::Empty => anyhow::bail!("the VM has no guest"),
            Stage::Running => return Ok(()),
            Stage::Loaded => {}
            Stage::Paused => self.vm.vcpus.notify_pause(),
        }
        self.run();
        self.set_stage(Stage::Running);
        Ok(())
    }

    fn run(&self) {
        self.bus.run();
        self.vm.vcpus.run();
    }

    /// Halts the processors first, because they could give the devices more work.
    fn halt(&self) {
        self.vm.vcpus.halt();
        self.bus.halt();
    }

    /// Pauses a VM that runs. The caller holds the lock.
    pub(super) fn freeze(&self, _life: &Life) -> Result<()> {
        ensure!(self.stage() != Stage::Empty, "the VM has no guest");
        if self.stage() == Stage::Running {
            self.halt();
            self.set_stage(Stage::Paused);
        }
        Ok(())
    }

    pub(crate) fn pause(&self) -> Result<()> {
        self.freeze(&lock(&self.life))?;
        self.flush()
    }

    pub(super) fn flush(&self) -> Result<()> {
        self.disks.iter().try_for_each(|disk| disk.flush())
    }

    fn reboot(&self) -> Result<()> {
        let life = lock(&self.life);
        self.halt();
        self.vm.vcpus.has_requested_stop.store(false, SeqCst);
        self.bus.reset();
        self.vm.restore(&life.processors.as_ref().context("the VM has no guest")?.1)?;
        self.notify(Notice::Rebooted { agent_began: self.agent.take_began() });
        self.load()?;
        if self.stage() == Stage::Running {
            self.run();
        }
        Ok(())
    }

    pub(crate) fn watch(&self, watcher: UnixStream) {
        let mut watchers = lock(&self.watchers);
        watchers.insert(0, watcher);
        watchers.truncate(MAX_WATCHERS);
    }

    fn notify(&self, notice: Notice) {
        let line = serde_json::to_string(&notice).unwrap_or_default() + "\n";
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        lock(&self.watchers).retain(|watcher| send(watcher, line.as_bytes(), flags) == Ok(line.len()));
    }

    /// Executes requests from the guest and its devices. Returns when the guest has powered off.
    pub(crate) fn supervise(&self, events: &Receiver<Event>) -> Result<()> {
        let mut resets = VecDeque::new();
        loop {
            match events.recv()? {
                Event::PowerOff => {
                    let _life = lock(&self.life);
                    self.halt();
                    return self.flush();
                }
                Event::Reset => {
                    resets.retain(|at: &Instant| at.elapsed() < RESET_WINDOW);
                    resets.push_back(Instant::now());
                    ensure!(
                        resets.len() < MAX_RESETS,
                        "the guest has reset {MAX_RESETS} times in a row: its kernel cannot start"
                    );
                    self.reboot().context("the guest cannot reboot")?;
                }
                Event::Panic => self.notify(Notice::Panicked),
                Event::Full(problem) => {
                    let life = lock(&self.life);
                    self.freeze(&life)?;
                    lock(&self.stage).1 = Some(problem);
                    self.notify(Notice::Paused);
                }
            }
        }
    }
}
