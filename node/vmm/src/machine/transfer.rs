//! Transfers a VM to another monitor: through a file (save and restore), or over a connection (live migration).
//!
//! A VM is "empty" until a guest has been loaded, restored or received into it. "The lock" is that of the machine's
//! `Lifecycle`. Its field `unsent_pages` holds the pages that have changed since they were last sent, and is `Some`
//! only during an outgoing migration; resuming the guest clears it, and thereby ends the migration.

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

/// The first byte of a serialized state. Adding a field with a default value needs no new version.
const FORMAT_VERSION: u8 = 1;
/// The longest time for which `halt_processors_for` halts the processors.
const MAX_STALL: Duration = Duration::from_secs(1);

/// A VM's state except for its memory. It is encoded in MessagePack, with field names.
#[derive(Serialize, Deserialize)]
struct SavedState {
    /// The size of the memory in bytes.
    #[serde(rename = "memory")]
    memory_bytes: u64,
    /// The VM generation ID.
    generation: [u8; 16],
    #[serde(rename = "model")]
    processor_model: ProcessorModel,
    #[serde(rename = "vm")]
    kvm_state: KvmState,
    devices: BusState,
    /// Whether the guest agent has started.
    #[serde(rename = "agent_began")]
    has_agent_started: bool,
}

impl Machine {
    /// The state of a paused VM.
    fn serialize_state(&self, lifecycle: &Lifecycle) -> Result<Vec<u8>> {
        // A pending reset or power-off is not part of the state, so the restored guest would wait for it forever.
        ensure!(!self.vm.vcpus.has_requested_stop.load(SeqCst), "the guest is about to reboot or power off");
        let saved_state = SavedState {
            memory_bytes: memory::size(self.memory),
            generation: self.generation_id,
            processor_model: lifecycle.model_and_reset_state.as_ref().context("the VM has no guest")?.0.clone(),
            kvm_state: self.vm.save().context("read the state of the processors")?,
            devices: self.bus.save()?,
            has_agent_started: self.agent_started.has_started(),
        };
        let mut bytes = vec![FORMAT_VERSION];
        rmp_serde::encode::write_named(&mut bytes, &saved_state)?;
        Ok(bytes)
    }

    /// Restores the processors and devices of an empty VM whose memory is already loaded.
    fn restore_state(&self, lifecycle: &mut Lifecycle, state: &[u8]) -> Result<()> {
        let state =
            state.strip_prefix(&[FORMAT_VERSION]).context("it was saved by a later release, or it is damaged")?;
        let saved_state: SavedState = rmp_serde::from_slice(state).context("its state is damaged")?;
        ensure!(
            saved_state.memory_bytes == memory::size(self.memory),
            "it had {} MiB of memory",
            saved_state.memory_bytes >> 20
        );
        let reset_state = self.vm.apply_model(&saved_state.processor_model)?;
        lifecycle.model_and_reset_state = Some((saved_state.processor_model, reset_state));
        self.vm.restore(&saved_state.kvm_state)?;
        self.bus.restore(saved_state.devices)?;
        self.agent_started.set_started(saved_state.has_agent_started);
        // Tell the guest with an interrupt that its VM generation ID has changed.
        if saved_state.generation != self.generation_id {
            self.write_generation_id()?;
            self.vm.interrupts().pulse_line(GENERATION_LINE);
        }
        // Make the guest reread the configuration of its devices: since the state was saved, a disk may have grown, and
        // a network card may have been given another MAC address.
        self.bus.notify_config_change();
        self.set_stage(Stage::Paused);
        Ok(())
    }

    pub(crate) fn save(&self, target_file: &File, max_bytes: Option<u64>) -> Result<()> {
        let lifecycle = lock(&self.lifecycle);
        self.pause_without_flush(&lifecycle)?;
        self.flush_disks()?;
        file::write(self.memory, &self.serialize_state(&lifecycle)?, target_file, max_bytes)
    }

