//! Errors of the storage layer. Each names the affected pool or volume, and the step that failed. Callers match on
//! [`Error::kind`].

use std::io;

use basalt_model::{Epoch, VolumeId};
use basalt_runtime::{BoxError, ExecError};

/// Category of an error, which indicates how callers should react.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The object does not exist.
    NotFound,
    /// The pool, or the disk below it, is full. A retry can succeed once space is freed.
    NoSpace,
    /// The input is invalid (a hostile image, a bad key, a stale epoch). A retry does not help.
    Invalid,
    /// This host or driver does not support the operation.
    Unsupported,
    /// The object is in use. A later retry may succeed.
    Busy,
    /// A system call or command on the host failed. A retry may succeed.
    Host,
}

/// An error of the storage layer.
#[derive(thiserror::Error, Debug)]
pub enum Error {
    /// The object does not exist.
    #[error("{object} not found")]
    NotFound {
        /// Volume, image or pool.
        object: String,
    },
    /// The pool or its disk is full.
    #[error("{location}: no space left ({step})")]
    NoSpace {
        /// The pool or directory that is full.
        location: String,
        /// The step that failed.
        step: String,
        source: BoxError,
    },
    /// The input is invalid.
    #[error("{object}: {why}")]
    Invalid {
        /// The object with the wrong input.
        object: String,
        why: String,
    },
    /// The volume's epoch differs from the caller's: one of the two is stale, and nothing was changed.
    #[error("volume {id} has epoch {found}, not {wanted}")]
    EpochMismatch {
        id: VolumeId,
        /// The epoch stamped on the volume.
        found: Epoch,
        /// The caller's epoch.
        wanted: Epoch,
    },
    /// This host or driver does not support the operation.
    #[error("{feature}: {why}")]
    Unsupported {
        /// The requested feature.
        feature: String,
        /// Why it is not supported.
        why: String,
    },
    /// The object is in use.
    #[error("{object} is in use: {why}")]
    Busy {
        object: String,
        /// What uses the object.
        why: String,
    },
    /// A system call or command on the host failed.
    #[error("{location}: {step}")]
    Host {
        /// The pool, volume or directory.
        location: String,
        /// The step that failed.
        step: String,
        source: BoxError,
    },
}

impl Error {
    /// The category, for callers to branch on.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::NotFound { .. } => ErrorKind::NotFound,
            Error::NoSpace { .. } => ErrorKind::NoSpace,
            Error::Invalid { .. } | Error::EpochMismatch { .. } => ErrorKind::Invalid,
            Error::Unsupported { .. } => ErrorKind::Unsupported,
            Error::Busy { .. } => ErrorKind::Busy,
            Error::Host { .. } => ErrorKind::Host,
        }
    }

    pub fn invalid(object: impl Into<String>, reason: impl Into<String>) -> Self {
        Error::Invalid { object: object.into(), why: reason.into() }
    }

    pub fn unsupported(feature: impl Into<String>, reason: impl Into<String>) -> Self {
        Error::Unsupported { feature: feature.into(), why: reason.into() }
    }

    pub fn not_found(object: impl Into<String>) -> Self {
        Error::NotFound { object: object.into() }
    }

    /// Makes a `NoSpace` error name the pool, instead of a directory in the pool.
    pub(crate) fn in_pool(self, pool: &str) -> Self {
        match self {
            Error::NoSpace { step, source, .. } => Error::NoSpace { location: pool.to_owned(), step, source },
            other => other,
        }
    }

    /// Classifies a system error: a full disk and a busy object have their own variants.
    pub fn io(context: impl Into<String>, step: impl Into<String>, source: impl Into<io::Error>) -> Self {
        let context = context.into();
        let step = step.into();
        let source = source.into();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Error::NoSpace { location: context, step, source: source.into() }
            }
            io::ErrorKind::ResourceBusy => {
                Error::Busy { object: format!("{context} ({step})"), why: source.to_string() }
            }
            _ => Error::Host { location: context, step, source: source.into() },
        }
    }

    /// Classifies the failure of a host command by its output.
    pub fn exec(context: impl Into<String>, step: impl Into<String>, source: ExecError) -> Self {
        let context = context.into();
        let step = step.into();
        let stderr = source.stderr().to_ascii_lowercase();
        let stderr_contains_any = |phrases: &[&str]| phrases.iter().any(|phrase| stderr.contains(phrase));
        if let ExecError::NotFound { program } = &source {
            return Error::unsupported(context, format!("program {program} is not installed"));
        }
        if stderr_contains_any(&[
            "out of space",
            "no space left",
            "quota exceeded",
            "write failed because no space",
            "greater than available space",
        ]) {
            return Error::NoSpace { location: context, step, source: source.into() };
        }
        if stderr_contains_any(&["is busy", "device busy", "resource busy"]) {
            return Error::Busy { object: format!("{context} ({step})"), why: source.stderr().trim().to_owned() };
        }
        Error::Host { location: context, step, source: source.into() }
    }
}

/// Converts the panic of a blocking storage task.
impl From<basalt_runtime::Panicked> for Error {
    fn from(panicked: basalt_runtime::Panicked) -> Self {
        Error::Host { location: "storage".into(), step: panicked.name.into(), source: panicked.into() }
    }
}
