//! Converts errors of storage and of the agent to the error type of the API's ports.

use basalt_port::PortError;
use basalt_storage::ErrorKind;

use crate::error::StepError;
use crate::user_error::answer;

/// Converts an error of a pool, or of the image store.
pub fn error(error: basalt_storage::Error) -> PortError {
    of_kind(error.kind(), answer(basalt_runtime::chain(&error)))
}

/// Returns the error of this kind.
pub fn of_kind(kind: ErrorKind, text: String) -> PortError {
    match kind {
        // `PortError::NotFound` appends " not found" itself.
        ErrorKind::NotFound => PortError::NotFound(text.trim_end_matches(" not found").to_owned()),
        ErrorKind::NoSpace => PortError::NoSpace(text),
        ErrorKind::Invalid | ErrorKind::Unsupported => PortError::Invalid(text),
        ErrorKind::Busy => PortError::Conflict(text),
        ErrorKind::Host => PortError::Internal(text),
    }
}

/// Converts the error of a step on a volume.
pub fn refused(error: StepError) -> PortError {
    let text = error.to_string();
    match error {
        StepError::NoSpace(_) => PortError::NoSpace(answer(text)),
        StepError::Busy(_) | StepError::Overtaken => PortError::Conflict(answer(text)),
        StepError::PeerGone(_) | StepError::NoQuorum(_) => PortError::Unavailable(answer(text)),
        StepError::Refused(_) | StepError::Problems(_) | StepError::Missing(_) | StepError::StillRuns(_) => {
            PortError::Invalid(answer(text))
        }
        StepError::Host(_) => PortError::Internal(answer(text)),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn what_is_missing_is_said_once() {
        let missing = super::error(basalt_storage::Error::NotFound { what: "volume v1".into() });
        assert_eq!(missing.to_string(), "volume v1 not found");
    }
}
