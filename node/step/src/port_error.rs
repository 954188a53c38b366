//! Converts errors of storage and of the agent's steps to `PortError`, the error type of the traits through which the
//! API reaches its member. `redact_for_response` removes command lines and host paths, which tenants must not see.

use basalt_port::PortError;
use basalt_storage::ErrorKind;

use crate::error::StepError;
use crate::user_error::redact_for_response;

/// Converts an error of a pool, or of the image store.
pub fn from_storage_error(error: basalt_storage::Error) -> PortError {
    from_kind(error.kind(), redact_for_response(basalt_runtime::error_chain(&error)))
}

/// Converts a storage error that is given as its kind and its text.
pub fn from_kind(kind: ErrorKind, text: String) -> PortError {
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
pub fn from_step_error(error: StepError) -> PortError {
    let text = error.to_string();
    match error {
        StepError::NoSpace(_) => PortError::NoSpace(redact_for_response(text)),
        StepError::Busy(_) | StepError::Superseded => PortError::Conflict(redact_for_response(text)),
        StepError::PeerGone(_) | StepError::NoQuorum(_) => PortError::Unavailable(redact_for_response(text)),
        StepError::Refused(_) | StepError::Problems(_) | StepError::Missing(_) | StepError::StillRunning(_) => {
            PortError::Invalid(redact_for_response(text))
        }
        StepError::Host(_) => PortError::Internal(redact_for_response(text)),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn not_found_appears_only_once_in_the_message() {
        let missing = super::from_storage_error(basalt_storage::Error::NotFound { object: "volume v1".into() });
        assert_eq!(missing.to_string(), "volume v1 not found");
    }
}
