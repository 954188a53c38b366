//! Errors of drivers.

use basalt_model::InstanceId;

/// The `doing` text of errors from a live update of a guest.
pub const CHANGE: &str = "change the running instance";

/// A failed driver operation, with the instance and the cause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host has no record of the instance.
    #[error("instance {id} is not known to the host")]
    NotFound { id: InstanceId },
    /// The operation needs a running guest.
    #[error("instance {id} is not running")]
    NotRunning { id: InstanceId },
    /// The guest is paused, so nothing can enter it.
    #[error("could not enter: it is frozen; resume it first")]
    Frozen { id: InstanceId },
    /// The guest runs, but its agent does not answer: it is not installed, or not started yet. LXD and Incus use the
    /// same text.
    #[error("VM agent isn't currently running")]
    NoAgent { id: InstanceId },
    /// The guest has a newer epoch: the caller no longer owns it.
    #[error("instance {id} belongs to epoch {found}, not {given}")]
    Epoch { id: InstanceId, found: basalt_model::Epoch, given: basalt_model::Epoch },
    /// A clean stop timed out.
    #[error("instance {id} did not stop within {secs} s; use force to kill it")]
    Timeout { id: InstanceId, secs: u32 },
    /// Something is missing on the host; the text says what to install or enable.
    #[error("{0}")]
    Host(String),
    /// The spec asks for something that this driver cannot do; the text names the key.
    #[error("{0}")]
    Unsupported(String),
    /// A step on the host failed. `detail` is the end of the engine's own log, if there is one.
    #[error("{doing} of instance {id}: {detail}")]
    Step {
        id: InstanceId,
        doing: &'static str,
        detail: String,
        #[source]
        source: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
}

impl Error {
    /// Combines the failed changes of a running guest into one error that names each. `None` if none failed.
    ///
    /// The variant says whether the guest could start again: see [`Error::Host`] and [`Error::Unsupported`].
    pub fn of_changes(id: InstanceId, mut failed: Vec<Error>) -> Option<Error> {
        if failed.len() < 2 {
            return failed.pop();
        }
        let reported = |error: &Error| match error {
            Error::Step { doing, detail, .. } if *doing == CHANGE => detail.clone(),
            other => other.user_message(),
        };
        let detail = failed.iter().map(reported).collect::<Vec<_>>().join("; ");
        Some(if failed.iter().any(|error| matches!(error, Error::Unsupported(_))) {
            Error::Unsupported(detail)
        } else if failed.iter().any(|error| matches!(error, Error::Host(_))) {
            Error::Host(detail)
        } else {
            Error::Step { id, doing: CHANGE, detail, source: None }
        })
    }

    /// Returns the message for users. It omits the instance's ID where possible.
    pub fn user_message(&self) -> String {
        match self {
            Error::Timeout { secs, .. } => format!("it did not stop within {secs} s; use force to kill it"),
            Error::Step { doing, detail, .. } => format!("could not {doing}: {detail}"),
            Error::NotFound { .. }
            | Error::NotRunning { .. }
            | Error::Frozen { .. }
            | Error::NoAgent { .. }
            | Error::Epoch { .. }
            | Error::Host(_)
            | Error::Unsupported(_) => self.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_failed_changes_are_reported() {
        let id = InstanceId(uuid::Uuid::nil());
        let step = |doing, detail: &str| Error::Step { id, doing, detail: detail.into(), source: None };
        let reported = |failed| Error::of_changes(id, failed).map(|error| error.user_message());
        assert_eq!(reported(Vec::new()), None);
        let waits = || step(CHANGE, "device a: at its next start");
        assert_eq!(
            reported(vec![waits()]).unwrap(),
            "could not change the running instance: device a: at its next start"
        );
        let both = reported(vec![step("apply limits.memory", "no"), waits()]).unwrap();
        let expected =
            "could not change the running instance: could not apply limits.memory: no; device a: at its next start";
        assert_eq!(both, expected);
        let refused = Error::of_changes(id, vec![waits(), Error::Unsupported("device b: no bridge".into())]);
        // A restart must not stop the guest.
        let Some(Error::Unsupported(why)) = &refused else { panic!("{refused:?}") };
        assert_eq!(why, "device a: at its next start; device b: no bridge");
    }
}
