//! A cache for values that are costly both to create and to keep.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::task::{Task, spawn};

/// Keeps each value until it has not been requested for some time.
#[derive(Debug)]
pub struct IdleCache<K, V>(Mutex<BTreeMap<K, Slot<V>>>);

#[derive(Debug)]
struct Slot<V> {
    cell: Weak<OnceCell<V>>,
    /// A task that keeps the cell alive with a strong reference until the timeout. Replacing the task restarts the
    /// timeout.
    timer: Option<Task<()>>,
}

impl<K, V> Default for IdleCache<K, V> {
    fn default() -> Self {
        IdleCache(Mutex::default())
    }
}

impl<K: Ord + Clone, V: Clone + Send + Sync + 'static> IdleCache<K, V> {
    /// Returns the value of `key`, and keeps it for `timeout` from now. Of concurrent callers, only one runs `create`.
    ///
    /// # Errors
    /// The error of `create`. It is not cached.
    pub async fn get<E>(&self, key: K, timeout: Duration, create: impl Future<Output = Result<V, E>>) -> Result<V, E> {
        let cell = self.cell(&key);
        let value = cell.get_or_try_init(|| create).await?.clone();
        if let Some(slot) = self.0.lock().get_mut(&key) {
            slot.timer = Some(spawn("cache timeout", async move {
                tokio::time::sleep(timeout).await;
                drop(cell);
            }));
        }
        Ok(value)
    }

    fn cell(&self, key: &K) -> Arc<OnceCell<V>> {
        let mut slots = self.0.lock();
        slots.retain(|_, slot| slot.cell.strong_count() > 0);
        slots.get(key).and_then(|slot| slot.cell.upgrade()).unwrap_or_else(|| {
            let cell = Arc::new(OnceCell::new());
            slots.insert(key.clone(), Slot { cell: Arc::downgrade(&cell), timer: None });
            cell
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_dropped_once_it_is_idle() {
        let cache = IdleCache::default();
        let timeout = Duration::from_secs(10);
        let value = Arc::new(());
        assert_eq!(cache.get(1, timeout, async { Err("failed") }).await, Err("failed"));
        cache.get(1, timeout, async { Ok::<_, ()>(value.clone()) }).await.unwrap();
        for _ in 0..3 {
            tokio::time::sleep(timeout / 2).await;
            cache.get(1, timeout, async { Err("created again") }).await.unwrap();
        }
        tokio::time::sleep(timeout * 2).await;
        assert_eq!(Arc::strong_count(&value), 1);
    }
}
