//! Node ports that long-running work needs, besides the `Cluster` port of the model.

use basalt_model::MemberName;

/// Error of a node port.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    /// Names what does not exist.
    #[error("{0} not found")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
    /// The current state does not allow the request.
    #[error("{0}")]
    Conflict(String),
    #[error("Instance is not running")]
    NotRunning,
    /// Another member or the quorum is currently unreachable.
    #[error("{0}")]
    Unavailable(String),
    /// No space left at the destination.
    #[error("{0}")]
    NoSpace(String),
    #[error("{0}")]
    Internal(String),
}

/// How the hint begins that ends a reason whose details only the member's log has.
pub const HINT: &str = " (the log of member ";

/// Adds to a reason that only the log of `member` has the details.
pub fn with_hint(reason: &str, member: &MemberName) -> String {
    format!("{reason}{HINT}{member} has the details)")
}
