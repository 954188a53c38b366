//! Plans the steps for a custom volume. Adds resizing, deletion and reports to the plan in `volume::plan`, which root
//! disks use too.

use basalt_model::SnapshotId;
use basalt_model::volume::{CustomVolume, Report, Stage};

use crate::volume::plan::{self, Desired, FoundVolume, MISSING_VOLUME_MESSAGE, Plan, SnapshotRequest, VolumeStep};

/// Actual state of a volume on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ObservedState {
    pub(super) volume: Option<FoundVolume>,
    /// Whether the size has been applied since the last edit of the volume's configuration.
    pub(super) is_size_applied: bool,
}

/// One idempotent action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Changes something on this host. Its result is reported.
    Host(HostStep),
    /// Reports something to the cluster; changes nothing on the host.
    SendReport(Report),
}

/// Action on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostStep {
    Volume(VolumeStep),
    /// Sets the volume's size or quota, in bytes. `None` means no limit.
    Resize(Option<u64>),
    /// Removes the volume with its snapshots.
    Destroy,
}

/// Returns the steps for a volume that this node owns. The next pass plans the subsequent steps.
pub(super) fn plan(record: &CustomVolume, snapshots: &[SnapshotRequest], actual: ObservedState) -> Vec<Step> {
    match (&record.stage, actual.volume) {
        (Stage::Deleting | Stage::Failed { .. }, Some(_)) => return vec![Step::Host(HostStep::Destroy)],
        (Stage::Deleting, None) => return vec![Step::SendReport(Report::Gone)],
        (Stage::Failed { .. }, None) => return Vec::new(),
        (Stage::Pending | Stage::Ready, _) => {}
    }
    let job = record.job.current();
    let is_created = record.is_ready();
    let desired = Desired {
        epoch: record.epoch,
        // These two cases exist only for root disks: keeping a volume of an earlier epoch after a failed rebuild of the
        // instance, and replacing such a volume (`replaces_earlier_epoch`).
        kept_volume_epoch: None,
        is_created,
        replaces_earlier_epoch: false,
        job: job.as_ref(),
        snapshot_requests: snapshots,
    };
    match plan::plan(&desired, actual.volume) {
        // `Stale` means that the volume in the pool has a later epoch than its record in this member's view. The
        // reports then carry an outdated epoch, so the cluster rejects them.
        Plan::Stale | Plan::Unusable(_) => {
            let removal_reports = snapshots_to_remove(snapshots).map(Report::SnapshotRemoved);
            failure_reports(record, snapshots, MISSING_VOLUME_MESSAGE)
                .into_iter()
                .chain(removal_reports)
                .map(Step::SendReport)
                .collect()
        }
        // `AfterOtherWork` means that the volume is usable, and that the plan's steps wait for the work that this
        // module adds: reporting the creation, and resizing. The steps of `BeforeOtherWork` run first.
        Plan::AfterOtherWork(_) if !is_created => vec![Step::SendReport(Report::Ready)],
        Plan::AfterOtherWork(_) if !actual.is_size_applied => vec![Step::Host(HostStep::Resize(record.size()))],
        Plan::BeforeOtherWork(steps) | Plan::AfterOtherWork(steps) => {
            steps.into_iter().map(HostStep::Volume).map(Step::Host).collect()
        }
    }
}

/// Whether a volume may have work, judging only from the cluster state.
pub(super) fn has_work(record: &CustomVolume, snapshots: &[SnapshotRequest], is_size_applied: bool) -> bool {
    let volume = Some(FoundVolume { epoch: record.epoch, is_complete: true });
    !plan(record, snapshots, ObservedState { volume, is_size_applied }).is_empty()
}

/// Returns the reports that fail the pending creation, job and snapshots of an unusable volume. A volume that is being
/// deleted is reported as gone; its data is removed if the pool becomes available again.
pub(super) fn failure_reports(record: &CustomVolume, snapshots: &[SnapshotRequest], message: &str) -> Vec<Report> {
    let reason = message.to_owned();
    match record.stage {
        Stage::Pending => return vec![Report::Failed { reason }],
        Stage::Deleting => return vec![Report::Gone],
        Stage::Failed { .. } => return Vec::new(),
        Stage::Ready => {}
    }
    let job = record
        .job
        .work
        .as_ref()
        .map(|_| Report::JobEnded { job_number: record.job.number, failure: Some(reason.clone()) });
    let snapshots =
        snapshots_to_take(snapshots).map(|snapshot| Report::SnapshotFailed { snapshot, reason: reason.clone() });
    job.into_iter().chain(snapshots).collect()
}

fn snapshots_to_take(snapshots: &[SnapshotRequest]) -> impl Iterator<Item = SnapshotId> {
    snapshots.iter().filter_map(|request| match request {
        SnapshotRequest::Take(id) => Some(*id),
        SnapshotRequest::Remove(_) => None,
    })
}

