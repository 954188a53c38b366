//! Locks of volumes.
//!
//! ```text
//!  at the same time   read   send   snapshot   write
//!  read                +      +
//!  send                +      +        +
//!  snapshot                   +
//!  write
//! ```
//! A volume is exported while it is sent to a standby copy. That may take days, and its snapshots are taken and removed
//! meanwhile. A caller that needs the whole volume waits until the export has ended; the exporter
//! [polls](VolumeLock::is_recalled) for such callers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use basalt_model::VolumeId;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// The locks that somebody uses.
#[derive(Debug, Default)]
pub(super) struct Locks(Mutex<BTreeMap<(VolumeId, Part), Held>>);

type Held = Weak<RwLock<()>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Content,
    Exports,
}

impl Locks {
    pub(super) fn of(&self, id: VolumeId) -> VolumeLock {
        VolumeLock { content: self.part(id, Part::Content), exports: self.part(id, Part::Exports) }
    }

    fn part(&self, id: VolumeId, part: Part) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(held) = locks.get(&(id, part)).and_then(Weak::upgrade) {
            return held;
        }
        locks.retain(|_, held| held.strong_count() > 0);
        let lock = Arc::new(RwLock::new(()));
        locks.insert((id, part), Arc::downgrade(&lock));
        lock
    }
}

/// Lock of a volume: see the module's head.
#[derive(Debug)]
pub struct VolumeLock {
    content: Arc<RwLock<()>>,
    exports: Arc<RwLock<()>>,
}

/// Holds a volume lock until dropped.
#[derive(Debug)]
pub enum VolumeGuard {
    Read(OwnedRwLockReadGuard<()>),
    VolumeExporter(OwnedRwLockReadGuard<()>),
    Snapshot(OwnedRwLockWriteGuard<()>),
    Write(OwnedRwLockWriteGuard<()>, OwnedRwLockWriteGuard<()>),
}

impl VolumeLock {
    /// Locks the volume for reading it or running the guest on it.
    pub async fn read(self) -> VolumeGuard {
        VolumeGuard::Read(self.content.read_owned().await)
    }

    /// Locks the volume for sending it to a standby copy.
    pub async fn export_volume(self) -> VolumeGuard {
        VolumeGuard::VolumeExporter(self.exports.read_owned().await)
    }

    /// Locks the volume for taking or removing a snapshot that no export needs.
    pub async fn snapshot(self) -> VolumeGuard {
        VolumeGuard::Snapshot(self.content.write_owned().await)
    }

    /// The same, if the volume is currently used only by exports. Never blocks a reader.
    pub fn try_snapshot(self) -> Option<VolumeGuard> {
        self.content.try_write_owned().ok().map(VolumeGuard::Snapshot)
    }

    /// Locks the volume exclusively, for changing it as a whole or for excluding all other users.
    pub async fn write(self) -> VolumeGuard {
        let content = self.content.write_owned().await;
        VolumeGuard::Write(content, self.exports.write_owned().await)
    }

    /// The same if nobody uses the volume now. Unlike a waiting writer, this keeps no reader waiting.
    pub fn try_write(self) -> Option<VolumeGuard> {
        let content = self.content.try_write_owned().ok()?;
        Some(VolumeGuard::Write(content, self.exports.try_write_owned().ok()?))
    }

    /// Whether somebody keeps readers out, or waits until they have finished.
    pub fn is_awaited(&self) -> bool {
        self.content.try_read().is_err()
    }

    /// Whether a caller needs the whole volume and is waiting for all exports to end.
    pub fn is_recalled(&self) -> bool {
        self.exports.try_read().is_err()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn snapshots_come_and_go_while_a_volume_is_lent() {
        const KINDS: [&str; 4] = ["read", "lend", "snapshot", "write"];
        let locks = Locks::default();
        let lock = || locks.of(VolumeId(uuid::Uuid::nil()));
        let take = |kind: &str| match kind {
            "read" => lock().read().now_or_never(),
            "lend" => lock().export_volume().now_or_never(),
            "snapshot" => lock().snapshot().now_or_never(),
            _ => lock().write().now_or_never(),
        };
        for (first, together) in [
            ("read", &["read", "lend"][..]),
            ("lend", &["read", "lend", "snapshot"]),
            ("snapshot", &["lend"]),
            ("write", &[]),
        ] {
            let _held = take(first).expect("nobody else has it");
            let found: Vec<&str> = KINDS.into_iter().filter(|kind| take(kind).is_some()).collect();
            assert_eq!(found, together, "{first}");
        }
    }

    #[tokio::test]
    async fn a_loan_is_recalled_for_the_whole_volume_only() {
        let locks = Locks::default();
        let lock = || locks.of(VolumeId(uuid::Uuid::nil()));
        let _exported = lock().export_volume().await;
        let taking = lock().snapshot().await;
        assert!(lock().is_awaited() && !lock().is_recalled());
        assert!(lock().try_snapshot().is_none());
        drop(taking);
        assert!(lock().try_snapshot().is_some());
        let mut writer = Box::pin(lock().write());
        assert!(writer.as_mut().now_or_never().is_none());
        assert!(lock().is_recalled());
    }
}