    pub(crate) fn restore(&self, source_file: &File) -> Result<()> {
        let mut lifecycle = lock(&self.lifecycle);
        // `model_and_reset_state` is `None` while the VM is empty.
        ensure!(lifecycle.model_and_reset_state.is_none(), "the VM already has a guest");
        // Maps the saved memory into the guest's memory, and returns the rest of the saved state.
        let serialized_state = file::map(self.memory, source_file)?;
        self.restore_state(&mut lifecycle, &serialized_state)
    }

    pub(crate) fn receive(&self, connection: &UnixStream) -> Result<()> {
        let mut lifecycle = lock(&self.lifecycle);
        ensure!(lifecycle.model_and_reset_state.is_none(), "the VM already has a guest");
        stream::receive(self.memory, connection, |state| self.restore_state(&mut lifecycle, state))
    }

    /// Sends all memory in the first round, and later the pages that have changed. The lock is not held meanwhile,
    /// because the migration may be aborted at any time.
    pub(crate) fn send_memory(&self, connection: &UnixStream, is_first_round: bool) -> Result<Round> {
        let pages = {
            let mut lifecycle = lock(&self.lifecycle);
            if is_first_round {
                self.vm.set_dirty_logging(true)?;
                // Clear the dirty log, because this round sends all pages.
                self.vm.take_dirty_pages()?;
                lifecycle.unsent_pages = Some(memory::PageBitmap::default());
            }
            std::mem::take(lifecycle.unsent_pages.as_mut().context("the move has ended")?)
        };
        let selection = if is_first_round { None } else { Some(&pages) };
        let sent_bytes = stream::send(self.memory, selection, connection)?;
        let mut lifecycle = lock(&self.lifecycle);
        let unsent_pages = lifecycle.unsent_pages.as_mut().context("the move has ended")?;
        unsent_pages.merge(&self.vm.take_dirty_pages()?);
        Ok(Round { sent_bytes, remaining_bytes: unsent_pages.total_bytes() })
    }

    /// Halts the processors for `duration`, to throttle a migrating guest. The lock is not held meanwhile: the memory
    /// transfer continues, and the guest may be paused or resumed.
    pub(crate) fn halt_processors_for(&self, duration: Duration) {
        {
            let lifecycle = lock(&self.lifecycle);
            if lifecycle.unsent_pages.is_none() {
                return;
            }
            self.vm.vcpus.halt();
        }
        std::thread::sleep(duration.min(MAX_STALL));
        let _lifecycle = lock(&self.lifecycle);
        if self.stage() == Stage::Running && !self.vm.vcpus.has_requested_stop.load(SeqCst) {
            self.vm.vcpus.resume();
        }
    }

    /// Pauses the guest for the cutover. Fails if the move has ended meanwhile, so a late request does not pause it.
    pub(crate) fn pause_to_send(&self) -> Result<()> {
        let lifecycle = lock(&self.lifecycle);
        ensure!(lifecycle.unsent_pages.is_some(), "the move has ended");
        self.pause_without_flush(&lifecycle)
    }

    /// Sends the last dirty pages and the state of a paused guest, and waits until the target has accepted them.
    pub(crate) fn send_final_state(&self, connection: &UnixStream) -> Result<()> {
        let (state, pages) = {
            let mut lifecycle = lock(&self.lifecycle);
            ensure!(lifecycle.unsent_pages.is_some() && self.stage() == Stage::Paused, "the move has ended");
            // Save the state first, because KVM may write to guest memory while doing so.
            let state = self.serialize_state(&lifecycle)?;
            let mut pages = self.vm.take_dirty_pages()?;
            pages.merge(&lifecycle.unsent_pages.replace(memory::PageBitmap::default()).unwrap_or_default());
            (state, pages)
        };
        stream::send(self.memory, Some(&pages), connection)?;
        // Fail if the guest was resumed while the pages were being sent, because they would not match `state`.
        ensure!(lock(&self.lifecycle).unsent_pages.is_some(), "the move has ended");
        stream::send_state_and_await_ack(&state, connection)
    }

    pub(crate) fn abort_migration(&self) -> Result<()> {
        // Stop recording which blocks of the disks the guest writes.
        self.disks.iter().for_each(|disk| disk.stop_tracking());
        self.resume()
    }
}
