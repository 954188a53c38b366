//! Exec, consoles and logs of this member's guests.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::{Drivers, Error, GuestAccess, GuestScreen, InstanceDriver};
use basalt_migration::pause_lock::PauseLocks;
use basalt_model::instance::{Engine, ScreenProtocol};
use basalt_model::microvm::USE_QEMU_HINT;
use basalt_model::{Cluster, InstanceId};
use basalt_port::{ExecRequest, GuestIo, GuestProcess, Guests, PortError};
use basalt_step::user_error::{configured_paths, redact, redact_for_response};

/// Access to guests, through their drivers.
#[derive(Debug)]
pub struct NodeGuests {
    pub cluster: Arc<dyn Cluster>,
    pub drivers: Drivers,
    /// Lets a request wait while a migration has paused its guest.
    pub pause_locks: Arc<PauseLocks>,
}

impl NodeGuests {
    fn driver(&self, id: InstanceId) -> Result<Option<&dyn InstanceDriver>, PortError> {
        let view = self.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        Ok(self.drivers.for_instance(instance).map(|driver| &**driver))
    }

    /// Returns the driver's interface for exec, consoles and logs.
    fn access(&self, id: InstanceId) -> Result<&dyn GuestAccess, PortError> {
        let guest_access = self.driver(id)?.and_then(|driver| driver.access());
        guest_access.ok_or_else(|| PortError::Invalid("this kind of instance does not support exec or consoles".into()))
    }

    fn screens(&self, id: InstanceId) -> Result<&dyn GuestScreen, PortError> {
        let driver = self.driver(id)?;
        driver.and_then(|driver| driver.screens()).ok_or_else(|| {
            PortError::Invalid(match driver.map(|driver| driver.engine()) {
                Some(Engine::Vmm) => format!("a microVM has no screen, only its text console: {USE_QEMU_HINT}"),
                Some(_) | None => "containers have no graphical console; use the text console (type=console)".into(),
            })
        })
    }
}

pub(super) fn to_port_error(error: Error) -> PortError {
    match error {
        Error::NotFound { .. } | Error::NotRunning { .. } => PortError::NotRunning,
        // These messages are safe to show: they quote the user's request or the guest agent, with paths inside the
        // guest.
        Error::Unsupported(_) | Error::OverLimit(_) | Error::NoAgent { .. } => PortError::Invalid(error.to_string()),
        Error::EpochMismatch { .. } | Error::Timeout { .. } => PortError::Conflict(error.user_message()),
        Error::Host(_)
        | Error::Frozen { .. }
        | Error::StepFailed { .. }
        | Error::DeferredToNextStart { .. }
        | Error::FailedChanges(_) => PortError::Internal(redact_for_response(error.user_message())),
    }
}

/// Converts the error from reading a log. A log may be missing because a member deletes it when the instance moves to
/// another member.
fn log_error(error: Error) -> PortError {
    match error {
        Error::NotFound { .. } => PortError::Invalid(
            "There is no log: the instance has not run on its current member. `basalt info` and `basalt warning \
             list --all` show why it failed earlier"
                .into(),
        ),
        other => to_port_error(other),
    }
}

/// Adapts a driver's process to the API's port.
#[derive(Debug)]
struct Process(Box<dyn basalt_driver::GuestProcess>);

#[async_trait]
impl GuestProcess for Process {
    fn signal(&self, signal: i32) -> Result<(), PortError> {
        self.0.signal(signal).map_err(to_port_error)
    }

    fn resize(&self, columns: u16, rows: u16) -> Result<(), PortError> {
        self.0.resize(columns, rows).map_err(to_port_error)
    }

    async fn wait(&mut self) -> Result<i32, PortError> {
        self.0.wait().await.map_err(to_port_error)
    }
}

type ProcessWithIo = (GuestIo, Box<dyn GuestProcess>);

fn wrap_process(io: GuestIo, process: Box<dyn basalt_driver::GuestProcess>) -> ProcessWithIo {
    (io, Box::new(Process(process)))
}

#[async_trait]
impl Guests for NodeGuests {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<ProcessWithIo, PortError> {
        let guest_access = self.access(id)?;
        let start_process = || guest_access.exec(id, request.clone());
        let (io, process) = self.pause_locks.retry_after_pause(id, start_process).await.map_err(to_port_error)?;
        Ok(wrap_process(io, process))
    }

    async fn console(&self, id: InstanceId) -> Result<ProcessWithIo, PortError> {
        let (io, process) = self.access(id)?.console(id).await.map_err(to_port_error)?;
        Ok(wrap_process(io, process))
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, PortError> {
        self.access(id)?.console_log(id).await.map_err(log_error)
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), PortError> {
        self.access(id)?.clear_console_log(id).await.map_err(to_port_error)
    }

    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, PortError> {
        let log = self.access(id)?.engine_log(id).await.map_err(log_error)?;
        let view = self.cluster.view();
        let instance_paths =
            view.instances.get(&id).map(|instance| configured_paths(&view, instance)).unwrap_or_default();
        Ok(redact(&String::from_utf8_lossy(&log), &instance_paths).into_bytes())
    }

    async fn screen(&self, id: InstanceId, protocol: ScreenProtocol) -> Result<PathBuf, PortError> {
        self.screens(id)?.screen_socket(id, protocol).await.map_err(to_port_error)
    }

    async fn screenshot(&self, id: InstanceId) -> Result<Vec<u8>, PortError> {
        self.screens(id)?.screenshot(id).await.map_err(to_port_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_log_does_not_mean_that_the_instance_is_down() {
        let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        assert!(matches!(log_error(Error::NotFound { id }), PortError::Invalid(why) if why.contains("no log")));
        assert!(matches!(log_error(Error::NotRunning { id }), PortError::NotRunning));
    }
}
