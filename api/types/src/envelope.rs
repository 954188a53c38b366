//! The envelope of every JSON response.

use serde::{Deserialize, Serialize};

/// The three kinds of response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Sync,
    Async,
    Error,
}

/// The cause of an error, for programs: the text of an error is for users, and may change. Most errors have no cause, as
/// their status code is enough.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum ErrorCause {
    /// The server does not trust the caller.
    NotTrusted,
    /// The server does not belong to a cluster yet.
    NotInitialised,
    /// The member cannot reach a leader that has a quorum.
    NoQuorum,
    /// Another object has the name or the fingerprint.
    AlreadyExists,
    /// Another session is attached to the console. A request with `force` takes it over.
    ConsoleInUse,
    /// The request would exceed a limit of the project.
    LimitReached {
        /// The configuration key of the limit, such as `limits.snapshots`.
        key: String,
    },
    /// No member has enough memory or disk space for the instance.
    NoCapacity {
        /// The error message without the free capacity of the members. Tenants see only this text.
        summary: String,
    },
    /// A cause that a later release has added.
    #[serde(other)]
    Unknown,
}

impl ErrorCause {
    /// Returns the key of the project limit that caused the error, if one did.
    pub fn reached_limit(&self) -> Option<&str> {
        if let ErrorCause::LimitReached { key } = self { Some(key) } else { None }
    }
}

/// The JSON object that wraps every response. All fields that LXD sends are always present, because some clients read
/// them without checking that they exist.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Envelope<T> {
    #[serde(rename = "type")]
    pub kind: Kind,
    #[serde(default)]
    pub status: String,
    #[serde(default)]
    pub status_code: u16,
    /// `/1.0/operations/<uuid>` of an async response.
    #[serde(default)]
    pub operation: String,
    #[serde(default)]
    pub error_code: u16,
    #[serde(default)]
    pub error: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_cause: Option<ErrorCause>,
    #[serde(default = "none")]
    pub metadata: Option<T>,
}

/// The default of `metadata`. Serde's plain `default` would require `T: Default`.
fn none<T>() -> Option<T> {
    None
}

impl<T> Envelope<T> {
    /// Response to a finished call.
    pub fn sync(metadata: Option<T>) -> Self {
        Envelope {
            kind: Kind::Sync,
            status: "Success".into(),
            status_code: 200,
            operation: String::new(),
            error_code: 0,
            error: String::new(),
            error_cause: None,
            metadata,
        }
    }

    /// Response to a call that continues in the background, as an operation.
    pub fn operation(url: String, metadata: T) -> Self {
        Envelope {
            kind: Kind::Async,
            status: "Operation created".into(),
            status_code: 100,
            operation: url,
            error_code: 0,
            error: String::new(),
            error_cause: None,
            metadata: Some(metadata),
        }
    }

    /// Response to a failed call.
    pub fn error(code: u16, text: String) -> Self {
        Envelope {
            kind: Kind::Error,
            status: String::new(),
            status_code: 0,
            operation: String::new(),
            error_code: code,
            error: text,
            error_cause: None,
            metadata: None,
        }
    }
}
