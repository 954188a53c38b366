//! VMs that resume in another monitor: through a file, or over a connection.

use std::fs::File;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::life::Life;
use crate::device::{BusState, lock};
use crate::kvm::{Model, State};
use crate::layout::GENERATION_LINE;
use crate::memory::{self, file, stream};
use crate::protocol::{Round, Stage};

/// The first byte of a state. Fields with a default can be added without changing it.
const FORMAT: u8 = 1;
const MAX_STALL: Duration = Duration::from_secs(1);

/// Everything but the memory, in MessagePack with the names of the fields.
#[derive(Serialize, Deserialize)]
struct Saved {
    memory: u64,
    generation: [u8; 16],
    model: Model,
    vm: State,
    devices: BusState,
    agent_began: bool,
}

impl Machine {
    /// The state of a paused VM.
    fn state(&self, life: &Life) -> Result<Vec<u8>> {
        // The request is not part of the state, so the restored guest would wait for it forever.
        ensure!(!self.vm.vcpus.has_requested_stop.load(SeqCst), "the guest is about to reboot or power off");
        let saved = Saved {
            memory: memory::size(self.memory),
            generation: self.generation,
            model: life.processors.as_ref().context("the VM has no guest")?.0.clone(),
            vm: self.vm.save().context("read the state of the processors")?,
            devices: self.bus.save()?,
            agent_began: self.agent.began(),
        };
        let mut bytes = vec![FORMAT];
        rmp_serde::encode::write_named(&mut bytes, &saved)?;
        Ok(bytes)
    }

    /// Restores the processors and devices of an empty VM whose memory is already loaded.
    fn accept(&self, life: &mut Life, state: &[u8]) -> Result<()> {
        let state = state.strip_prefix(&[FORMAT]).context("it was saved by a later release, or it is damaged")?;
        let saved: Saved = rmp_serde::from_slice(state).context("its state is damaged")?;
        ensure!(saved.memory == memory::size(self.memory), "it had {} MiB of memory", saved.memory >> 20);
        let reset = self.vm.set_model(&saved.model)?;
        life.processors = Some((saved.model, reset));
        self.vm.restore(&saved.vm)?;
        self.bus.restore(saved.devices)?;
        self.agent.set_began(saved.agent_began);
        if saved.generation != self.generation {
            self.write_generation()?;
            self.vm.interrupts().pulse(GENERATION_LINE);
        }
        // A disk may have grown, and a network card may have another address.
        self.bus.notify_change();
        self.set_stage(Stage::Paused);
        Ok(())
    }

    pub(crate) fn save(&self, to: &File, limit: Option<u64>) -> Result<()> {
        let life = lock(&self.life);
        self.freeze(&life)?;
        self.flush()?;
        file::write(self.memory, &self.state(&life)?, to, limit)
    }

    pub(crate) fn restore(&self, from: &File) -> Result<()> {
        let mut life = lock(&self.life);
        ensure!(life.processors.is_none(), "the VM already has a guest");
        self.accept(&mut life, &file::map(self.memory, from)?)
    }

    pub(crate) fn receive(&self, from: &UnixStream) -> Result<()> {
        let mut life = lock(&self.life);
        ensure!(life.processors.is_none(), "the VM already has a guest");
        stream::receive(self.memory, from, |state| self.accept(&mut life, state))
    }

    /// Sends `all` memory, or what has changed. The lock is not held meanwhile: the move may be ended at any time.
    pub(crate) fn send_memory(&self, to: &UnixStream, all: bool) -> Result<Round> {
        let pages = {
            let mut life = lock(&self.life);
            if all {
                self.vm.log_changes(true)?;
                self.vm.take_changes()?;
                life.unsent = Some(memory::Pages::default());
            }
            std::mem::take(life.unsent.as_mut().context("the move has ended")?)
        };
        let selection = if all { None } else { Some(&pages) };
        let sent = stream::send(self.memory, selection, to)?;
        let mut life = lock(&self.life);
        let unsent = life.unsent.as_mut().context("the move has ended")?;
        unsent.add(&self.vm.take_changes()?);
        Ok(Round { sent, left: unsent.bytes() })
    }

    /// Halts the processors for a time. The lock is not held meanwhile: rounds continue, and the guest may be paused or
    /// resumed.
    pub(crate) fn stall(&self, time: Duration) {
        {
            let life = lock(&self.life);
            if life.unsent.is_none() {
                return;
            }
            self.vm.vcpus.halt();
        }
        std::thread::sleep(time.min(MAX_STALL));
        let _life = lock(&self.life);
        if self.stage() == Stage::Running && !self.vm.vcpus.has_requested_stop.load(SeqCst) {
            self.vm.vcpus.run();
        }
    }

    /// Pauses the guest for the cutover. Fails if the move has ended meanwhile, so a late request does not pause it.
    pub(crate) fn pause_to_send(&self) -> Result<()> {
        let life = lock(&self.life);
        ensure!(life.unsent.is_some(), "the move has ended");
        self.freeze(&life)
    }

    pub(crate) fn send_rest(&self, to: &UnixStream) -> Result<()> {
        let (state, pages) = {
            let mut life = lock(&self.life);
            ensure!(life.unsent.is_some() && self.stage() == Stage::Paused, "the move has ended");
            // Save the state first, because KVM may write to guest memory while doing so.
            let state = self.state(&life)?;
            let mut pages = self.vm.take_changes()?;
            pages.add(&life.unsent.replace(memory::Pages::default()).unwrap_or_default());
            (state, pages)
        };
        stream::send(self.memory, Some(&pages), to)?;
        // If the guest has run meanwhile, the pages do not match the state.
        ensure!(lock(&self.life).unsent.is_some(), "the move has ended");
        stream::finish(&state, to)
    }

    pub(crate) fn stay(&self) -> Result<()> {
        self.disks.iter().for_each(|disk| disk.forget_changes());
        self.resume()
    }
}
