//! Guests that can save their memory and resume from it.
//!
//! ```text
//!   save --> paused, memory on its volume --+--> resume   the guest continues, and the memory is deleted
//!                                           '--> stop     the next start, on any host, resumes from the memory
//! ```
//! **Invariants.** Saved memory is deleted when the guest continues, because it would no longer match the disks. So a
//! running guest has no saved memory, and saved memory is never used twice. A file of saved memory is always complete.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::InstanceId;
use uuid::Uuid;

use crate::Error;

/// Saves the memory of guests.
#[async_trait]
pub trait Stateful: Send + Sync {
    /// Saves the memory of a running guest under the identifier `name`. It is stored in the engine's directory: the
    /// directory on the guest's volume in which the engine keeps its files. The guest stays paused, and its disks match
    /// the memory until it is resumed. The saved memory may take at most `limit` bytes.
    ///
    /// # Errors
    /// The guest keeps running, and no saved memory is left. [`Error::Unsupported`] if its memory cannot be saved,
    /// [`Error::OverLimit`] if it exceeds the limit.
    async fn save(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error>;

    /// Returns the name of the saved memory in an engine's directory, if there is any. The guest's next start resumes
    /// from that memory.
    async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error>;

    /// Deletes saved memory. Idempotent.
    async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error>;
}
