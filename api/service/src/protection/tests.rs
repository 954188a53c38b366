use basalt_model::backup_target::{BackupAttempt, CheckedContents, Series, TrialRestoreResult};
use basalt_model::instance::Placement;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::Health;
use basalt_model::testing::{self, map};
use basalt_model::{Epoch, SnapshotId, Version, VolumeId};

use super::*;

/// Noon on 2030-01-01.
const NOW: Timestamp = Timestamp(1_893_499_200_000_000);
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Three members, and an instance on the first one with a fresh copy on the second and a fresh backup.
struct Bed {
    state: ClusterState,
    standing: RaftStatus,
    copies: StandbyCopyAges,
    web: Instance,
}

impl Bed {
    fn new() -> Self {
        let mut state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        for id in MEMBERS {
            state.members.insert(id, testing::member(id, &format!("node{id}")));
        }
        let mut web = testing::instance("web");
        web.spec.config =
            map(&[("replication.targets", "1"), ("replication.failover", "true"), ("backups.target", "nas")]);
        web.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        state.instances.insert(web.id, web.clone());
        state.standby_members.insert(web.id, [NodeId(2)].into());
        let mut target = testing::backup_target("nas");
        target.last_trial_restore =
            Some(TrialRestoreResult { ended_at: NOW, restored_name: "web".into(), failure: None });
        let volume = VolumeId::from(web.id);
        let last = Some(BackupAttempt { id: SnapshotId(volume.0), ended_at: NOW, failure: None });
        state.backup_series.insert(
            (volume, target.name.clone()),
            Series { last_attempt: last, last_success_at: NOW, ..Series::new(volume) },
        );
        state.backup_targets.insert(target.name.clone(), target);
        let standing = RaftStatus {
            local_id: NodeId(1),
            leader: Some(NodeId(1)),
            term: 1,
            voters: MEMBERS.into(),
            learners: Vec::new(),
            since_leader_contact: None,
            is_view_stale: false,
            last_log_index: 1,
            applied_index: Version(1),
        };
        Bed { state, standing, copies: [(web.id, vec![(NodeId(2), 5)])].into(), web }
    }

    fn assess_at(&self, now: Timestamp) -> Protection {
        ProtectionAssessor::new(&self.state, &self.standing, Some(&self.copies), now).assess(&self.web)
    }

    /// Returns the levels of the failover, the standby copy, the backup and the target.
    fn levels(&self) -> [Level; 4] {
        let Protection { failover, standby, backup } = self.assess_at(NOW);
        let target = self.state.backup_targets.values().next().unwrap();
        [failover.level, standby.level, backup.level, backup::assess_target(&self.state, &self.standing, target).level]
    }

    fn series(&mut self) -> &mut Series {
        let key = (VolumeId::from(self.web.id), testing::backup_target("nas").name);
        self.state.backup_series.get_mut(&key).unwrap()
    }
}

#[test]
fn nothing_is_good_without_a_quorum() {
    let mut bed = Bed::new();
    assert_eq!(bed.levels(), [Level::Good; 4]);
    bed.standing.is_view_stale = true;
    bed.standing.since_leader_contact = Some(Duration::from_secs(1));
    assert_eq!(bed.levels(), [Level::Good; 4], "an election changes nothing");
    bed.standing.since_leader_contact = Some(LEADER_TIMEOUT);
    assert_eq!(bed.levels(), [Level::Unknown; 4]);
}

#[test]
fn a_fresh_copy_alone_does_not_make_failover_automatic() {
    let mut bed = Bed::new();
    bed.state.members.get_mut(&NodeId(3)).unwrap().health = Health::Offline { since: NOW };
    assert_eq!(bed.levels()[..2], [Level::Bad, Level::Good], "the next loss ends the quorum");
    bed.state.members.remove(&NodeId(3));
    bed.standing.voters = vec![NodeId(2)];
    assert_eq!(bed.levels()[0], Level::Bad, "two members");
}

#[test]
fn a_copy_must_exist_and_be_current() {
    let mut bed = Bed::new();
    bed.copies.insert(bed.web.id, vec![(NodeId(2), 86_400)]);
    assert_eq!(bed.levels()[..2], [Level::Bad, Level::Warning]);
    bed.copies.clear();
    assert_eq!(bed.levels()[..2], [Level::Bad; 2]);
    let unasked = ProtectionAssessor::new(&bed.state, &bed.standing, None, NOW).assess(&bed.web);
    assert_eq!([unasked.failover.level, unasked.standby.level], [Level::Unknown; 2]);
    bed.state.standby_members.remove(&bed.web.id);
    assert_eq!(bed.assess_at(NOW).failover.summary, "No copy yet");
}

#[test]
fn a_damaged_backup_is_no_backup() {
    let mut bed = Bed::new();
    bed.series().checked_contents =
        Some(CheckedContents { as_of_backup_at: NOW, last_good_at: None, damaged_count: 1 });
    assert_eq!(bed.levels()[2..], [Level::Bad; 2]);
    bed.series().checked_contents =
        Some(CheckedContents { as_of_backup_at: NOW, last_good_at: Some(NOW), damaged_count: 1 });
    assert_eq!(bed.levels()[2..], [Level::Warning, Level::Bad]);
    bed.series().checked_contents =
        Some(CheckedContents { as_of_backup_at: NOW, last_good_at: None, damaged_count: 0 });
    assert_eq!(bed.assess_at(NOW).backup.summary, "Deleted");
    bed.series().last_success_at = NOW.plus_secs(1);
    assert_eq!(bed.levels()[2..], [Level::Good; 2], "a new backup supersedes the last check");
}

#[test]
fn a_backup_must_be_recent_and_pass_its_trial() {
    let mut bed = Bed::new();
    assert_eq!(bed.assess_at(NOW.plus_secs(2 * 86_400)).backup.summary, "Overdue");
    bed.series().last_trial_restore = Some(TrialRestoreResult {
        ended_at: NOW,
        restored_name: "web".into(),
        failure: Some("/srv/secret is gone".into()),
    });
    assert_eq!(bed.levels()[2..], [Level::Bad; 2]);
    assert!(!bed.assess_at(NOW).backup.reason.contains("secret"), "tenants read it");
}
