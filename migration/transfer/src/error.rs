//! Errors of volume transfers between members.

use std::io;

use basalt_runtime::error_chain;
use basalt_step::StepError;

use crate::request::Refusal;

/// Why a volume could not be received.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The receiving pool failed.
    #[error(transparent)]
    Store(#[from] basalt_storage::Error),
    /// The volume's owner refuses to send it.
    #[error("{}", .0.why)]
    Refused(Refusal),
    /// The other end cannot be reached, or was lost for too long.
    #[error("{0}")]
    PeerUnreachable(String),
    /// Native file system streams cannot be applied, for example because their base snapshot is missing here.
    #[error("its native file system streams cannot be applied")]
    IncompatibleStream,
    /// The other end violated the protocol.
    #[error("the transfer failed")]
    Protocol(#[source] io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Error::Protocol(error)
    }
}

impl From<Error> for StepError {
    fn from(error: Error) -> Self {
        let message = error_chain(&error);
        match error {
            Error::Store(error) => error.into(),
            Error::Refused(refusal) if refusal.is_temporary => StepError::Busy(message),
            Error::Refused(_) | Error::IncompatibleStream | Error::Protocol(_) => StepError::Refused(message),
            Error::PeerUnreachable(_) => StepError::PeerGone(message),
        }
    }
}
