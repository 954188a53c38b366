//! VMs that resume in another monitor: through a file, or over a connection.

use std::fs::File;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::life::Lifecycle;
use crate::device::{BusState, lock};
use crate::kvm::{KvmState, ProcessorModel};
use crate::layout::GENERATION_LINE;
use crate::memory::{self, file, stream};
use crate::protocol::{Round, Stage};

/// The first byte of a state. Fields with a default can be added without changing it.
const FORMAT_VERSION: u8 = 1;
const MAX_STALL: Duration = Duration::from_secs(1);

/// Everything but the memory, in MessagePack with the names of the fields.
#[derive(Serialize, Deserialize)]
struct SavedState {
    memory: u64,
    generation: [u8; 16],
    model: ProcessorModel,
    vm: KvmState,
    devices: BusState,
    agent_began: bool,
}

impl Machine {
    /// The state of a paused VM.
    fn serialize_state(&self, life: &Lifecycle) -> Result<Vec<u8>> {
        // The request is not part of the state, so the restored guest would wait for it forever.
        ensure!(!self.vm.vcpus.has_requested_stop.load(SeqCst), "the guest is about to reboot or power off");
        let saved = SavedState {
            memory: memory::size(self.memory),
            generation: self.generation_id,
            model: life.model_and_reset_state.as_ref().context("the VM has no guest")?.0.clone(),
            vm: self.vm.save().context("read the state of the processors")?,
            devices: self.bus.save()?,
            agent_began: self.agent_started.has_started(),
        };
        let mut bytes = vec![FORMAT_VERSION];
        rmp_serde::encode::write_named(&mut bytes, &saved)?;
        Ok(bytes)
    }

    /// Restores the processors and devices of an empty VM whose memory is already loaded.
    fn restore_state(&self, life: &mut Lifecycle, state: &[u8]) -> Result<()> {
        let state =
            state.strip_prefix(&[FORMAT_VERSION]).context("it was saved by a later release, or it is damaged")?;
        let saved: SavedState = rmp_serde::from_slice(state).context("its state is damaged")?;
        ensure!(saved.memory == memory::size(self.memory), "it had {} MiB of memory", saved.memory >> 20);
        let reset_state = self.vm.apply_model(&saved.model)?;
        life.model_and_reset_state = Some((saved.model, reset_state));
        self.vm.restore(&saved.vm)?;
        self.bus.restore(saved.devices)?;
        self.agent_started.set_started(saved.agent_began);
        if saved.generation != self.generation_id {
            self.write_generation_id()?;
            self.vm.interrupts().pulse_line(GENERATION_LINE);
        }
        // A disk may have grown, and a network card may have another address.
        self.bus.notify_config_change();
        self.set_stage(Stage::Paused);
        Ok(())
    }

    pub(crate) fn save(&self, to: &File, limit: Option<u64>) -> Result<()> {
        let life = lock(&self.lifecycle);
        self.pause_without_flush(&life)?;
        self.flush_disks()?;
        file::write(self.memory, &self.serialize_state(&life)?, to, limit)
    }

    pub(crate) fn restore(&self, from: &File) -> Result<()> {
        let mut life = lock(&self.lifecycle);
        ensure!(life.model_and_reset_state.is_none(), "the VM already has a guest");
        self.restore_state(&mut life, &file::map(self.memory, from)?)
    }

    pub(crate) fn receive(&self, from: &UnixStream) -> Result<()> {
        let mut life = lock(&self.lifecycle);
        ensure!(life.model_and_reset_state.is_none(), "the VM already has a guest");
        stream::receive(self.memory, from, |state| self.restore_state(&mut life, state))
    }

    /// Sends all memory in the first round, later what has changed. The lock is not held meanwhile: the move may be
    /// ended at any time.
    pub(crate) fn send_memory(&self, to: &UnixStream, is_first_round: bool) -> Result<Round> {
        let pages = {
            let mut life = lock(&self.lifecycle);
            if is_first_round {
                self.vm.set_dirty_logging(true)?;
                self.vm.take_dirty_pages()?;
                life.unsent_pages = Some(memory::PageBitmap::default());
            }
            std::mem::take(life.unsent_pages.as_mut().context("the move has ended")?)
        };
        let selection = if is_first_round { None } else { Some(&pages) };
        let sent = stream::send(self.memory, selection, to)?;
        let mut life = lock(&self.lifecycle);
        let unsent = life.unsent_pages.as_mut().context("the move has ended")?;
        unsent.merge(&self.vm.take_dirty_pages()?);
        Ok(Round { sent, left: unsent.total_bytes() })
    }

    /// Halts the processors for a time. The lock is not held meanwhile: rounds continue, and the guest may be paused or
    /// resumed.
    pub(crate) fn stall(&self, time: Duration) {
        {
            let life = lock(&self.lifecycle);
            if life.unsent_pages.is_none() {
                return;
            }
            self.vm.vcpus.halt();
        }
        std::thread::sleep(time.min(MAX_STALL));
        let _life = lock(&self.lifecycle);
        if self.stage() == Stage::Running && !self.vm.vcpus.has_requested_stop.load(SeqCst) {
            self.vm.vcpus.resume();
        }
    }

    /// Pauses the guest for the cutover. Fails if the move has ended meanwhile, so a late request does not pause it.
    pub(crate) fn pause_to_send(&self) -> Result<()> {
        let life = lock(&self.lifecycle);
        ensure!(life.unsent_pages.is_some(), "the move has ended");
        self.pause_without_flush(&life)
    }

    pub(crate) fn send_rest(&self, to: &UnixStream) -> Result<()> {
        let (state, pages) = {
            let mut life = lock(&self.lifecycle);
            ensure!(life.unsent_pages.is_some() && self.stage() == Stage::Paused, "the move has ended");
            // Save the state first, because KVM may write to guest memory while doing so.
            let state = self.serialize_state(&life)?;
            let mut pages = self.vm.take_dirty_pages()?;
            pages.merge(&life.unsent_pages.replace(memory::PageBitmap::default()).unwrap_or_default());
            (state, pages)
        };
        stream::send(self.memory, Some(&pages), to)?;
        // If the guest has run meanwhile, the pages do not match the state.
        ensure!(lock(&self.lifecycle).unsent_pages.is_some(), "the move has ended");
        stream::send_state_and_await_ack(&state, to)
    }

    pub(crate) fn abort_migration(&self) -> Result<()> {
        self.disks.iter().for_each(|disk| disk.stop_tracking());
        self.resume()
    }
}
