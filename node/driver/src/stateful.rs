//! Guests that can save their memory and resume from it.
//!
//! ```text
//!   save --> paused, memory on its volume --+--> resume   the guest continues, and the memory is deleted
//!                                           '--> stop     the next start uses the memory, on whichever host
//! ```
//! **Invariants.** A running guest has no saved memory, which would no longer match its disks. So saved memory is never
//! used twice, and a file that exists is complete.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::InstanceId;
use uuid::Uuid;

use crate::Error;

/// Saves the memory of guests.
#[async_trait]
pub trait Stateful: Send + Sync {
    /// Saves the memory of a running guest, under this name, in its engine's directory on its volume. The guest stays
    /// paused, and its disks match the memory until it is resumed. The saved memory may take at most `limit` bytes.
    ///
    /// # Errors
    /// The guest keeps running, and no saved memory is left. [`Error::Unsupported`] if its memory cannot be saved,
    /// [`Error::OverLimit`] if it exceeds the limit.
    async fn save(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error>;

    /// The name of the saved memory in an engine's directory, if there is any. The next start uses it.
    async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error>;

    /// Deletes saved memory. Idempotent.
    async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error>;
}
