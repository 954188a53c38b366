//! Errors of OVSDB requests. Callers must distinguish them: a request that was not sent can be repeated, but if the
//! outcome is unknown, the database has to be checked first.

use std::fmt;

/// Why a request failed.
#[derive(thiserror::Error, Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// A remote (the address of a database server), certificate or option is invalid.
    #[error("{item}: {mistake}")]
    Invalid {
        /// The invalid item.
        item: String,
        /// What is wrong with it.
        mistake: String,
    },
    /// The request never reached the database.
    #[error("database {database}: the request was not sent: {why}")]
    NotSent {
        database: String,
        /// Why it was not sent.
        why: String,
    },
    /// The request may have been executed, or may still be.
    #[error("database {database}: the request was sent, but its outcome is unknown: {why}")]
    OutcomeUnknown {
        database: String,
        /// What went wrong.
        why: String,
    },
    /// The database refused the request; the transaction had no effect.
    #[error("database {database} refused {refusal}")]
    Refused { database: String, refusal: Box<Refusal> },
}

/// The reason for a refusal, as reported by the database.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Refusal {
    /// The index of the OVSDB operation that failed; `None` if the transaction failed as a whole.
    pub operation_index: Option<usize>,
    /// A description of that operation, such as `insert Logical_Switch`.
    pub operation_description: String,
    /// The error as in RFC 7047: `constraint violation`, `timed out`, ...
    pub error: String,
    /// Further details.
    pub details: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.operation_index, self.operation_description.is_empty()) {
            (Some(number), _) => write!(f, "operation {number} ({})", self.operation_description)?,
            (None, false) => f.write_str(&self.operation_description)?,
            (None, true) => f.write_str("the request")?,
        }
        write!(f, ": {}", self.error)?;
        if self.details.is_empty() { Ok(()) } else { write!(f, ": {}", self.details) }
    }
}

impl Error {
    pub(crate) fn invalid(what: impl Into<String>, mistake: impl Into<String>) -> Self {
        Error::Invalid { item: what.into(), mistake: mistake.into() }
    }

    /// The reason, if the database refused.
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Error::Refused { refusal, .. } => Some(refusal),
            Error::Invalid { .. } | Error::NotSent { .. } | Error::OutcomeUnknown { .. } => None,
        }
    }

    /// Whether a `wait` operation, a precondition of the transaction, failed because another client wrote first. OVSDB
    /// reports a failed `wait` as "timed out".
    pub fn is_conflict(&self) -> bool {
        self.refusal().is_some_and(|r| r.error == "timed out")
    }
}
