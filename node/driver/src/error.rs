//! Errors of instance drivers, the code that runs guests through an engine.

use basalt_model::InstanceId;
use basalt_model::reason::{Cause, Problem};

/// The value of the `action` field in errors that occur while the configuration of a running guest is changed.
pub const LIVE_UPDATE_STEP: &str = "change the running instance";

/// A failed driver operation, with the instance and the cause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host has no record of the instance.
    #[error("instance {id} is not known to the host")]
    NotFound { id: InstanceId },
    /// The operation needs a running guest.
    #[error("instance {id} is not running")]
    NotRunning { id: InstanceId },
    /// The guest is paused, so no process can be started in it.
    #[error("could not enter: it is frozen; resume it first")]
    Frozen { id: InstanceId },
    /// The guest runs, but the guest agent does not answer, because it is not installed or has not started yet. LXD and
    /// Incus use the same message.
    #[error("VM agent isn't currently running")]
    NoAgent { id: InstanceId },
    /// The guest on the host has the epoch `found`, which differs from the caller's epoch `given`: the caller's
    /// ownership is out of date.
    #[error("instance {id} belongs to epoch {found}, not {given}")]
    EpochMismatch { id: InstanceId, found: basalt_model::Epoch, given: basalt_model::Epoch },
    /// A clean stop timed out.
    #[error("instance {id} did not stop within {secs} s; use force to kill it")]
    Timeout { id: InstanceId, secs: u32 },
    /// Something is missing on the host; the text says what to install or enable.
    #[error("{0}")]
    Host(String),
    /// The spec asks for something that this driver cannot do; the text names the key.
    #[error("{0}")]
    Unsupported(String),
    /// Saved memory would be larger than its limit.
    #[error("{0}")]
    OverLimit(String),
    /// A change applies to the running guest only at its next start. `action` names the attempted step.
    #[error("{action} of instance {id}: {detail}")]
    DeferredToNextStart { id: InstanceId, action: &'static str, detail: String },
    /// Several changes were not applied to a running guest.
    #[error("{}", Problem::join(&problems_of_changes(.0)))]
    FailedChanges(Vec<Error>),
    /// A step on the host failed. `action` names the step, as a verb phrase. `detail` is the end of the engine's own
    /// log, if there is one.
    #[error("{action} of instance {id}: {detail}")]
    StepFailed {
        id: InstanceId,
        action: &'static str,
        detail: String,
        #[source]
        source: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
}

impl Error {
    /// Combines the failed changes of a running guest into one error. `None` if none failed.
    pub fn from_failed_changes(mut errors: Vec<Error>) -> Option<Error> {
        if errors.len() < 2 { errors.pop() } else { Some(Error::FailedChanges(errors)) }
    }

    /// Whether a new start of the guest would fail, too.
    pub fn prevents_start(&self) -> bool {
        if let Error::FailedChanges(errors) = self {
            return errors.iter().any(Error::prevents_start);
        }
        matches!(self, Error::Host(_) | Error::Unsupported(_))
    }

    /// Returns one problem for each failed change, with the texts of [`Error::user_message`].
    pub fn problems(&self) -> Vec<Problem> {
        if let Error::FailedChanges(errors) = self {
            return problems_of_changes(errors);
        }
        vec![Problem::new(self.problem_cause(), self.user_message())]
    }

    fn problem_cause(&self) -> Cause {
        if matches!(self, Error::DeferredToNextStart { .. }) { Cause::Deferred } else { Cause::Other }
    }

    /// Returns the message for users. It omits the instance's ID where possible.
    pub fn user_message(&self) -> String {
        match self {
            Error::Timeout { secs, .. } => format!("it did not stop within {secs} s; use force to kill it"),
            Error::StepFailed { action, detail, .. } | Error::DeferredToNextStart { action, detail, .. } => {
                format!("could not {action}: {detail}")
            }
            Error::NotFound { .. }
            | Error::NotRunning { .. }
            | Error::Frozen { .. }
            | Error::NoAgent { .. }
            | Error::EpochMismatch { .. }
            | Error::Host(_)
            | Error::Unsupported(_)
            | Error::OverLimit(_)
            | Error::FailedChanges(_) => self.to_string(),
        }
    }
}

/// Returns one problem for each failed change. The prefix "could not change the running instance" is added only to the
/// first problem, and only if none of the errors would prevent a start.
fn problems_of_changes(errors: &[Error]) -> Vec<Problem> {
    let to_problem = |error: &Error| match error {
        Error::StepFailed { action: LIVE_UPDATE_STEP, detail, .. }
        | Error::DeferredToNextStart { action: LIVE_UPDATE_STEP, detail, .. } => {
            Problem::new(error.problem_cause(), detail)
        }
        other_error => Problem::new(other_error.problem_cause(), other_error.user_message()),
    };
    let mut problems: Vec<Problem> = errors.iter().map(to_problem).collect();
    if let Some(first_problem) = problems.first_mut()
        && !errors.iter().any(Error::prevents_start)
    {
        first_problem.text = format!("could not {LIVE_UPDATE_STEP}: {}", first_problem.text);
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_failed_changes_are_reported() {
        let id = InstanceId(uuid::Uuid::nil());
        let step = |action, detail: &str| Error::StepFailed { id, action, detail: detail.into(), source: None };
        let reported = |failed| Error::from_failed_changes(failed).map(|error| error.user_message());
        assert_eq!(reported(Vec::new()), None);
        let deferred_error = || Error::DeferredToNextStart {
            id,
            action: LIVE_UPDATE_STEP,
            detail: "device a: at its next start".into(),
        };
        assert_eq!(
            reported(vec![deferred_error()]).unwrap(),
            "could not change the running instance: device a: at its next start"
        );
        let both = reported(vec![step("apply limits.memory", "no"), deferred_error()]).unwrap();
        let expected =
            "could not change the running instance: could not apply limits.memory: no; device a: at its next start";
        assert_eq!(both, expected);
        let refused =
            Error::from_failed_changes(vec![deferred_error(), Error::Unsupported("device b: no bridge".into())])
                .unwrap();
        assert!(refused.prevents_start() && !deferred_error().prevents_start());
        let deferred = Problem::new(Cause::Deferred, "device a: at its next start");
        assert_eq!(refused.problems(), [deferred, Problem::other("device b: no bridge")]);
    }
}
