//! Locks of volumes. A `+` in the table marks two modes that can be held at the same time.
//!
//! ```text
//!  at the same time   read  export  snapshot   write
//!  read                +      +
//!  export              +      +        +
//!  snapshot                   +
//!  write
//! ```
//! An export is a long read, such as sending the volume to a standby copy. It may take days, so snapshots of the volume
//! can be taken and removed meanwhile. A caller that waits for the `write` mode recalls all exports, which asks them to
//! end early. Each exporter [watches](VolumeLock::wait_for_recall) for a recall.

use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use basalt_model::VolumeId;
use basalt_runtime::KeyedLocks;
use tokio::sync::{Notify, RwLock};

/// The volume locks that are currently in use.
#[derive(Debug, Default)]
pub(super) struct Locks(KeyedLocks<VolumeId, LockState>);

#[derive(Debug, Default)]
struct LockState {
    /// Shared in the mode `read`, and exclusive in the modes `snapshot` and `write`.
    content: Arc<RwLock<()>>,
    /// Shared in the mode `export`, and exclusive in the mode `write`.
    exports: Arc<RwLock<()>>,
    /// Held while the size of an export is estimated.
    estimates: Arc<tokio::sync::Mutex<()>>,
    /// Signals each release, and each caller that starts to wait for exports.
    changes: Notify,
}

impl Locks {
    pub(super) fn for_volume(&self, id: VolumeId) -> VolumeLock {
        VolumeLock(self.0.lock_for(id))
    }
}

/// The lock of a volume. The module documentation shows which modes are compatible.
#[derive(Debug)]
pub struct VolumeLock(Arc<LockState>);

/// Wakes waiters. Implemented on the lock and not on the guard, because a failed or cancelled attempt may also have
/// held one of the inner locks.
impl Drop for VolumeLock {
    fn drop(&mut self) {
        self.0.changes.notify_waiters();
    }
}

/// Holds a volume lock until dropped.
#[derive(Debug)]
pub struct VolumeGuard {
    _inner_guards: Box<dyn Debug + Send + Sync>,
    /// Dropped last, to signal the release.
    _lock: VolumeLock,
}

impl VolumeLock {
    fn guard(self, inner_guards: impl Debug + Send + Sync + 'static) -> VolumeGuard {
        VolumeGuard { _inner_guards: Box::new(inner_guards), _lock: self }
    }

    /// Locks the volume for reading it or running the guest on it.
    pub async fn read(self) -> VolumeGuard {
        let content = self.0.content.clone().read_owned().await;
        self.guard(content)
    }

    /// Locks the volume for a long read that ends when it is [recalled](Self::wait_for_recall), such as for a standby copy.
    pub async fn lock_for_export(self) -> VolumeGuard {
        let exports = self.0.exports.clone().read_owned().await;
        self.guard(exports)
    }

    /// Like [`Self::lock_for_export`], for a size estimate. Only one estimate of a volume runs at a time, so that a
    /// user cannot overload the pool by requesting many.
    pub async fn lock_for_estimate(self) -> VolumeGuard {
        let estimate_guard = self.0.estimates.clone().lock_owned().await;
        let exports = self.0.exports.clone().read_owned().await;
        self.guard((exports, estimate_guard))
    }

    /// Locks the volume for taking or removing a snapshot that no export needs.
    pub async fn lock_for_snapshot(self) -> VolumeGuard {
        let content = self.0.content.clone().write_owned().await;
        self.guard(content)
    }

    /// Like [`Self::lock_for_snapshot`], but returns `None` unless the volume is idle or used only by exports. Never
    /// blocks a reader.
    pub fn try_lock_for_snapshot(self) -> Option<VolumeGuard> {
        let content = self.0.content.clone().try_write_owned().ok()?;
        Some(self.guard(content))
    }

    /// Waits until [`Self::try_lock_for_snapshot`] would succeed. Readers that arrive later take precedence.
    pub async fn lock_for_snapshot_when_idle(self) -> VolumeGuard {
        let content = self.wait_until(|| self.0.content.clone().try_write_owned().ok()).await;
        self.guard(content)
    }

