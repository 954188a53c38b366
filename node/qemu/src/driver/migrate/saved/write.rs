//! Writes the memory of a running VM to a file.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::Directory;
use basalt_driver::host::step_error;
use basalt_model::InstanceId;
use basalt_runtime::spawn_blocking;
use serde_json::json;

use super::{POLL_INTERVAL, SAVE_STEP};
use crate::driver::migrate::multifd::Endpoint;
use crate::driver::migrate::progress_unless_in_state;
use crate::driver::migrate::send::{self, MAX_DOWNTIME_MS, UNTHROTTLED_DOWNTIME_MS};
use crate::driver::{CONNECT_TIMEOUT, qmp_error};
use crate::memory;
use crate::qmp::{MigrateSetParameters, Qmp, QmpError, QueryMigrate};

/// Saves the memory of one running VM through its QEMU process.
#[derive(Debug)]
pub(super) struct MemoryWriter {
    pub(super) id: InstanceId,
    /// The VM's runtime directory, which contains the QMP socket.
    pub(super) directory: Directory,
    pub(super) process: Process,
}

impl MemoryWriter {
    /// Writes `header` and then the VM's memory to a file in `state_directory`. On success, the VM is left paused.
    ///
    /// # Errors
    /// After an error, the VM keeps running, perhaps without its vsock device, which may have been unplugged for the
    /// save. A partial file may remain.
    pub(super) async fn write(
        &self,
        state_directory: PathBuf,
        header: String,
        max_bytes: Option<u64>,
    ) -> Result<(), Error> {
        let save_error = || step_error(self.id, SAVE_STEP);
        let (qemu_end, agent_end) = UnixStream::pair().map_err(save_error())?;
        self.start_sending(OwnedFd::from(qemu_end).into()).await.map_err(qmp_error(self.id, SAVE_STEP))?;
        let directory = state_directory.clone();
        let write_task = spawn_blocking(SAVE_STEP, move || memory::write(&directory, &header, agent_end, max_bytes));
        let (write_result, send_result) = tokio::join!(write_task, self.wait_until_sent());
        match (write_result.unwrap_or_else(|panic| Err(io::Error::other(panic))), send_result) {
            (Err(error), _) if error.kind() == io::ErrorKind::FileTooLarge => {
                let mebibytes = max_bytes.unwrap_or_default() >> 20;
                let reason = format!("it needs more than {mebibytes} MiB, the size.state of the root disk");
                Err(Error::OverLimit(format!("its memory cannot be saved: {reason}")))
            }
            // Report the write error: QEMU's error only says that the socket was closed.
            (Err(error), _) => Err(save_error()(error)),
            (Ok(()), Err(error)) => Err(error),
            (Ok(()), Ok(())) => {
                let commit_result = spawn_blocking(SAVE_STEP, move || memory::commit(&state_directory)).await;
                commit_result.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(save_error())
            }
        }
    }

    async fn connect_qmp(&self) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.directory.file("qmp.sock"), CONNECT_TIMEOUT).await
    }

    /// Tells QEMU to send the VM's state to `socket`. QEMU then holds the only descriptor of that socket, so the reader
    /// sees the end of the stream when QEMU has finished.
    async fn start_sending(&self, socket: File) -> Result<(), QmpError> {
        let is_live_migration = false;
        send::start_outgoing_migration(
            &mut self.connect_qmp().await?,
            self.directory.path(),
            is_live_migration,
            UNTHROTTLED_DOWNTIME_MS,
            Endpoint::Socket(socket),
        )
        .await
    }

    /// Waits until QEMU has sent everything.
    async fn wait_until_sent(&self) -> Result<(), Error> {
        let mut allows_any_downtime = false;
        loop {
            let query = async {
                let mut qmp = self.connect_qmp().await?;
                let migration = qmp.run(&QueryMigrate {}).await?;
                // After the first full pass over the memory, allow any downtime. Otherwise, a guest that writes heavily
                // would never be paused.
                if !allows_any_downtime && migration.ram.as_ref().is_some_and(|ram| ram.dirty_sync_count > 1) {
                    qmp.run(&MigrateSetParameters { parameters: json!({ "downtime-limit": MAX_DOWNTIME_MS }) }).await?;
                    allows_any_downtime = true;
                }
                Ok(migration)
            };
            match query.await {
                Ok(migration) => {
                    let save_error =
                        |detail| Error::StepFailed { id: self.id, action: SAVE_STEP, detail, source: None };
                    // `None` means that the migration has reached the state `completed`.
                    if progress_unless_in_state(migration, "completed").map_err(save_error)?.is_none() {
                        return Ok(());
                    }
                }
                // QEMU does not respond while it sends the remaining memory.
                Err(QmpError::Timeout { .. }) if self.process.is_alive() => {}
                Err(error) => return Err(qmp_error(self.id, SAVE_STEP)(error)),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests;
