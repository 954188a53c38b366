//! Errors of steps, classified by how the agent reacts to them. A step is one action that the agent performs on its
//! host.

use basalt_model::reason::Problem;
use basalt_model::{PoolName, ProposeError, VolumeName};
use basalt_runtime::error_chain;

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
    /// Like `Refused`, with machine-readable causes.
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

    /// Returns the error as a list of problems, the form in which it is recorded in the replicated state.
    pub fn problems(&self) -> Vec<Problem> {
        if let StepError::Problems(problems) = self { problems.clone() } else { vec![Problem::other(self.to_string())] }
    }

    /// Adds the name of the device that the error is about.
    pub fn with_device_name(self, device: &str) -> Self {
        self.with_prefix(&format!("device {device}"))
    }

    /// Adds the name of the storage volume that the error is about.
    pub fn with_volume_name(self, volume: &VolumeName) -> Self {
        self.with_prefix(&format!("storage volume {volume}"))
    }

    fn with_prefix(self, prefix: &str) -> Self {
        let add_prefix = |reason: String| format!("{prefix}: {reason}");
        match self {
            StepError::NoSpace(reason) => StepError::NoSpace(add_prefix(reason)),
            StepError::Busy(reason) => StepError::Busy(add_prefix(reason)),
            StepError::PeerGone(reason) => StepError::PeerGone(add_prefix(reason)),
            StepError::Refused(reason) => StepError::Refused(add_prefix(reason)),
            StepError::Problems(problems) => {
                let prefix_problem = |problem: Problem| Problem::new(problem.cause, add_prefix(problem.text));
                StepError::Problems(problems.into_iter().map(prefix_problem).collect())
            }
            StepError::Missing(reason) => StepError::Missing(add_prefix(reason)),
            StepError::StillRunning(reason) => StepError::StillRunning(add_prefix(reason)),
            StepError::Host(reason) => StepError::Host(add_prefix(reason)),
            StepError::NoQuorum(reason) => StepError::NoQuorum(add_prefix(reason)),
            StepError::Superseded => StepError::Superseded,
        }
    }

    /// Adds the `fault` of a storage pool's disks to a host error, because that fault may be the cause.
    pub fn with_pool_fault(self, pool: &PoolName, fault: Option<String>) -> Self {
        match (self, fault) {
            (StepError::Host(reason), Some(fault)) => {
                StepError::Host(format!("{reason}; storage pool {pool} has a fault: {fault}"))
            }
            (error, _) => error,
        }
    }

    /// Whether the error is due to a condition of the host or the cluster that may change later, for example when a
    /// disk is mounted or an interface appears.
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
    fn from(reason: String) -> Self {
        StepError::Host(reason)
    }
}

/// Converts a fixed message into a refusal. Such a message does not come from the host's tools, so a retry cannot help.
impl From<&str> for StepError {
    fn from(reason: &str) -> Self {
        StepError::Refused(reason.to_owned())
    }
}

impl From<basalt_storage::Error> for StepError {
    fn from(error: basalt_storage::Error) -> Self {
        let reason = error_chain(&error);
        match error.kind() {
            basalt_storage::ErrorKind::NoSpace => StepError::NoSpace(reason),
            basalt_storage::ErrorKind::Busy => StepError::Busy(reason),
            basalt_storage::ErrorKind::Invalid | basalt_storage::ErrorKind::NotFound => StepError::Refused(reason),
            basalt_storage::ErrorKind::Unsupported => StepError::Missing(reason),
            basalt_storage::ErrorKind::Host => StepError::Host(reason),
        }
    }
}

impl From<basalt_driver::Error> for StepError {
    fn from(error: basalt_driver::Error) -> Self {
        let reason = error.user_message();
        match error {
            basalt_driver::Error::NotFound { .. }
            | basalt_driver::Error::NotRunning { .. }
            | basalt_driver::Error::EpochMismatch { .. }
            | basalt_driver::Error::Unsupported(_)
            | basalt_driver::Error::OverLimit(_) => StepError::Refused(reason),
            basalt_driver::Error::DeferredToNextStart { .. } | basalt_driver::Error::FailedChanges(_) => {
                StepError::Problems(error.problems())
            }
            basalt_driver::Error::Timeout { .. } => StepError::StillRunning(reason),
            // A driver's `Host` error means that something is missing on the host.
            basalt_driver::Error::Host(_) => StepError::Missing(reason),
            basalt_driver::Error::Frozen { .. }
            | basalt_driver::Error::NoAgent { .. }
            | basalt_driver::Error::StepFailed { .. } => StepError::Host(reason),
        }
    }
}

impl From<ProposeError> for StepError {
    fn from(error: ProposeError) -> Self {
        let reason = error_chain(&error);
        match error {
            ProposeError::Rejected(_) => StepError::Refused(reason),
            ProposeError::NoLeader(_) | ProposeError::Unknown(_) | ProposeError::Storage(_) => {
                StepError::NoQuorum(reason)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_names_an_invalid_key_only_once() {
        let refused = basalt_storage::Error::Invalid { object: "size".into(), why: "must be at least 5 bytes".into() };
        let refused = StepError::from(refused).with_device_name("root");
        assert_eq!(refused, StepError::Refused("device root: size: must be at least 5 bytes".into()));
    }
}
