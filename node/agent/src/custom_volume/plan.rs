//! Planner of one storage volume: compares desired and actual state, and returns the steps that close the gap. Pure.
//!
//! **Invariants.** An empty plan means that nothing needs to be done. Every step can be repeated after a crash, and the
//! cluster learns of its result only after it. A volume that was made once is never made again: it may be on a disk that is
//! missing now.

use basalt_model::SnapshotId;
use basalt_model::volume::{Report, Stage, Volume};

use crate::instance::plan::{FoundVolume, SnapshotRequest};

/// Why there is nothing to work on.
const MISSING: &str = "the volume is missing from the storage pool";

/// Actual state of a volume on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Actual {
    pub(super) volume: Option<FoundVolume>,
    /// Whether it got its size since the last edit of its configuration.
    pub(super) has_size: bool,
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
    /// Creates the volume from its origin.
    Ensure,
    /// Gives the volume its size or its limit.
    Resize(Option<u64>),
    Take(SnapshotId),
    Remove(SnapshotId),
    /// Does the volume's job, which has this number.
    Work(u64),
    /// Removes the volume with its snapshots.
    Destroy,
}

/// Returns the steps for a volume that this node owns. The next pass plans the subsequent steps.
pub(super) fn plan(wanted: &Volume, snapshots: &[SnapshotRequest], actual: Actual) -> Vec<Step> {
    let is_complete = actual.volume.is_some_and(|found| found.complete && found.epoch == wanted.epoch);
    match (&wanted.stage, actual.volume) {
        (Stage::Deleting | Stage::Failed { .. }, Some(_)) => vec![Step::Host(HostStep::Destroy)],
        (Stage::Deleting, None) => vec![Step::Notify(Report::Gone)],
        (Stage::Failed { .. }, None) => Vec::new(),
        (Stage::Pending, _) if is_complete => vec![Step::Notify(Report::Ready)],
        (Stage::Pending, _) => vec![Step::Host(HostStep::Ensure)],
        (Stage::Ready, _) if is_complete => with_volume(wanted, snapshots, actual.has_size),
        (Stage::Ready, _) => {
            let removed = deleting(snapshots).map(Report::Removed);
            give_up(wanted, snapshots, MISSING).into_iter().chain(removed).map(Step::Notify).collect()
        }
    }
}

/// Whether there may be something to do for a volume. This is known without asking the host.
pub(super) fn has_work(wanted: &Volume, snapshots: &[SnapshotRequest], has_size: bool) -> bool {
    let volume = Some(FoundVolume { epoch: wanted.epoch, complete: true });
    !plan(wanted, snapshots, Actual { volume, has_size }).is_empty()
}

/// Answers all requests that wait for the volume, which cannot be used. A deleted one is gone for its user: if its pool comes
/// back, it is removed then.
pub(super) fn give_up(wanted: &Volume, snapshots: &[SnapshotRequest], why: &str) -> Vec<Report> {
    let reason = why.to_owned();
    match wanted.stage {
        Stage::Pending => return vec![Report::Failed { reason }],
        Stage::Deleting => return vec![Report::Gone],
        Stage::Failed { .. } => return Vec::new(),
        Stage::Ready => {}
    }
    let job = wanted.job.work.as_ref().map(|_| Report::Ended { job: wanted.job.number, failed: Some(reason.clone()) });
    let snapshots = requested(snapshots).map(|snapshot| Report::NotTaken { snapshot, reason: reason.clone() });
    job.into_iter().chain(snapshots).collect()
}

/// Plans for a volume that is in order. Snapshots are taken before requests that came after them. They are removed when
/// there is nothing else to do, so that a failing removal blocks nothing.
fn with_volume(wanted: &Volume, snapshots: &[SnapshotRequest], has_size: bool) -> Vec<Step> {
    let taken: Vec<Step> = requested(snapshots).map(|id| Step::Host(HostStep::Take(id))).collect();
    if !taken.is_empty() {
        return taken;
    }
    if wanted.job.work.is_some() {
        return vec![Step::Host(HostStep::Work(wanted.job.number))];
    }
    if !has_size {
        return vec![Step::Host(HostStep::Resize(wanted.size()))];
    }
    deleting(snapshots).map(|id| Step::Host(HostStep::Remove(id))).collect()
}

