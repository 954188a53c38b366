//! Errors of calls to a member, one variant for each case that callers treat differently. The underlying error is
//! returned by `source()`, and is not repeated in the message. [`Error::hint`] suggests a remedy to the user.

use std::io;
use std::time::Duration;

use basalt_types::envelope::ErrorCause;
use basalt_types::operation::Operation;

type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// Result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a failed call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The member returned an error.
    #[error("{text}")]
    Api { code: u16, text: String, cause: Option<ErrorCause> },
    /// An operation failed or was cancelled.
    #[error("{}", operation_text(.0))]
    Operation(Box<Operation>),
    /// The member does not know an operation that it started, as happens after a restart. The outcome is unknown.
    #[error("the server was restarted before this finished")]
    OperationLost,
    /// No connection could be made. `target` is the server's network address or unix socket.
    #[error("cannot connect to {target}")]
    Connect { target: String, source: io::Error },
    /// The connection failed during the request that `action` describes. It is unknown whether the member executed it.
    #[error("{action}: the connection failed")]
    Transport { action: String, source: SourceError },
    /// No response in time. It is unknown whether the member executed the request.
    #[error("{action}: no response within {} s", timeout.as_secs())]
    Deadline { action: String, timeout: Duration },
    /// The response does not conform to the API.
    #[error("{action}: unexpected response: {detail}")]
    Protocol { action: String, detail: String },
    /// A local file or stream failed.
    #[error("{action}")]
    Io { action: String, source: io::Error },
    /// An argument (an address, a token, a certificate) is malformed.
    #[error("{0}")]
    Invalid(String),
}

fn operation_text(operation: &Operation) -> String {
    if operation.err.is_empty() {
        format!("operation {} ended with status {}", operation.id, operation.status)
    } else {
        operation.err.clone()
    }
}

impl Error {
    pub(crate) fn protocol(action: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::Protocol { action: action.into(), detail: detail.into() }
    }

    pub(crate) fn transport(action: impl Into<String>, source: impl Into<SourceError>) -> Self {
        let source: SourceError = source.into();
        // Replace the TLS library's message for an unexpected EOF, which is written for programmers.
        let source: SourceError = if is_unexpected_eof(&*source) {
            "the server closed the connection, possibly for a restart".into()
        } else {
            source
        };
        Self::Transport { action: action.into(), source }
    }

    /// The HTTP status code, when the member returned an error.
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Api { code, .. } => Some(*code),
            Self::Operation(_)
            | Self::OperationLost
            | Self::Connect { .. }
            | Self::Transport { .. }
            | Self::Deadline { .. }
            | Self::Protocol { .. }
            | Self::Io { .. }
            | Self::Invalid(_) => None,
        }
    }

    /// Whether the requested object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// A suggested remedy for the user, where one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Connect { target, source } => Some(connect_hint(target, source)),
            Self::Api { cause: Some(ErrorCause::NotTrusted), .. } => Some(
                "the server does not trust this client's certificate: run `basalt trust token NAME` on a member, then \
                 `basalt remote add NAME TOKEN` here"
                    .to_owned(),
            ),
            Self::Api { code: 401, .. } => {
                Some("run `basalt login REMOTE`, with `--user NAME` for a password, or check BASALT_TOKEN".to_owned())
            }
            Self::Api { code: 412, .. } => {
                Some("it was changed by somebody else in the meantime: check it and try again".to_owned())
            }
            Self::Api { cause: Some(ErrorCause::NoQuorum), .. } => {
                Some("the cluster may be electing a leader: try again, or check `basalt cluster list`".to_owned())
            }
            Self::OperationLost | Self::Transport { .. } | Self::Deadline { .. } => Some(
                "the change may have been made, or may still be in progress: check `basalt operation list` and \
                 the instance, volume or copy itself before trying again"
                    .to_owned(),
            ),
            Self::Api { .. } | Self::Operation(_) | Self::Protocol { .. } | Self::Io { .. } | Self::Invalid(_) => None,
        }
    }
}

/// Whether the peer closed the connection unexpectedly.
fn is_unexpected_eof(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut next_cause = Some(error);
    while let Some(cause) = next_cause {
        if cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
            return true;
        }
        next_cause = cause.source();
    }
    false
}

fn connect_hint(target: &str, source: &io::Error) -> String {
    let is_unix_socket = target.starts_with("unix:");
    match source.kind() {
        io::ErrorKind::NotFound if is_unix_socket => {
            "is basaltd running on this host? Start it, or set BASALT_SOCKET or BASALT_DIR if it uses another path"
                .to_owned()
        }
        io::ErrorKind::PermissionDenied if is_unix_socket => {
            "run it as root, or as a member of the group that owns the socket".to_owned()
        }
        io::ErrorKind::ConnectionRefused if is_unix_socket => {
            "the socket exists, but nothing listens on it: is basaltd running?".to_owned()
        }
        io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => {
            "is that member running, and is the address right? Any other member of the cluster works too".to_owned()
        }
        io::ErrorKind::InvalidData => {
            "the server's certificate is not the pinned one: if the cluster's certificate was replaced, remove the remote \
             and add it again"
                .to_owned()
        }
        _ => "check the address and the network".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn only_a_missing_quorum_gets_the_hint_about_elections() {
        let hint = |cause| Error::Api { code: 503, text: "storage pool leader is not available".into(), cause }.hint();
        assert!(hint(Some(ErrorCause::NoQuorum)).unwrap().contains("electing"));
        assert_eq!(hint(None), None);
    }

    #[test]
    fn a_connection_that_is_cut_off_is_explained() {
        let reported = |kind| {
            let source = io::Error::new(kind, "without close_notify");
            Error::transport("POST /1.0", source).source().unwrap().to_string()
        };
        assert_eq!(reported(io::ErrorKind::UnexpectedEof), "the server closed the connection, possibly for a restart");
        assert_eq!(reported(io::ErrorKind::ConnectionReset), "without close_notify");
    }
}
