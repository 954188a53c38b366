//! Saved memory of virtual machines.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Spec;
use crate::keys::instance::{VOLATILE_LAST_STATE_MEMORY, VOLATILE_LAST_STATE_MEMORY_SIZE};

/// What becomes of a virtual machine's memory when it stops or starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Memory {
    /// The memory is discarded when the VM stops. If memory was saved earlier, the VM resumes from it when it starts.
    #[default]
    Usual,
    /// The memory is saved when the VM stops.
    Save,
    /// Saved memory is deleted when the VM starts.
    #[serde(rename = "Forget")]
    DiscardSaved,
}

impl Memory {
    pub(super) fn is_usual(&self) -> bool {
        *self == Memory::Usual
    }
}

impl Spec {
    /// Returns the id of the VM's saved memory, if it has any. The memory belongs to the root disk of the instance or
    /// snapshot that has this spec.
    pub fn saved_memory_id(&self) -> Option<Uuid> {
        VOLATILE_LAST_STATE_MEMORY.of(&self.config)
    }

    /// Returns the config keys that describe the saved memory, with their values, to be set on a copy of the root disk.
    pub fn saved_memory_keys(&self) -> impl Iterator<Item = (String, String)> {
        let keys =
            self.saved_memory_id().map(|_| [VOLATILE_LAST_STATE_MEMORY.name(), VOLATILE_LAST_STATE_MEMORY_SIZE.name()]);
        keys.into_iter().flatten().filter_map(|key| Some((key.to_owned(), self.config.get(key)?.clone())))
    }
}
