//! Progress of volumes in transit to this host, and of the memory of VMs that migrate away from it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_model::VolumeId;
use basalt_port::transfer::{Rounds, Transfer};
use basalt_storage::Progress;
use parking_lot::Mutex;

/// How long the statistics of a finished move are kept, so that the caller of the move can read them.
const RETENTION: Duration = Duration::from_secs(600);

/// Progress of transfers, which is shown to waiting users.
#[derive(Debug, Default)]
pub struct Transfers {
    /// The progress and start time of each running transfer.
    running: Mutex<BTreeMap<VolumeId, (Progress, Instant)>>,
    /// The statistics of each move's precopy rounds, and when they were recorded. Each round sends the data that has
    /// changed since the previous round.
    rounds: Mutex<BTreeMap<VolumeId, (Rounds, Instant)>>,
    /// How many Btrfs subvolumes have become plain directories in each volume that has just arrived, and when that
    /// number was recorded.
    flattened_subvolume_counts: Mutex<BTreeMap<VolumeId, (u64, Instant)>>,
}

/// Keeps the progress of a transfer published until dropped.
#[derive(Debug)]
pub struct ProgressGuard<'a> {
    transfers: &'a Transfers,
    volume: VolumeId,
}

impl Transfers {
    /// Publishes the progress of a transfer.
    pub fn publish_progress(&self, volume: VolumeId, progress: &Progress) -> ProgressGuard<'_> {
        self.running.lock().insert(volume, (progress.clone(), Instant::now()));
        ProgressGuard { transfers: self, volume }
    }

    /// Returns the progress of all running transfers.
    pub fn all(&self) -> BTreeMap<VolumeId, Transfer> {
        let to_transfer = |(progress, started_at): &(Progress, Instant)| {
            let (done_bytes, total_bytes) = progress.done_and_total();
            Transfer { done_bytes, total_bytes, elapsed: started_at.elapsed() }
        };
        self.running.lock().iter().map(|(volume, entry)| (*volume, to_transfer(entry))).collect()
    }

    /// Records the precopy rounds of a move to or from this member.
    pub fn record_rounds(&self, volume: VolumeId, rounds: Rounds) {
        let mut rounds_by_volume = self.rounds.lock();
        rounds_by_volume.retain(|_, (_, recorded_at)| recorded_at.elapsed() < RETENTION);
        rounds_by_volume.insert(volume, (rounds, Instant::now()));
    }

    /// Returns the precopy rounds of all running and recently finished moves.
    pub fn rounds(&self) -> BTreeMap<VolumeId, Rounds> {
        let rounds_by_volume = self.rounds.lock();
        rounds_by_volume.iter().map(|(volume, (rounds, _))| (*volume, *rounds)).collect()
    }

    /// Records how many Btrfs subvolumes of a received volume had to be stored as plain directories.
    pub fn record_flattened_subvolumes(&self, volume: VolumeId, progress: &Progress) {
        let subvolumes = progress.flattened_subvolumes();
        if subvolumes == 0 {
            return;
        }
        tracing::warn!(%volume, subvolumes, "the pool stores Btrfs subvolumes of a guest as plain directories");
        let mut counts = self.flattened_subvolume_counts.lock();
        counts.retain(|_, (_, recorded_at)| recorded_at.elapsed() < RETENTION);
        counts.insert(volume, (subvolumes, Instant::now()));
    }

    /// Returns how many Btrfs subvolumes have become plain directories in a volume that has just arrived.
    pub fn flattened_subvolumes(&self, volume: VolumeId) -> u64 {
        self.flattened_subvolume_counts.lock().get(&volume).map_or(0, |(count, _)| *count)
    }
}

impl Drop for ProgressGuard<'_> {
    fn drop(&mut self) {
        let ended_transfer = self.transfers.running.lock().remove(&self.volume);
        if let Some((progress, _)) = ended_transfer {
            self.transfers.record_flattened_subvolumes(self.volume, &progress);
        }
    }
}
