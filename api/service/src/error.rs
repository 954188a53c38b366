//! Errors of requests and of long-running work. Users see the texts, in responses and in operations.

use basalt_model::keys::InvalidKey;
use basalt_model::reason::Reason;
use basalt_model::{NodeId, ProposeError, ReadError, Rejected, restriction};
use basalt_port::PortError;
use basalt_types::envelope::ErrorCause;

/// Reason why a request or its work failed. Users see the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A field of the request is invalid.
    #[error("{field}: {why}")]
    Invalid { field: String, why: String },
    /// The request is invalid as a whole, or the object's state does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The request would exceed the project limit with this configuration key.
    #[error("{message}")]
    LimitReached { key: String, message: String },
    /// No member has the capacity for an instance. Only `detailed_message` has the capacity figures of the members,
    /// which tenants must not see.
    #[error("{message}")]
    NoCapacity { message: String, detailed_message: String },
    #[error("This console is already connected. Force is required to take it over.")]
    ConsoleInUse,
    #[error("not authorized")]
    NotTrusted,
    /// The login or the token of the request is not valid.
    #[error("{0}")]
    Unauthenticated(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0} not found")]
    NotFound(String),
    /// Another object has the name or the fingerprint.
    #[error("{0}")]
    AlreadyExists(String),
    /// The request conflicts with another object or with work in progress.
    #[error("{0}")]
    Conflict(String),
    /// The object has changed since the version that the request is based on.
    #[error("ETag doesn't match: {0}")]
    EtagMismatch(String),
    #[error("the body is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the body did not arrive in time")]
    Timeout,
    #[error("{0}")]
    TooManyRequests(String),
    #[error("not initialised: run `basalt init` or `incus admin init` first")]
    NotInitialised,
    /// Only the member with this id can serve the request. Nothing was changed.
    #[error("the request must be sent to member {0}")]
    ForwardTo(NodeId),
    /// This member cannot reach a leader that has a quorum.
    #[error("{0}")]
    NoQuorum(String),
    /// Another member, a storage pool or a service is currently unavailable.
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

    /// Creates the error for a request that would exceed the project limit with the configuration key `key`.
    pub(crate) fn limit_reached(key: String, why: &str) -> Self {
        Error::LimitReached { message: format!("{key}: {why}"), key }
    }

    /// Converts the error of one part of a request into an error for the whole request, with the text `message`.
    /// `LimitReached` keeps its variant and key, so that clients can recognise it. Any other error becomes `Refused`.
    pub(crate) fn for_whole_request(&self, message: String) -> Self {
        match self {
            Error::LimitReached { key, .. } => Error::LimitReached { key: key.clone(), message },
            Error::NoCapacity { message: step_message, detailed_message } => {
                Error::NoCapacity { detailed_message: message.replace(step_message, detailed_message), message }
            }
            _ => Error::Refused(message),
        }
    }

    /// Returns a machine-readable cause for the errors that clients cannot identify by the HTTP status code alone.
    pub fn typed_cause(&self) -> Option<ErrorCause> {
        match self {
            Error::NotTrusted => Some(ErrorCause::NotTrusted),
            Error::NotInitialised => Some(ErrorCause::NotInitialised),
            Error::NoQuorum(_) => Some(ErrorCause::NoQuorum),
            Error::AlreadyExists(_) => Some(ErrorCause::AlreadyExists),
            Error::ConsoleInUse => Some(ErrorCause::ConsoleInUse),
            Error::LimitReached { key, .. } => Some(ErrorCause::LimitReached { key: key.clone() }),
            Error::NoCapacity { message, .. } => Some(ErrorCause::NoCapacity { summary: message.clone() }),
            _ => None,
        }
    }

    /// Creates the error for a request that the project restriction `key` forbids. The message says who can lift the
    /// restriction.
    pub(crate) fn restricted(key: &str, why: &str) -> Self {
        Error::Forbidden(format!("{key}: {why}; {}", restriction::remedy(key)))
    }

    /// Creates one error for all invalid keys of a configuration.
    pub fn invalid_keys(field: &str, invalid_keys: &[InvalidKey]) -> Self {
        let why: Vec<String> = invalid_keys.iter().map(ToString::to_string).collect();
        Error::Invalid { field: field.into(), why: why.join("; ") }
    }
}

pub(crate) fn fail_if_some(error: Option<Error>) -> Result<(), Error> {
    error.map_or(Ok(()), Err)
}