fn requested(snapshots: &[SnapshotRequest]) -> impl Iterator<Item = SnapshotId> {
    snapshots.iter().filter_map(|options| match options {
        SnapshotRequest::Take(id) => Some(*id),
        SnapshotRequest::Remove(_) => None,
    })
}

fn deleting(snapshots: &[SnapshotRequest]) -> impl Iterator<Item = SnapshotId> {
    snapshots.iter().filter_map(|options| match options {
        SnapshotRequest::Remove(id) => Some(*id),
        SnapshotRequest::Take(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::volume::{Content, Job, Work};
    use basalt_model::{Epoch, testing};
    use uuid::Uuid;

    use super::*;

    const ONE: SnapshotId = SnapshotId(Uuid::from_u128(1));
    const TWO: SnapshotId = SnapshotId(Uuid::from_u128(2));
    const THERE: Actual = Actual { volume: Some(FoundVolume { epoch: Epoch(1), complete: true }), has_size: true };
    const NOTHING: Actual = Actual { volume: None, ..THERE };

    fn at(stage: Stage) -> Volume {
        Volume { stage, ..testing::volume("default", "data") }
    }

    fn failed() -> Stage {
        Stage::Failed { reason: "no space".into() }
    }

    #[test]
    fn a_volume_from_request_to_removal() {
        let broken = Actual { volume: Some(FoundVolume { epoch: Epoch(0), complete: false }), ..THERE };
        let host = |step| vec![Step::Host(step)];
        for (stage, actual, steps) in [
            (Stage::Pending, NOTHING, host(HostStep::Ensure)),
            (Stage::Pending, broken, host(HostStep::Ensure)),
            (Stage::Pending, THERE, vec![Step::Notify(Report::Ready)]),
            (Stage::Ready, THERE, Vec::new()),
            // It may come back with its disk: nothing is made in its place.
            (Stage::Ready, NOTHING, Vec::new()),
            (Stage::Ready, Actual { has_size: false, ..THERE }, host(HostStep::Resize(None))),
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
        volume.job = Job { number: 3, work: Some(Work::Restore(ONE)), failed: None };
        let resized = Actual { has_size: false, ..THERE };
        let all = [SnapshotRequest::Remove(ONE), SnapshotRequest::Take(TWO)];
        assert_eq!(plan(&volume, &all, resized), [Step::Host(HostStep::Take(TWO))]);
        assert_eq!(plan(&volume, &all[..1], resized), [Step::Host(HostStep::Work(3))]);
        volume.job.work = None;
        volume.content = Content::Block;
        let size = Some(basalt_model::volume::DISK_SIZE);
        assert_eq!(plan(&volume, &all[..1], resized), [Step::Host(HostStep::Resize(size))]);
        assert_eq!(plan(&volume, &all[..1], THERE), [Step::Host(HostStep::Remove(ONE))]);
    }

    #[test]
    fn requests_for_a_lost_volume_are_answered() {
        let mut volume = at(Stage::Ready);
        volume.job = Job { number: 3, work: Some(Work::Receive), failed: None };
        let all = [SnapshotRequest::Remove(ONE), SnapshotRequest::Take(TWO)];
        let reported = [
            Report::Ended { job: 3, failed: Some(MISSING.into()) },
            Report::NotTaken { snapshot: TWO, reason: MISSING.into() },
            Report::Removed(ONE),
        ];
        assert_eq!(plan(&volume, &all, NOTHING), reported.map(Step::Notify));
        assert_eq!(give_up(&at(Stage::Pending), &[], "why"), [Report::Failed { reason: "why".into() }]);
        assert_eq!(give_up(&at(Stage::Deleting), &all, "why"), [Report::Gone]);
    }

    #[test]
    fn idle_volumes_are_left_alone() {
        assert!(!has_work(&at(Stage::Ready), &[], true));
        assert!(has_work(&at(Stage::Ready), &[], false) && has_work(&at(failed()), &[], true));
    }
}