fn snapshots_to_remove(snapshots: &[SnapshotRequest]) -> impl Iterator<Item = SnapshotId> {
    snapshots.iter().filter_map(|request| match request {
        SnapshotRequest::Remove(id) => Some(*id),
        SnapshotRequest::Take(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::volume::{Content, JobRecord, Work};
    use basalt_model::{Epoch, testing};
    use uuid::Uuid;

    use super::*;

    const SNAPSHOT_1: SnapshotId = SnapshotId(Uuid::from_u128(1));
    const SNAPSHOT_2: SnapshotId = SnapshotId(Uuid::from_u128(2));
    const PRESENT: ObservedState =
        ObservedState { volume: Some(FoundVolume { epoch: Epoch(1), is_complete: true }), is_size_applied: true };
    const ABSENT: ObservedState = ObservedState { volume: None, ..PRESENT };

    fn volume_at_stage(stage: Stage) -> CustomVolume {
        CustomVolume { stage, ..testing::volume("default", "data") }
    }

    fn failed() -> Stage {
        Stage::Failed { reason: "no space".into() }
    }

    #[test]
    fn a_volume_from_request_to_removal() {
        let broken = ObservedState { volume: Some(FoundVolume { epoch: Epoch(0), is_complete: false }), ..PRESENT };
        let host = |step| vec![Step::Host(step)];
        for (stage, actual, steps) in [
            (Stage::Pending, ABSENT, host(HostStep::Volume(VolumeStep::Create))),
            (Stage::Pending, broken, host(HostStep::Volume(VolumeStep::Create))),
            (Stage::Pending, PRESENT, vec![Step::SendReport(Report::Ready)]),
            (Stage::Ready, PRESENT, Vec::new()),
            // A missing volume may reappear when its disk does, so it is not created again.
            (Stage::Ready, ABSENT, Vec::new()),
            (Stage::Ready, ObservedState { is_size_applied: false, ..PRESENT }, host(HostStep::Resize(None))),
            (failed(), broken, host(HostStep::Destroy)),
            (failed(), ABSENT, Vec::new()),
            (Stage::Deleting, PRESENT, host(HostStep::Destroy)),
            (Stage::Deleting, ABSENT, vec![Step::SendReport(Report::Gone)]),
        ] {
            assert_eq!(plan(&volume_at_stage(stage.clone()), &[], actual), steps, "{stage:?} {actual:?}");
        }
    }

    #[test]
    fn snapshots_jobs_resizing_and_removals_are_planned_in_order() {
        let mut volume = volume_at_stage(Stage::Ready);
        volume.job = JobRecord { number: 3, work: Some(Work::Restore(SNAPSHOT_1)), failure: None };
        let needs_resize = ObservedState { is_size_applied: false, ..PRESENT };
        let requests = [SnapshotRequest::Remove(SNAPSHOT_1), SnapshotRequest::Take(SNAPSHOT_2)];
        assert_eq!(
            plan(&volume, &requests, needs_resize),
            [Step::Host(HostStep::Volume(VolumeStep::TakeSnapshot(SNAPSHOT_2)))]
        );
        assert_eq!(plan(&volume, &requests[..1], needs_resize), [Step::Host(HostStep::Volume(VolumeStep::RunJob(3)))]);
        volume.job.work = None;
        volume.content = Content::Block;
        let size = Some(basalt_model::volume::DEFAULT_DISK_SIZE);
        assert_eq!(plan(&volume, &requests[..1], needs_resize), [Step::Host(HostStep::Resize(size))]);
        assert_eq!(
            plan(&volume, &requests[..1], PRESENT),
            [Step::Host(HostStep::Volume(VolumeStep::RemoveSnapshot(SNAPSHOT_1)))]
        );
    }

    #[test]
    fn requests_for_a_lost_volume_are_answered() {
        let mut volume = volume_at_stage(Stage::Ready);
        volume.job = JobRecord { number: 3, work: Some(Work::Receive), failure: None };
        let requests = [SnapshotRequest::Remove(SNAPSHOT_1), SnapshotRequest::Take(SNAPSHOT_2)];
        let reported = [
            Report::JobEnded { job_number: 3, failure: Some(MISSING_VOLUME_MESSAGE.into()) },
            Report::SnapshotFailed { snapshot: SNAPSHOT_2, reason: MISSING_VOLUME_MESSAGE.into() },
            Report::SnapshotRemoved(SNAPSHOT_1),
        ];
        assert_eq!(plan(&volume, &requests, ABSENT), reported.map(Step::SendReport));
        assert_eq!(
            failure_reports(&volume_at_stage(Stage::Pending), &[], "why"),
            [Report::Failed { reason: "why".into() }]
        );
        assert_eq!(failure_reports(&volume_at_stage(Stage::Deleting), &requests, "why"), [Report::Gone]);
    }

    #[test]
    fn an_interrupted_restore_is_repeated() {
        let mut volume = volume_at_stage(Stage::Ready);
        volume.job = JobRecord { number: 3, work: Some(Work::Restore(SNAPSHOT_1)), failure: None };
        let incomplete = ObservedState { volume: Some(FoundVolume { epoch: Epoch(0), is_complete: false }), ..PRESENT };
        assert_eq!(plan(&volume, &[], incomplete), [Step::Host(HostStep::Volume(VolumeStep::RunJob(3)))]);
    }

    #[test]
    fn idle_volumes_are_left_alone() {
        assert!(!has_work(&volume_at_stage(Stage::Ready), &[], true));
        assert!(
            has_work(&volume_at_stage(Stage::Ready), &[], false) && has_work(&volume_at_stage(failed()), &[], true)
        );
    }
}