impl From<&Reason> for Error {
    fn from(reason: &Reason) -> Self {
        let message = reason.text_without_capacity_figures();
        if reason.problems().iter().any(|problem| problem.capacity_figures.is_some()) {
            Error::NoCapacity { message, detailed_message: reason.to_string() }
        } else {
            Error::Refused(message)
        }
    }
}

impl From<Rejected> for Error {
    fn from(rejected: Rejected) -> Self {
        match rejected {
            Rejected::NotFound { object_type, name } => {
                Error::NotFound(format!("{} {name:?}", capitalize(&object_type)))
            }
            // An Ansible module compares this exact text.
            Rejected::AlreadyExists { object_type: kind, .. } if kind == "certificate" => {
                Error::AlreadyExists("Certificate already in trust store".into())
            }
            Rejected::AlreadyExists { object_type: kind, name } => {
                Error::AlreadyExists(format!("{} {name:?} already exists", capitalize(&kind)))
            }
            Rejected::Changed { object_type: kind, generation } => Error::EtagMismatch(format!(
                "the {kind} was changed by another request (now at generation {generation})"
            )),
            Rejected::Busy(why) => Error::Refused(why),
            Rejected::Taken(why) => Error::Conflict(why),
            Rejected::Invalid { field, why } => match restriction::remedy_for_field(&field) {
                Some(remedy) => Error::Invalid { field, why: format!("{why}; {remedy}") },
                None => Error::Invalid { field, why },
            },
            Rejected::LimitReached { key, why } => Error::limit_reached(key, &why),
            Rejected::Stale(_) | Rejected::FeatureLevel { .. } => Error::Unavailable(rejected.to_string()),
            Rejected::Token(_) => Error::Forbidden(rejected.to_string()),
        }
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(rejected) => rejected.into(),
            ProposeError::NoLeader(_) => {
                Error::NoQuorum(format!("{error}; nothing was changed, and lists are still available"))
            }
            ProposeError::Unknown(_) => {
                Error::NoQuorum(format!("{error}; the change may have been applied: check before trying again"))
            }
            ProposeError::Storage(_) => Error::Unavailable(error.to_string()),
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        Error::NoQuorum(format!("{error}; nothing was changed, and lists are still available"))
    }
}

impl From<PortError> for Error {
    fn from(error: PortError) -> Self {
        match error {
            PortError::NotFound(object) => Error::NotFound(object),
            PortError::Invalid(why) => Error::Refused(why),
            PortError::Conflict(why) => Error::Conflict(why),
            PortError::NotRunning => Error::Refused("Instance is not running".into()),
            PortError::NoQuorum(why) => Error::NoQuorum(why),
            PortError::Unavailable(why) => Error::Unavailable(why),
            PortError::NoSpace(why) => Error::NoSpace(why),
            PortError::Internal(why) => Error::Internal(why),
        }
    }
}

/// Capitalises the first letter, for the start of an error text: `instance` becomes `Instance`.
fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_clients_match() {
        let not_found = Rejected::NotFound { object_type: "instance".into(), name: "c1".into() };
        assert_eq!(Error::from(not_found).to_string(), "Instance \"c1\" not found");
        let trusted = Rejected::AlreadyExists { object_type: "certificate".into(), name: "ab".into() };
        assert_eq!(Error::from(trusted).to_string(), "Certificate already in trust store");
        assert_eq!(Error::from(PortError::NotRunning).to_string(), "Instance is not running");
        let template = || PortError::NotFound("Template".into());
        assert_eq!([template().to_string(), Error::from(template()).to_string()], ["Template not found"; 2]);
    }

    #[test]
    fn limit_reached_is_kept_for_the_whole_request() {
        let error = Error::from(Rejected::LimitReached { key: "limits.disk".into(), why: "too large".into() });
        let refusal = error.for_whole_request(format!("cannot copy the volume: {error}"));
        assert_eq!(refusal.to_string(), "cannot copy the volume: limits.disk: too large");
        assert_eq!(refusal.typed_cause(), Some(ErrorCause::LimitReached { key: "limits.disk".into() }));
    }

    #[test]
    fn a_missing_leader_has_the_cause_no_quorum() {
        for error in [ProposeError::NoLeader("x".into()), ProposeError::Unknown("x".into())] {
            assert_eq!(Error::from(error).typed_cause(), Some(ErrorCause::NoQuorum));
        }
    }
}
