//! Volumes in transit to this host, and the memory of VMs that leave it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use basalt_model::VolumeId;
use basalt_port::transfer::{Rounds, Transfer};
use basalt_storage::Progress;

/// How long the rounds of a move are kept after the last one: whoever has asked for the move learns their number.
const KEPT: Duration = Duration::from_secs(600);

/// How far they are, for users who wait.
#[derive(Debug, Default)]
pub struct Transfers {
    running: Mutex<BTreeMap<VolumeId, (Progress, Instant)>>,
    rounds: Mutex<BTreeMap<VolumeId, (Rounds, Instant)>>,
    /// How many Btrfs subvolumes have become plain directories in each volume that has just arrived.
    flattened: Mutex<BTreeMap<VolumeId, (u64, Instant)>>,
}

/// A transfer that others see until this is dropped.
#[derive(Debug)]
pub struct Shown<'a> {
    transfers: &'a Transfers,
    volume: VolumeId,
}

impl Transfers {
    /// Shows the progress of a transfer.
    pub fn show(&self, volume: VolumeId, progress: &Progress) -> Shown<'_> {
        self.running().insert(volume, (progress.clone(), Instant::now()));
        Shown { transfers: self, volume }
    }

    /// Returns how far all transfers are.
    pub fn all(&self) -> BTreeMap<VolumeId, Transfer> {
        let transfer = |(progress, began): &(Progress, Instant)| {
            let (done, total) = progress.get();
            Transfer { done, total, took: began.elapsed() }
        };
        self.running().iter().map(|(volume, running)| (*volume, transfer(running))).collect()
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<VolumeId, (Progress, Instant)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the rounds of a move to this member or from it.
    pub fn count(&self, volume: VolumeId, rounds: Rounds) {
        let mut all = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, at)| at.elapsed() < KEPT);
        all.insert(volume, (rounds, Instant::now()));
    }

    /// Returns the rounds of all moves, also of those that have just ended.
    pub fn rounds(&self) -> BTreeMap<VolumeId, Rounds> {
        let all = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().map(|(volume, (rounds, _))| (*volume, *rounds)).collect()
    }

    /// Records what the pool could not store of a volume that has arrived.
    pub fn note_losses(&self, volume: VolumeId, progress: &Progress) {
        let subvolumes = progress.flattened();
        if subvolumes == 0 {
            return;
        }
        tracing::warn!(%volume, subvolumes, "the pool stores Btrfs subvolumes of a guest as plain directories");
        let mut all = self.flattened.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, at)| at.elapsed() < KEPT);
        all.insert(volume, (subvolumes, Instant::now()));
    }

    /// Returns how many Btrfs subvolumes have become plain directories in a volume that has just arrived.
    pub fn flattened(&self, volume: VolumeId) -> u64 {
        self.flattened.lock().unwrap_or_else(PoisonError::into_inner).get(&volume).map_or(0, |(count, _)| *count)
    }
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        let ended = self.transfers.running().remove(&self.volume);
        if let Some((progress, _)) = ended {
            self.transfers.note_losses(self.volume, &progress);
        }
    }
}
