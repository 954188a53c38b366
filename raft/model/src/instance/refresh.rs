//! Refreshes: an instance gets the present content of another one, in place. That may be one of another cluster.

use serde::{Deserialize, Serialize};

use super::{Config, CopyOf, Instance, Origin};

/// A refresh in progress. The instance keeps its old content if it fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refresh {
    /// What to copy. The snapshots are those that the instance does not have. `None` if the content comes from an
    /// external source.
    pub source: Option<CopyOf>,
    /// Config keys that describe the image of the new content.
    pub image: Config,
    /// Number of the request for this refresh, which ends when that is settled.
    pub request: u64,
}

impl Instance {
    /// Returns what the instance is a copy of: of the last refresh that is not done, or from its creation.
    pub(crate) fn copied(&self) -> Option<&CopyOf> {
        match (&self.pending.refresh, &self.spec.origin) {
            (Some(refresh), _) => refresh.source.as_ref(),
            (None, Origin::Copy(copy)) => Some(copy),
            (None, Origin::Empty | Origin::Image(_) | Origin::External) => None,
        }
    }

    /// Says which work is replacing the content, if any.
    pub(crate) fn content_work(&self) -> Option<&'static str> {
        self.job().map(|job| job.work.verb())
    }
}
