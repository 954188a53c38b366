//! Saved memory of fake guests: a file that holds only the UUID that names the saved memory.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_runtime::ignore_missing;
use uuid::Uuid;

use super::slot::{Guest, Op};
use super::{FakeDriver, FakeHost};
use crate::host::step_error;
use crate::{Error, State, Stateful};

const MEMORY_FILE: &str = "memory";
/// Memory size of every fake guest, in bytes.
const MEMORY_BYTES: u64 = 8 << 20;

impl FakeHost {
    /// Whether a guest resumed from saved memory at its last start.
    pub fn resumed_from_memory(&self, id: InstanceId) -> Result<bool, Error> {
        Ok(self.guest(id)?.is_some_and(|guest| guest.has_resumed))
    }
}

/// Deletes the saved memory of a guest that is about to run. Returns whether there was any.
pub(super) fn delete_if_saved(id: InstanceId, guest: &Guest) -> Result<bool, Error> {
    let Some(directory) = &guest.state_directory else { return Ok(false) };
    let file = directory.join(MEMORY_FILE);
    let existed = file.exists();
    ignore_missing(std::fs::remove_file(file)).map_err(step_error(id, "delete its saved memory"))?;
    Ok(existed)
}

#[async_trait]
impl Stateful for FakeDriver {
    async fn save(&self, id: InstanceId, name: Uuid, max_bytes: Option<u64>) -> Result<(), Error> {
        self.run_operation(id, Op::Save, |stored_guest| {
            let guest = stored_guest.as_mut().ok_or(Error::NotFound { id })?;
            match guest.state {
                State::Stopped => return Err(Error::NotRunning { id }),
                State::Frozen => return Err(Error::Unsupported("it is paused: resume it first".into())),
                State::Running => {}
            }
            if max_bytes.is_some_and(|max_bytes| max_bytes < MEMORY_BYTES) {
                return Err(Error::OverLimit("its memory exceeds the size limit".into()));
            }
            let Some(directory) = &guest.state_directory else {
                return Err(Error::Unsupported("containers have no directory for saved memory".into()));
            };
            std::fs::write(directory.join(MEMORY_FILE), name.to_string()).map_err(step_error(id, "save its memory"))?;
            guest.state = State::Frozen;
            Ok(())
        })
        .await
    }

    async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        Ok(std::fs::read_to_string(directory.join(MEMORY_FILE)).ok().and_then(|name| name.parse().ok()))
    }

    async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error> {
        let result = ignore_missing(std::fs::remove_file(directory.join(MEMORY_FILE)));
        result.map_err(|error| Error::Host(format!("cannot delete saved memory: {error}")))
    }
}
