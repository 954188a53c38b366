//! The error type of the ports: the traits through which the API reaches its member.

/// Error of a call from the API to its member, through a port.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    /// An object does not exist. The text names the object.
    #[error("{0} not found")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
    /// The current state does not allow the request.
    #[error("{0}")]
    Conflict(String),
    #[error("Instance is not running")]
    NotRunning,
    /// This member cannot reach a leader that has a quorum.
    #[error("{0}")]
    NoQuorum(String),
    /// Another member is currently unreachable.
    #[error("{0}")]
    Unavailable(String),
    /// No space left at the destination.
    #[error("{0}")]
    NoSpace(String),
    #[error("{0}")]
    Internal(String),
}
