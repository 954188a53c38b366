//! Plans the next steps for one volume by comparing its record with the volume in the pool. The functions do no I/O.
//!
//! **Invariants.** Every step can be repeated after a crash, and is reported only after it is done. A volume that was
//! created once is never created again: its data may be on a disk that is temporarily missing.

use basalt_model::snapshot::Stage;
use basalt_model::volume::Job;
use basalt_model::{ClusterState, Epoch, SnapshotId, VolumeId};

/// Why a volume that was created cannot be used.
pub(crate) const MISSING_VOLUME_MESSAGE: &str = "its volume is missing from the storage pool";

/// Desired state of a volume that this member owns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Desired<'a> {
    pub(crate) epoch: Epoch,
    /// After a failed rebuild of an instance: the older epoch of its previous root volume, which stays in use.
    pub(crate) kept_volume_epoch: Option<Epoch>,
    /// Whether this member has reported that it has created the volume.
    pub(crate) is_created: bool,
    /// Whether creating the volume replaces one of an earlier epoch in the pool.
    pub(crate) replaces_earlier_epoch: bool,
    pub(crate) job: Option<&'a Job>,
    pub(crate) snapshot_requests: &'a [SnapshotRequest],
}

/// Requested operation on a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotRequest {
    Take(SnapshotId),
    Remove(SnapshotId),
}

/// Volume found in a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundVolume {
    pub epoch: Epoch,
    /// False for a volume that a crash left incomplete.
    pub is_complete: bool,
}

/// One idempotent change of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeStep {
    /// Creates the volume with the initial content that its record specifies, such as an image.
    Create,
    TakeSnapshot(SnapshotId),
    /// Runs the job with this number. No guest may use the volume meanwhile.
    RunJob(u64),
    RemoveSnapshot(SnapshotId),
}

/// What a volume needs next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Plan {
    /// The volume in the pool has a later epoch than its record in this member's view: nothing may be changed.
    Stale,
    /// Requests fail for this reason.
    Unusable(&'static str),
    /// These steps must complete before any other work on the volume or its instance.
    BeforeOtherWork(Vec<VolumeStep>),
    /// The volume can be used. These steps follow all other work, so that their failure blocks nothing.
    AfterOtherWork(Vec<VolumeStep>),
}

/// Returns the snapshots that the task of a volume must take or remove, those of its backups included.
pub fn snapshot_requests(state: &ClusterState, volume: VolumeId) -> Vec<SnapshotRequest> {
    let snapshots = state.snapshots_of_any_volume(volume).map(|snapshot| (snapshot.id, &snapshot.stage));
    let backups = state.backups_of(volume).map(|backup| (backup.id, &backup.stage));
    let requests = snapshots.chain(backups).filter_map(|(id, stage)| match stage {
        // A storage volume's snapshot can be part of an instance's snapshot or backup, which `snapshot_group_root`
        // returns. It is skipped here, because the task of that instance takes the snapshots of all its volumes.
        Stage::Pending => state.snapshot_group_root((volume, id)).is_none().then_some(SnapshotRequest::Take(id)),
        Stage::Deleting => Some(SnapshotRequest::Remove(id)),
        Stage::Ready | Stage::Failed { .. } | Stage::Receiving | Stage::Obsolete => None,
    });
    requests.collect()
}

pub(crate) fn plan(desired: &Desired<'_>, volume_on_disk: Option<FoundVolume>) -> Plan {
    match volume_on_disk.filter(|volume| volume.is_complete).map(|volume| volume.epoch) {
        Some(epoch) if epoch > desired.epoch => Plan::Stale,
        Some(epoch) if epoch == desired.epoch || Some(epoch) == desired.kept_volume_epoch => {
            plan_existing_volume(desired)
        }
        Some(_) if desired.is_created || !desired.replaces_earlier_epoch => {
            Plan::Unusable("its volume on this member is from an earlier placement")
        }
        // An interrupted restore may have left the volume incomplete: restore again.
        None if volume_on_disk.is_some() && desired.job.and_then(Job::restored_snapshot).is_some() => {
            plan_existing_volume(desired)
        }
        None if desired.is_created => Plan::Unusable(MISSING_VOLUME_MESSAGE),
        Some(_) | None => Plan::BeforeOtherWork(vec![VolumeStep::Create]),
    }
}

/// Plans for an existing volume. Pending snapshots are taken before a job runs, because they were requested first.
fn plan_existing_volume(desired: &Desired<'_>) -> Plan {
    let mut take_steps = Vec::new();
    let mut remove_steps = Vec::new();
    for request in desired.snapshot_requests {
        match *request {
            SnapshotRequest::Take(id) => take_steps.push(VolumeStep::TakeSnapshot(id)),
            SnapshotRequest::Remove(id) => remove_steps.push(VolumeStep::RemoveSnapshot(id)),
        }
    }
    match desired.job {
        _ if !take_steps.is_empty() => Plan::BeforeOtherWork(take_steps),
        Some(job) => Plan::BeforeOtherWork(vec![VolumeStep::RunJob(job.number)]),
        None => Plan::AfterOtherWork(remove_steps),
    }
}
