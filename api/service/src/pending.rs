//! Two-step creation of a pool or network: one call per member with `?target=`, then one without. The member that
//! receives the first calls stores them here until the last one creates the object. Basalt itself does not need the
//! first step. If the object cannot be created, what was set for the members is kept for the next attempt.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use basalt_model::NodeId;
use basalt_types::Map;

/// Kind of pending object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum What {
    Pool,
    Network,
}

/// Object waiting to be created.
#[derive(Debug, Clone, Default)]
pub(crate) struct Waiting {
    pub(crate) driver: String,
    pub(crate) members: BTreeMap<NodeId, Map>,
}

/// Objects waiting to be created.
#[derive(Debug, Default)]
pub(crate) struct Pending(Mutex<BTreeMap<(What, String), Waiting>>);

impl Pending {
    fn waiting(&self) -> std::sync::MutexGuard<'_, BTreeMap<(What, String), Waiting>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the part of one member.
    pub(crate) fn add(&self, what: What, name: &str, driver: &str, (node, config): (NodeId, Map)) {
        let mut waiting = self.waiting();
        let object = waiting.entry((what, name.to_owned())).or_default();
        object.driver = driver.to_owned();
        object.members.insert(node, config);
    }

    /// Returns the pending object of this name.
    pub(crate) fn get(&self, what: What, name: &str) -> Option<Waiting> {
        self.waiting().get(&(what, name.to_owned())).cloned()
    }

    /// Lists the pending objects of this kind.
    pub(crate) fn list(&self, what: What) -> Vec<(String, Waiting)> {
        let waiting = self.waiting();
        waiting.iter().filter(|((w, _), _)| *w == what).map(|((_, n), object)| (n.clone(), object.clone())).collect()
    }

    /// Removes a pending object, and returns it if there was one.
    pub(crate) fn take(&self, what: What, name: &str) -> Option<Waiting> {
        self.waiting().remove(&(what, name.to_owned()))
    }

    /// Stores an object again that could not be created. While it existed, nobody could set another one up.
    pub(crate) fn put_back(&self, what: What, name: &str, object: Waiting) {
        self.waiting().entry((what, name.to_owned())).or_insert(object);
    }
}
