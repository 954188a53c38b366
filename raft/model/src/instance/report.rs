//! What the owner of an instance reports about its guest.

use serde::{Deserialize, Serialize};

use crate::reason::{Cause, Reason};
use crate::{Epoch, Generation, Timestamp};

/// State of the guest, as reported by its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The root file system exists and the guest is not running. If the report also has a `reason`, the owner will
    /// start the guest automatically: see [`Report::awaits_automatic_start`].
    Stopped,
    Running,
    Frozen,
    /// The last request failed, or the root file system could not be created; `reason` says why.
    Failed,
}

impl Phase {
    /// Whether there is a guest, frozen or not.
    pub fn is_running_or_frozen(self) -> bool {
        matches!(self, Phase::Running | Phase::Frozen)
    }
}

/// A report from the owner's agent; apply refuses it if its epoch is stale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub epoch: Epoch,
    /// Generation of the spec that the instance's setup on the host is based on.
    pub generation: Generation,
    pub phase: Phase,
    /// Whether the root file system exists. Once it has existed it is never created again: lost data is reported as
    /// lost.
    #[serde(rename = "made")]
    pub is_root_created: bool,
    /// The number of the user's last request, such as a start or stop, that was executed or has failed permanently.
    #[serde(rename = "request")]
    pub request_number: u64,
    /// Why the request failed, or what has gone wrong since.
    pub reason: Option<Reason>,
    /// Time of the report.
    pub at: Timestamp,
}

impl Report {
    /// Whether the reason includes a problem with this cause.
    pub fn has_cause(&self, cause: Cause) -> bool {
        self.reason.as_ref().is_some_and(|reason| reason.has_cause(cause))
    }

    /// Returns the reason as users see it.
    pub fn reason_text(&self) -> Option<String> {
        self.reason.as_ref().map(Reason::to_string)
    }

    /// Returns the lowest feature level at which all members can store the report.
    pub(crate) fn required_feature_level(&self) -> u32 {
        self.reason.as_ref().map_or(1, Reason::required_feature_level)
    }

    /// Whether the guest is down, but its owner will start it without a request. If the automatic start after a boot of
    /// the host has failed, the owner retries that start. Otherwise it starts the guest after the host's next boot.
    pub fn awaits_automatic_start(&self) -> bool {
        self.phase == Phase::Stopped && self.reason.is_some()
    }
}
