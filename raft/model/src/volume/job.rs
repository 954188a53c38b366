//! Jobs: restores and refreshes, which replace the content of a volume. A volume has at most one at a time.

use serde::{Deserialize, Serialize};

use super::{Record, Volume};
use crate::instance::{self, Instance};
use crate::{SnapshotId, VolumeId};

/// A job in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// Higher than the numbers of the volume's earlier jobs, and never 0. For a root volume, this is the number of the
    /// restore or refresh request that is recorded in the instance.
    pub number: u64,
    pub work: Work,
}

/// Work that replaces the content of a volume. No guest may use the volume meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    Restore(SnapshotId),
    /// Makes the volume equal to another one.
    Refresh(Box<CopyOf>),
    /// A refresh whose content comes from another program or server.
    Receive,
}

impl Work {
    /// Describes the work for the error that says why the volume is busy, such as `is being restored`.
    pub(crate) fn busy_description(&self) -> &'static str {
        match self {
            Work::Restore(_) => "is being restored",
            Work::Refresh(_) | Work::Receive => "is being refreshed",
        }
    }
}

/// Source of a copy, or of a refresh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOf {
    pub source: VolumeId,
    /// Snapshot to copy; `None` copies the source as it is when the copy is made.
    #[serde(rename = "point")]
    pub source_snapshot: Option<SnapshotId>,
    /// Snapshots to include, oldest first: the id in the source, and the id in the copy.
    #[serde(rename = "snapshots")]
    pub snapshot_id_pairs: Vec<(SnapshotId, SnapshotId)>,
    /// Whether the copy replaces its source, which is deleted afterwards.
    #[serde(rename = "moves")]
    pub replaces_source: bool,
}

/// The latest job of a custom volume, as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRecord {
    /// Counter of the volume's jobs.
    pub number: u64,
    /// `None` once the job has ended.
    pub work: Option<Work>,
    /// Why the last job failed, if it did.
    #[serde(rename = "failed")]
    pub failure: Option<String>,
}

impl JobRecord {
    /// Returns the job, unless it has ended.
    pub fn current(&self) -> Option<Job> {
        Some(Job { number: self.number, work: self.work.clone()? })
    }
}

impl From<&instance::CopyOf> for CopyOf {
    fn from(copy: &instance::CopyOf) -> Self {
        CopyOf {
            source: copy.source.into(),
            source_snapshot: copy.source_snapshot,
            snapshot_id_pairs: copy.snapshot_id_pairs.clone(),
            replaces_source: false,
        }
    }
}

impl CopyOf {
    /// Whether the copy reads this snapshot of its source.
    pub(crate) fn reads_snapshot(&self, snapshot: SnapshotId) -> bool {
        self.source_snapshot == Some(snapshot)
            || self.snapshot_id_pairs.iter().any(|(source_id, _)| *source_id == snapshot)
    }
}

impl Job {
    /// Returns the snapshot that the job restores.
    pub fn restored_snapshot(&self) -> Option<SnapshotId> {
        match self.work {
            Work::Restore(snapshot) => Some(snapshot),
            Work::Refresh(_) | Work::Receive => None,
        }
    }
}

impl Instance {
    /// Returns the job of the root volume.
    pub fn job(&self) -> Option<Job> {
        let Some(refresh) = &self.pending.refresh else {
            let restore = self.pending_restore()?;
            return Some(Job { number: restore.request_number, work: Work::Restore(restore.snapshot) });
        };
        let work = refresh.source.as_ref().map_or(Work::Receive, |copy| Work::Refresh(Box::new(copy.into())));
        Some(Job { number: refresh.request_number, work })
    }
}

impl<'a> Volume<'a> {
    /// Returns the job in progress.
    pub fn job(self) -> Option<Job> {
        match self.record {
            Record::Root(instance) => instance.job(),
            Record::Custom(volume) => volume.job.current(),
        }
    }

    /// Returns why the job with this number has failed. The reason is kept at least until the next job begins.
    pub fn job_failure(self, number: u64) -> Option<&'a str> {
        match self.record {
            Record::Root(Instance { pending, .. })
                if pending.last_restore.is_some_and(|restore| restore.request_number == number) =>
            {
                pending.restore_failure.as_deref()
            }
            Record::Root(instance) => instance.pending.refresh_failure.as_deref(),
            Record::Custom(volume) if volume.job.number == number => volume.job.failure.as_deref(),
            Record::Custom(_) => None,
        }
    }
}
