//! Request errors. HTTP status codes are decided only here.

use basalt_model::keys::InvalidKey;
use http::StatusCode;

/// Reason for refusing a request. The text is public.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Unacceptable value in a request field.
    #[error("{field}: {why}")]
    Invalid { field: String, why: String },
    /// The request is invalid as a whole, or the object's state does not allow it.
    #[error("{0}")]
    Refused(String),
    #[error("not authorized")]
    NotTrusted,
    #[error("{0}")]
    Forbidden(String),
    #[error("{0} not found")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
    #[error("ETag doesn't match: {0}")]
    Changed(String),
    #[error("the body is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the body did not arrive in time")]
    Timeout,
    #[error("method {0} is not allowed on this path")]
    NoSuchMethod(String),
    #[error("not initialised: run `basalt init` or `incus admin init` first")]
    NotInitialised,
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    NoSpace(String),
    #[error("{0}")]
    Internal(String),
}

impl Error {
    /// Creates an error for an unacceptable field.
    pub fn invalid(field: impl Into<String>, why: impl ToString) -> Self {
        Error::Invalid { field: field.into(), why: why.to_string() }
    }

    /// Creates one error for all invalid keys of a configuration.
    pub fn keys(field: &str, wrong: &[InvalidKey]) -> Self {
        let why: Vec<String> = wrong.iter().map(ToString::to_string).collect();
        Error::Invalid { field: field.into(), why: why.join("; ") }
    }

    /// Returns the HTTP status code of the error.
    pub fn code(&self) -> StatusCode {
        match self {
            Error::Invalid { .. } | Error::Refused(_) => StatusCode::BAD_REQUEST,
            Error::NotTrusted | Error::Forbidden(_) => StatusCode::FORBIDDEN,
            Error::NotFound(_) => StatusCode::NOT_FOUND,
            // Stock servers return 501 here. No client checks this, and a 5xx is reserved for server faults.
            Error::NoSuchMethod(_) => StatusCode::METHOD_NOT_ALLOWED,
            Error::Conflict(_) => StatusCode::CONFLICT,
            Error::Changed(_) => StatusCode::PRECONDITION_FAILED,
            Error::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Error::Timeout => StatusCode::REQUEST_TIMEOUT,
            Error::NotInitialised | Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Error::NoSpace(_) => StatusCode::INSUFFICIENT_STORAGE,
            Error::Internal(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// Converts errors of long-running work, and all errors that convert to them.
impl<E: Into<basalt_service::Error>> From<E> for Error {
    fn from(error: E) -> Self {
        use basalt_service::Error as Task;
        match error.into() {
            Task::Invalid { field, why } => Error::Invalid { field, why },
            Task::Refused(why) => Error::Refused(why),
            Task::Forbidden(why) => Error::Forbidden(why),
            Task::NotFound(what) => Error::NotFound(what),
            Task::Conflict(why) => Error::Conflict(why),
            Task::Changed(why) => Error::Changed(why),
            Task::Unavailable(why) => Error::Unavailable(why),
            Task::NoSpace(why) => Error::NoSpace(why),
            Task::Internal(why) => Error::Internal(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::ProposeError;

    use super::*;

    #[test]
    fn no_quorum_is_503() {
        for error in [ProposeError::NoLeader("x".into()), ProposeError::Unknown("x".into())] {
            assert_eq!(Error::from(error).code(), StatusCode::SERVICE_UNAVAILABLE);
        }
    }

    #[test]
    fn operations_and_answers_have_the_same_texts() {
        use basalt_service::Error as Task;
        let text = || "x".to_owned();
        for error in [
            Task::Invalid { field: text(), why: text() },
            Task::Refused(text()),
            Task::Forbidden(text()),
            Task::NotFound(text()),
            Task::Conflict(text()),
            Task::Changed(text()),
            Task::Unavailable(text()),
            Task::NoSpace(text()),
            Task::Internal(text()),
        ] {
            assert_eq!(Error::from(error.clone()).to_string(), error.to_string());
        }
        assert_eq!(Error::NotTrusted.to_string(), "not authorized");
    }
}
