//! Plans the steps for a custom volume. Adds resizing, deletion and reports to the plan in `volume::plan`, which root
//! disks use too.

use basalt_model::SnapshotId;
use basalt_model::volume::{CustomVolume, Report, Stage};

use crate::volume::plan::{self, Desired, FoundVolume, MISSING_VOLUME_MESSAGE, Plan, SnapshotRequest, VolumeStep};

/// Actual state of a volume on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Actual {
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
    Notify(Report),
}

/// Action on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostStep {
    Volume(VolumeStep),
    /// Sets the volume's size or quota, in bytes.
    Resize(Option<u64>),

    /// Removes the volume with its snapshots.
    Destroy,
}

/// Returns the steps for a volume that this node owns. The next pass plans the subsequent steps.
pub(super) fn plan(record: &CustomVolume, snapshots: &[SnapshotRequest], actual: Actual) -> Vec<Step> {
    match (&record.stage, actual.volume) {
        (Stage::Deleting | Stage::Failed { .. }, Some(_)) => return vec![Step::Host(HostStep::Destroy)],
        (Stage::Deleting, None) => return vec![Step::Notify(Report::Gone)],
        (Stage::Failed { .. }, None) => return Vec::new(),
        (Stage::Pending | Stage::Ready, _) => {}
    }
    let job = record.job.current();
    let is_created = record.is_ready();
    let desired = Desired {
        epoch: record.epoch,
        // Only a root disk keeps an older epoch, after a failed rebuild.
        kept_volume_epoch: None,
        is_created,
        replaces_earlier_epoch: false,
        job: job.as_ref(),
        snapshot_requests: snapshots,
    };
    match plan::plan(&desired, actual.volume) {
        // If the view is stale, the cluster rejects these reports by their epoch.
        Plan::Stale | Plan::Unusable(_) => {
            let removal_reports = snapshots_to_remove(snapshots).map(Report::SnapshotRemoved);
            failure_reports(record, snapshots, MISSING_VOLUME_MESSAGE)
                .into_iter()
                .chain(removal_reports)
                .map(Step::Notify)
                .collect()
        }
        // The volume is usable. Its remaining steps come after the report of its creation, and after resizing.
        Plan::AfterOtherWork(_) if !is_created => vec![Step::Notify(Report::Ready)],
        Plan::AfterOtherWork(_) if !actual.is_size_applied => vec![Step::Host(HostStep::Resize(record.size()))],
        Plan::BeforeOtherWork(steps) | Plan::AfterOtherWork(steps) => {
            steps.into_iter().map(HostStep::Volume).map(Step::Host).collect()
        }
    }
}

/// Whether a volume may have work, judging only from the cluster state.
pub(super) fn has_work(record: &CustomVolume, snapshots: &[SnapshotRequest], is_size_applied: bool) -> bool {
    let volume = Some(FoundVolume { epoch: record.epoch, is_complete: true });
    !plan(record, snapshots, Actual { volume, is_size_applied }).is_empty()
}

