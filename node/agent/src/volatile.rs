//! Values that are generated once per instance and stored in its configuration as `volatile.*`.

use std::collections::BTreeMap;

use basalt_model::instance::Instance;

/// New `volatile.*` values of an instance. They must be stored in the replicated state before they are used on the
/// host.
#[derive(Debug)]
pub(super) struct VolatileChanges<'a> {
    pub(super) instance: &'a Instance,
    changes: BTreeMap<String, Option<String>>,
}

impl<'a> VolatileChanges<'a> {
    pub(super) fn new(instance: &'a Instance) -> Self {
        VolatileChanges { instance, changes: BTreeMap::new() }
    }

    /// Returns the instance's value, or generates a new one if it has none.
    pub(super) fn get_or_generate(&mut self, key: &str, generate: impl FnOnce() -> String) -> String {
        match self.instance.spec.config.get(key).filter(|value| !value.is_empty()) {
            Some(value) => value.clone(),
            None => {
                let value = generate();
                self.set(key, value.clone());
                value
            }
        }
    }

    /// Replaces the instance's value.
    pub(super) fn set(&mut self, key: &str, value: String) {
        if self.instance.spec.config.get(key) != Some(&value) {
            self.changes.insert(key.to_owned(), Some(value));
        }
    }

    /// Returns the values to store, by key. The type allows `None`, which removes a key, but no value here is `None`.
    pub(super) fn into_changes(self) -> BTreeMap<String, Option<String>> {
        self.changes
    }
}
