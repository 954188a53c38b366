//! A gate counts running work: each piece of work holds a guard of the gate. During a shutdown, the cancellation token
//! of a `Shutdown` asks the work to stop, and the gate is used to wait until all guards are dropped.
//!
//! Guards are named, so that the work that delays a shutdown can be reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

/// A set of named guards, one for each piece of running work. Cheap to clone; all clones share one gate.
#[derive(Clone, Debug)]
pub struct Gate {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    guards: Mutex<Guards>,
    count: watch::Sender<usize>,
}

#[derive(Debug, Default)]
struct Guards {
    last_id: u64,
    names: BTreeMap<u64, &'static str>,
}

impl Default for Gate {
    fn default() -> Self {
        Self::new()
    }
}

impl Gate {
    /// A gate without guards.
    pub fn new() -> Self {
        let count = watch::channel(0).0;
        Self { inner: Arc::new(Inner { guards: Mutex::default(), count }) }
    }

    /// Enters the gate, until the guard is dropped.
    pub fn enter(&self, name: &'static str) -> Guard {
        let id = self.inner.change(|guards| {
            guards.last_id += 1;
            guards.names.insert(guards.last_id, name);
            guards.last_id
        });
        Guard { inner: Arc::clone(&self.inner), id, name, _outer: None }
    }

    /// Names of the guards, in the order of their entry.
    pub fn names(&self) -> Vec<&'static str> {
        self.inner.guards.lock().names.values().copied().collect()
    }

    /// Number of guards.
    pub fn len(&self) -> usize {
        *self.inner.count.borrow()
    }

    /// Whether there are no guards.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until there are no guards. Cancel-safe.
    pub async fn wait_until_empty(&self) {
        // The sender lives in `self`, so the channel cannot close while we wait.
        let _ = self.inner.count.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Waits until no guard has this name. Cancel-safe.
    pub async fn wait_until_released(&self, name: &'static str) {
        let mut count = self.inner.count.subscribe();
        while self.names().contains(&name) {
            // The sender lives in `self`, so the channel cannot close.
            let _ = count.changed().await;
        }
    }
}

impl Inner {
    /// Changes the set of guards and publishes the new count under one lock, so that counts arrive in order.
    fn change<T>(&self, modify: impl FnOnce(&mut Guards) -> T) -> T {
        let mut guards = self.guards.lock();
        let result = modify(&mut guards);
        self.count.send_replace(guards.names.len());
        result
    }
}

/// An entry in a [`Gate`], which ends when this is dropped.
#[derive(Debug)]
pub struct Guard {
    inner: Arc<Inner>,
    id: u64,
    name: &'static str,
    /// The guard in the parent's gate: work in a child `Shutdown` also counts in its parent.
    _outer: Option<Box<Guard>>,
}

impl Guard {
    pub(crate) fn with_outer_guard(mut self, outer: Guard) -> Self {
        self._outer = Some(Box::new(outer));
        self
    }

    /// The name given at entry.
    pub fn name(&self) -> &'static str {
        self.name
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.inner.change(|guards| guards.names.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_for_the_last_guard() {
        let gate = Gate::new();
        gate.wait_until_empty().await;
        let a = gate.enter("a");
        let b = gate.enter("b");
        assert_eq!((gate.names(), gate.len()), (vec!["a", "b"], 2));
        drop(a);
        assert!(tokio::time::timeout(Duration::from_secs(1), gate.wait_until_empty()).await.is_err());
        drop(b);
        gate.wait_until_empty().await;
        assert!(gate.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_all_guards_with_one_name() {
        let gate = Gate::new();
        let first = gate.enter("a");
        let second = gate.enter("a");
        let _other = gate.enter("b");
        drop(first);
        assert!(tokio::time::timeout(Duration::from_secs(1), gate.wait_until_released("a")).await.is_err());
        tokio::join!(gate.wait_until_released("a"), async { drop(second) });
        assert_eq!(gate.names(), ["b"]);
    }
}