    /// Locks the volume exclusively, for changing it as a whole or for excluding all other users.
    pub async fn write(self) -> VolumeGuard {
        let content = self.0.content.clone().write_owned().await;
        let mut exports_future = pin!(self.0.exports.clone().write_owned());
        let exports = poll_fn(|context| {
            // Polling puts this caller into the lock's queue, which makes `is_recalled` true. The exporters must
            // therefore be woken after the poll, not before it.
            let poll_result = exports_future.as_mut().poll(context);
            self.0.changes.notify_waiters();
            poll_result
        })
        .await;
        self.guard((content, exports))
    }

    /// Like [`Self::write`], but returns `None` if the volume is in use. Unlike a waiting writer, this blocks no
    /// reader.
    pub fn try_write(self) -> Option<VolumeGuard> {
        let inner_guards =
            (self.0.content.clone().try_write_owned().ok()?, self.0.exports.clone().try_write_owned().ok()?);
        Some(self.guard(inner_guards))
    }

    /// Whether a caller needs the whole volume and is waiting for all exports to end.
    pub fn is_recalled(&self) -> bool {
        self.0.exports.try_read().is_err()
    }

    /// Waits until [`Self::is_recalled`] is true.
    pub async fn wait_for_recall(self) {
        self.wait_until(|| self.is_recalled().then_some(())).await;
    }

    async fn wait_until<T>(&self, attempt: impl Fn() -> Option<T>) -> T {
        loop {
            let notification = self.0.changes.notified();
            if let Some(value) = attempt() {
                return value;
            }
            notification.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_compatible_modes_are_held_together() {
        // "lend" stands for the mode `export`.
        const KINDS: [&str; 5] = ["read", "lend", "estimate", "snapshot", "write"];
        let locks = Locks::default();
        let lock = || locks.for_volume(VolumeId(uuid::Uuid::nil()));
        let take = |kind: &str| match kind {
            "read" => lock().read().now_or_never(),
            "lend" => lock().lock_for_export().now_or_never(),
            "estimate" => lock().lock_for_estimate().now_or_never(),
            "snapshot" => lock().lock_for_snapshot().now_or_never(),
            _ => lock().write().now_or_never(),
        };
        for (first, compatible_kinds) in [
            ("read", &["read", "lend", "estimate"][..]),
            ("lend", &["read", "lend", "estimate", "snapshot"]),
            ("estimate", &["read", "lend", "snapshot"]),
            ("snapshot", &["lend", "estimate"]),
            ("write", &[]),
        ] {
            let _held = take(first).expect("nobody else has it");
            let found: Vec<&str> = KINDS.into_iter().filter(|kind| take(kind).is_some()).collect();
            assert_eq!(found, compatible_kinds, "{first}");
        }
    }

    #[tokio::test]
    async fn only_a_writer_recalls_an_export() {
        let locks = Locks::default();
        let lock = || locks.for_volume(VolumeId(uuid::Uuid::nil()));
        let _exported = lock().lock_for_export().await;
        let snapshot_guard = lock().lock_for_snapshot().await;
        let mut recalled = pin!(lock().wait_for_recall());
        assert!(recalled.as_mut().now_or_never().is_none());
        assert!(lock().try_lock_for_snapshot().is_none());
        drop(snapshot_guard);
        assert!(lock().try_lock_for_snapshot().is_some());
        let mut writer = Box::pin(lock().write());
        assert!(writer.as_mut().now_or_never().is_none());
        assert!(recalled.now_or_never().is_some());
    }

    #[tokio::test]
    async fn waiting_for_an_idle_volume_blocks_no_reader() {
        let locks = Locks::default();
        let lock = || locks.for_volume(VolumeId(uuid::Uuid::nil()));
        let first = lock().read().await;
        let mut idle = pin!(lock().lock_for_snapshot_when_idle());
        assert!(idle.as_mut().now_or_never().is_none());
        let second = lock().read().now_or_never().expect("a reader goes first");
        drop(first);
        assert!(idle.as_mut().now_or_never().is_none());
        drop(second);
        assert!(idle.now_or_never().is_some());
    }
}
