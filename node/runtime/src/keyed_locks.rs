//! One lock for each key, which exists only while it is used.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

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
    pub fn of(&self, key: K) -> Arc<L> {
        let mut all = self.0.lock();
        if let Some(lock) = all.get(&key).and_then(Weak::upgrade) {
            return lock;
        }
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        all.insert(key, Arc::downgrade(&lock));
        lock
    }
}
