//! Errors of calls to the agent in a guest.

use std::time::Duration;

use basalt_model::InstanceId;
use basalt_runtime::{BoxError, error_chain};

/// A failed call to the agent in a guest.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No agent answers: the guest has none, or it is not running.
    #[error("VM agent isn't currently running")]
    Absent,
    /// `action` did not finish within the time `after`.
    #[error("{action}: the guest agent did not respond within {} s", .after.as_secs())]
    Timeout { action: String, after: Duration },
    /// The connection broke during `action`, or the answer is invalid.
    #[error("{action}: no valid response from the guest agent")]
    Failed { action: String, source: BoxError },
    /// The guest agent starts a process only after the host has connected the websockets for its input and output. It
    /// has timed out waiting for them, and has not started the process.
    #[error("the guest was too slow to start the command: try again when it has more CPU time")]
    AttachTimedOut,
    /// The guest agent has refused the call, with this message.
    #[error("{0}")]
    Refused(String),
    /// `action` failed on the host.
    #[error("cannot {action}")]
    Host { action: &'static str, source: BoxError },
}

impl Error {
    pub(super) fn failed(action: impl Into<String>, source: impl Into<BoxError>) -> Self {
        Error::Failed { action: action.into(), source: source.into() }
    }

    /// The driver's error for the same failure.
    pub fn into_driver_error(self, id: InstanceId) -> basalt_driver::Error {
        match self {
            Error::Absent => basalt_driver::Error::NoAgent { id },
            Error::Refused(message) => basalt_driver::Error::Unsupported(message),
            Error::Timeout { .. } | Error::Failed { .. } | Error::AttachTimedOut | Error::Host { .. } => {
                basalt_driver::Error::StepFailed {
                    id,
                    action: "ask the agent",
                    detail: error_chain(&self),
                    source: Some(Box::new(self)),
                }
            }
        }
    }
}