/// Returns the reports that end all requests for an unusable volume. A volume that is being deleted is reported as
/// gone; its data is removed if the pool comes back.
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

    const ONE: SnapshotId = SnapshotId(Uuid::from_u128(1));
    const TWO: SnapshotId = SnapshotId(Uuid::from_u128(2));
    const THERE: Actual =
        Actual { volume: Some(FoundVolume { epoch: Epoch(1), is_complete: true }), is_size_applied: true };
    const NOTHING: Actual = Actual { volume: None, ..THERE };

    fn at(stage: Stage) -> CustomVolume {
        CustomVolume { stage, ..testing::volume("default", "data") }
    }

    fn failed() -> Stage {
        Stage::Failed { reason: "no space".into() }
    }

    #[test]
    fn a_volume_from_request_to_removal() {
        let broken = Actual { volume: Some(FoundVolume { epoch: Epoch(0), is_complete: false }), ..THERE };
        let host = |step| vec![Step::Host(step)];
        for (stage, actual, steps) in [
            (Stage::Pending, NOTHING, host(HostStep::Volume(VolumeStep::Create))),
            (Stage::Pending, broken, host(HostStep::Volume(VolumeStep::Create))),
            (Stage::Pending, THERE, vec![Step::Notify(Report::Ready)]),
            (Stage::Ready, THERE, Vec::new()),
            // It may come back with its disk: nothing is made in its place.
            (Stage::Ready, NOTHING, Vec::new()),
            (Stage::Ready, Actual { is_size_applied: false, ..THERE }, host(HostStep::Resize(None))),
            (failed(), broken, host(HostStep::Destroy)),
            (failed(), NOTHING, Vec::new()),
            (Stage::Deleting, THERE, host(HostStep::Destroy)),
            (Stage::Deleting, NOTHING, vec![Step::Notify(Report::Gone)]),
        ] {
            assert_eq!(plan(&at(stage.clone()), &[], actual), steps, "{stage:?} {actual:?}");
        }
    }

    #[test]
    fn requests_come_in_order() {
        let mut volume = at(Stage::Ready);
        volume.job = JobRecord { number: 3, work: Some(Work::Restore(ONE)), failure: None };
        let resized = Actual { is_size_applied: false, ..THERE };
        let all = [SnapshotRequest::Remove(ONE), SnapshotRequest::Take(TWO)];
        assert_eq!(plan(&volume, &all, resized), [Step::Host(HostStep::Volume(VolumeStep::TakeSnapshot(TWO)))]);
        assert_eq!(plan(&volume, &all[..1], resized), [Step::Host(HostStep::Volume(VolumeStep::RunJob(3)))]);
        volume.job.work = None;
        volume.content = Content::Block;
        let size = Some(basalt_model::volume::DEFAULT_DISK_SIZE);
        assert_eq!(plan(&volume, &all[..1], resized), [Step::Host(HostStep::Resize(size))]);
        assert_eq!(plan(&volume, &all[..1], THERE), [Step::Host(HostStep::Volume(VolumeStep::RemoveSnapshot(ONE)))]);
    }

    #[test]
    fn requests_for_a_lost_volume_are_answered() {
        let mut volume = at(Stage::Ready);
        volume.job = JobRecord { number: 3, work: Some(Work::Receive), failure: None };
        let all = [SnapshotRequest::Remove(ONE), SnapshotRequest::Take(TWO)];
        let reported = [
            Report::JobEnded { job_number: 3, failure: Some(MISSING_VOLUME_MESSAGE.into()) },
            Report::SnapshotFailed { snapshot: TWO, reason: MISSING_VOLUME_MESSAGE.into() },
            Report::SnapshotRemoved(ONE),
        ];
        assert_eq!(plan(&volume, &all, NOTHING), reported.map(Step::Notify));
        assert_eq!(failure_reports(&at(Stage::Pending), &[], "why"), [Report::Failed { reason: "why".into() }]);
        assert_eq!(failure_reports(&at(Stage::Deleting), &all, "why"), [Report::Gone]);
    }

    #[test]
    fn an_interrupted_restore_is_repeated() {
        let mut volume = at(Stage::Ready);
        volume.job = JobRecord { number: 3, work: Some(Work::Restore(ONE)), failure: None };
        let incomplete = Actual { volume: Some(FoundVolume { epoch: Epoch(0), is_complete: false }), ..THERE };
        assert_eq!(plan(&volume, &[], incomplete), [Step::Host(HostStep::Volume(VolumeStep::RunJob(3)))]);
    }

    #[test]
    fn idle_volumes_are_left_alone() {
        assert!(!has_work(&at(Stage::Ready), &[], true));
        assert!(has_work(&at(Stage::Ready), &[], false) && has_work(&at(failed()), &[], true));
    }
}
