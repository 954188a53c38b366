//! One lock for each key, which exists only while it is used.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// Locks of type `L`, by default tokio's mutex.
#[derive(Debug)]
pub struct KeyedLocks<K, L = tokio::sync::Mutex<()>>(Mutex<BTreeMap<K, Weak<L>>>);

impl<K, L> Default for KeyedLocks<K, L> {
    fn default() -> Self {
        KeyedLocks(Mutex::default())
    }
}

impl<K: Ord, L: Default> KeyedLocks<K, L> {
    /// Returns the lock of a key, not yet locked.
    pub fn lock_for(&self, key: K) -> Arc<L> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(&key).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        locks.insert(key, Arc::downgrade(&lock));
        lock
    }
}

impl<K: Ord> KeyedLocks<K> {
    /// Locks a key until the guard is dropped; waits for the current holder.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.lock_for(key).lock_owned().await
    }

    /// Like [`Self::lock`], but returns `None` if the key is locked.
    pub fn try_lock(&self, key: K) -> Option<OwnedMutexGuard<()>> {
        self.lock_for(key).try_lock_owned().ok()
    }

    /// Whether the lock of a key is held or being acquired.
    pub fn is_locked(&self, key: K) -> bool {
        // A probe with `try_lock` would make a concurrent `try_lock` fail.
        self.0.lock().get(&key).is_some_and(|lock| lock.strong_count() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_has_one_lock_holder() {
        let locks = KeyedLocks::<&str>::default();
        let first = locks.lock("web").await;
        assert!(locks.is_locked("web") && locks.try_lock("web").is_none());
        assert!(!locks.is_locked("mail") && locks.try_lock("mail").is_some());
        let (second, ()) = tokio::join!(locks.lock("web"), async { drop(first) });
        assert!(locks.is_locked("web"));
        drop(second);
        assert!(!locks.is_locked("web") && locks.try_lock("web").is_some());
    }
}
