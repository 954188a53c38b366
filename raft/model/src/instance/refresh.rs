//! Refreshes: an instance is overwritten with the current content of another one, which may be in another cluster.

use serde::{Deserialize, Serialize};

use super::{Config, CopyOf, Instance, Origin};

/// A refresh in progress. The instance keeps its old content if it fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refresh {
    /// The instance to copy from, with those of its snapshots that the refreshed instance lacks. `None` if the content
    /// comes from outside the cluster.
    pub source: Option<CopyOf>,
    /// The configuration keys that describe the image from which the new content was originally created.
    #[serde(rename = "image")]
    pub image_config: Config,
    /// Number of the request for this refresh. The refresh ends when the instance's owner has reported the result of
    /// that request.
    #[serde(rename = "request")]
    pub request_number: u64,
}

impl Instance {
    /// Returns the source of the refresh in progress or, without one, the source that the instance was created from.
    pub(crate) fn copy_source(&self) -> Option<&CopyOf> {
        match (&self.pending.refresh, &self.spec.origin) {
            (Some(refresh), _) => refresh.source.as_ref(),
            (None, Origin::Copy(copy)) => Some(copy),
            (None, Origin::Empty | Origin::Image(_) | Origin::External) => None,
        }
    }

    /// Describes the job that is replacing the instance's content, if any. The text is used in the error that refuses
    /// another request because the instance is busy.
    pub(crate) fn job_in_progress_description(&self) -> Option<&'static str> {
        self.job().map(|job| job.work.busy_description())
    }
}
