//! Errors of steps, sorted by how the agent reacts to them.

use basalt_model::reason::Problem;
use basalt_model::{PoolName, ProposeError, VolumeName};
use basalt_runtime::chain;

/// Failure of a step; each variant holds the complete, human-readable reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// The pool, or the disk below it, is full.
    #[error("{0}")]
    NoSpace(String),
    /// Something else is using the object.
    #[error("{0}")]
    Busy(String),
    /// Another member did not answer, or dropped the connection.
    #[error("{0}")]
    PeerGone(String),
    /// The request cannot be fulfilled; repeating it does not help.
    #[error("{0}")]
    Refused(String),
    /// Like `Refused`, with causes that other code decides by.
    #[error("{}", Problem::join(.0))]
    Problems(Vec<Problem>),
    /// A program or facility is missing on the host; the text says what to install or enable.
    #[error("{0}")]
    Missing(String),
    /// A clean stop timed out; the guest is still running.
    #[error("{0}")]
    StillRunning(String),
    /// A newer request has replaced this one.
    #[error("superseded by a newer request")]
    Superseded,
    /// An operation on the host failed.
    #[error("{0}")]
    Host(String),
    /// The cluster could not be read or updated: there is no quorum now.
    #[error("{0}")]
    NoQuorum(String),
}

impl StepError {
    /// Whether the same step may succeed a moment later without intervention.
    pub fn is_transient(&self) -> bool {
        match self {
            StepError::Busy(_) | StepError::PeerGone(_) | StepError::NoQuorum(_) => true,
            StepError::NoSpace(_)
            | StepError::Refused(_)
            | StepError::Problems(_)
            | StepError::Missing(_)
            | StepError::StillRunning(_)
            | StepError::Superseded
            | StepError::Host(_) => false,
        }
    }

    /// Returns the problems to record.
    pub fn problems(&self) -> Vec<Problem> {
        if let StepError::Problems(problems) = self { problems.clone() } else { vec![Problem::other(self.to_string())] }
    }

    /// Adds the name of the device that the error is about.
    pub fn of_device(self, device: &str) -> Self {
        self.with_prefix(&format!("device {device}"))
    }

    /// Adds the name of the storage volume that the error is about.
    pub fn of_volume(self, volume: &VolumeName) -> Self {
        self.with_prefix(&format!("storage volume {volume}"))
    }

    fn with_prefix(self, what: &str) -> Self {
        let named = |why: String| format!("{what}: {why}");
        match self {
            StepError::NoSpace(why) => StepError::NoSpace(named(why)),
            StepError::Busy(why) => StepError::Busy(named(why)),
            StepError::PeerGone(why) => StepError::PeerGone(named(why)),
            StepError::Refused(why) => StepError::Refused(named(why)),
            StepError::Problems(problems) => {
                let named = |problem: Problem| Problem::new(problem.cause, named(problem.text));
                StepError::Problems(problems.into_iter().map(named).collect())
            }
            StepError::Missing(why) => StepError::Missing(named(why)),
            StepError::StillRunning(why) => StepError::StillRunning(named(why)),
            StepError::Host(why) => StepError::Host(named(why)),
            StepError::NoQuorum(why) => StepError::NoQuorum(named(why)),
            StepError::Superseded => StepError::Superseded,
        }
    }

    /// Adds the `fault` of the disks of a storage pool: it may be the cause.
    pub fn with_fault(self, pool: &PoolName, fault: Option<String>) -> Self {
        match (self, fault) {
            (StepError::Host(why), Some(fault)) => {
                StepError::Host(format!("{why}; storage pool {pool} has a fault: {fault}"))
            }
            (other, _) => other,
        }
    }

    /// Whether the cause is a host condition that may be fixed or resolve later: a disk is mounted, an interface
    /// appears.
    pub fn is_host_condition(&self) -> bool {
        match self {
            StepError::NoSpace(_)
            | StepError::Busy(_)
            | StepError::PeerGone(_)
            | StepError::Missing(_)
            | StepError::Host(_)
            | StepError::NoQuorum(_) => true,
            StepError::Refused(_) | StepError::Problems(_) | StepError::StillRunning(_) | StepError::Superseded => {
                false
            }
        }
    }
}

impl From<Problem> for StepError {
    fn from(problem: Problem) -> Self {
        StepError::Problems(vec![problem])
    }
}

/// Converts error text from the host's tools.
impl From<String> for StepError {
    fn from(why: String) -> Self {
        StepError::Host(why)
    }
}

/// Converts a reason that is known without asking the host.
impl From<&str> for StepError {
    fn from(why: &str) -> Self {
        StepError::Refused(why.to_owned())
    }
}

impl From<basalt_storage::Error> for StepError {
    fn from(error: basalt_storage::Error) -> Self {
        let why = chain(&error);
        match error.kind() {
            basalt_storage::ErrorKind::NoSpace => StepError::NoSpace(why),
            basalt_storage::ErrorKind::Busy => StepError::Busy(why),
            basalt_storage::ErrorKind::Invalid | basalt_storage::ErrorKind::NotFound => StepError::Refused(why),
            basalt_storage::ErrorKind::Unsupported => StepError::Missing(why),
            basalt_storage::ErrorKind::Host => StepError::Host(why),
        }
    }
}

impl From<basalt_driver::Error> for StepError {
    fn from(error: basalt_driver::Error) -> Self {
        let why = error.user_message();
        match error {
            basalt_driver::Error::NotFound { .. }
            | basalt_driver::Error::NotRunning { .. }
            | basalt_driver::Error::Epoch { .. }
            | basalt_driver::Error::Unsupported(_)
            | basalt_driver::Error::OverLimit(_) => StepError::Refused(why),
            basalt_driver::Error::Deferred { .. } | basalt_driver::Error::Changes(_) => {
                StepError::Problems(error.problems())
            }
            basalt_driver::Error::Timeout { .. } => StepError::StillRunning(why),
            basalt_driver::Error::Host(_) => StepError::Missing(why),
            basalt_driver::Error::Frozen { .. }
            | basalt_driver::Error::NoAgent { .. }
            | basalt_driver::Error::Step { .. } => StepError::Host(why),
        }
    }
}

impl From<ProposeError> for StepError {
    fn from(error: ProposeError) -> Self {
        let why = chain(&error);
        match error {
            ProposeError::Rejected(_) => StepError::Refused(why),
            ProposeError::NoLeader(_) | ProposeError::Unknown(_) | ProposeError::Storage(_) => StepError::NoQuorum(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_size_is_named_once() {
        let refused = basalt_storage::Error::Invalid { what: "size".into(), why: "must be at least 5 bytes".into() };
        let refused = StepError::from(refused).of_device("root");
        assert_eq!(refused, StepError::Refused("device root: size: must be at least 5 bytes".into()));
    }
}
