//! Memory of virtual machines that outlives their processes.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Spec;
use crate::keys::instance::{VOLATILE_LAST_STATE_MEMORY, VOLATILE_LAST_STATE_MEMORY_SIZE};

/// What becomes of a virtual machine's memory when it stops or starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Memory {
    /// It is lost when the VM stops. If it was saved earlier, the VM resumes from it when it starts.
    #[default]
    Usual,
    /// It is saved when the VM stops.
    Save,
    /// Saved memory is deleted when the VM starts.
    Forget,
}

impl Memory {
    /// Whether the user has asked for nothing in particular.
    pub(super) fn is_usual(&self) -> bool {
        *self == Memory::Usual
    }
}

impl Spec {
    /// Returns the name of the memory that was saved with the disk that has this configuration, if there is any.
    pub fn saved_memory(&self) -> Option<Uuid> {
        VOLATILE_LAST_STATE_MEMORY.of(&self.config)
    }

    /// Returns the keys that describe its saved memory, for a disk that is made from this one.
    pub fn saved_memory_keys(&self) -> impl Iterator<Item = (String, String)> {
        let keys =
            self.saved_memory().map(|_| [VOLATILE_LAST_STATE_MEMORY.name(), VOLATILE_LAST_STATE_MEMORY_SIZE.name()]);
        keys.into_iter().flatten().filter_map(|key| Some((key.to_owned(), self.config.get(key)?.clone())))
    }
}
