//! Errors of requests to image servers.

use basalt_port::PortError;
use basalt_step::user_error::redact_for_response;
use basalt_storage::ErrorKind;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL, or the address behind it, is not allowed.
    #[error("{url}: {why}")]
    Refused { url: String, why: String },
    /// The server does not have the requested object. The string describes that object.
    #[error("{0}")]
    Missing(String),
    /// No connection, no answer, or a timeout.
    #[error("{url} cannot be reached: {why}")]
    Unreachable { url: String, why: String },
    /// The server sent an invalid response: a bad status, a wrong hash, or too much or too little data.
    #[error("{url}: {why}")]
    InvalidResponse { url: String, why: String },
    /// A problem on this host.
    #[error("{0}")]
    Host(String),
    /// An error of this member's storage.
    #[error(transparent)]
    Store(basalt_storage::Error),
}

impl Error {
    pub fn refused(url: &impl ToString, why: impl ToString) -> Self {
        Error::Refused { url: url.to_string(), why: why.to_string() }
    }

    pub(super) fn unreachable(url: &impl ToString, why: impl ToString) -> Self {
        Error::Unreachable { url: url.to_string(), why: why.to_string() }
    }

    pub fn invalid_response(url: &impl ToString, why: impl ToString) -> Self {
        Error::InvalidResponse { url: url.to_string(), why: why.to_string() }
    }
}

impl From<Error> for PortError {
    fn from(error: Error) -> Self {
        let text = redact_for_response(basalt_runtime::error_chain(&error));
        match error {
            Error::Missing(object) => PortError::NotFound(object),
            Error::Refused { .. } | Error::InvalidResponse { .. } => PortError::Invalid(text),
            Error::Unreachable { .. } => PortError::Unavailable(text),
            Error::Host(_) => PortError::Internal(text),
            Error::Store(error) => match error.kind() {
                ErrorKind::NoSpace => PortError::NoSpace(text),
                ErrorKind::NotFound | ErrorKind::Invalid | ErrorKind::Unsupported => PortError::Invalid(text),
                ErrorKind::Busy => PortError::Conflict(text),
                ErrorKind::Host => PortError::Internal(text),
            },
        }
    }
}
