//! Takes scheduled snapshots of instances and storage volumes: `snapshots.schedule`.
//!
//! **Invariants.** The id of a scheduled snapshot is derived from its object's id and the minute, so neither a leader
//! change nor a lost reply creates a duplicate. A minute without a leader is skipped, as cron skips a minute while the
//! host is off. A minute in which the owner is offline is skipped too: the owner would otherwise take all missed
//! snapshots at once when it returns. A snapshot that is refused because its object is busy is retried every minute.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::{Cluster, ProposeError, Rejected, StateView, Timestamp, VolumeId};
use basalt_runtime::clock::Clock;
use basalt_scheduler::calendar::MINUTE_MICROS;
use basalt_scheduler::snapshot_schedule::due_snapshots;

use crate::{Controller, Wake};

/// Time between two checks for a new minute. If leadership changes within this time of a minute's start, the new leader
/// still takes that minute's snapshots.
const PERIOD: Duration = Duration::from_secs(5);

/// The controller that proposes the snapshots that are due, once a minute.
#[derive(Debug)]
pub struct SnapshotSchedule {
    cluster: Arc<dyn Cluster>,
    clock: Clock,
    /// The last minute already handled, counted from the Unix epoch.
    last_handled_minute: u64,
    /// Volumes whose snapshots have fallen due and could not be requested yet.
    postponed: BTreeSet<VolumeId>,
}

impl SnapshotSchedule {
    /// Creates the controller, which first handles the next minute.
    pub fn new(cluster: Arc<dyn Cluster>, clock: Clock) -> Self {
        let last_minute = clock.now().0 / MINUTE_MICROS;
        SnapshotSchedule { cluster, clock, last_handled_minute: last_minute, postponed: BTreeSet::new() }
    }

    /// Requests the snapshots of the minute that begins at `minute_start`, and those that were postponed.
    async fn request_due(&mut self, view: &StateView, minute_start: Timestamp) {
        for (volume, command) in due_snapshots(view, minute_start, &std::mem::take(&mut self.postponed)) {
            match self.cluster.propose(command).await {
                Ok(_) => {}
                Err(ProposeError::Rejected(why @ Rejected::Busy(_))) => {
                    tracing::info!(%why, "scheduled snapshot postponed");
                    self.postponed.insert(volume);
                }
                Err(ProposeError::Rejected(why)) => tracing::info!(%why, "scheduled snapshot skipped"),
                Err(error) => tracing::warn!(%error, "cannot propose a scheduled snapshot"),
            }
        }
    }
}

#[async_trait]
impl Controller for SnapshotSchedule {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let minute = self.clock.now().0 / MINUTE_MICROS;
        if minute > self.last_handled_minute {
            self.last_handled_minute = minute;
            self.request_due(view, Timestamp(minute * MINUTE_MICROS)).await;
        }
        Wake::after(PERIOD)
    }

    /// Called repeatedly while this member does not lead. A minute counts as handled by the leader once it is
    /// `PERIOD` old.
    fn reset_as_follower(&mut self) {
        let finished_minute = self.clock.now().0.saturating_sub(PERIOD.as_micros() as u64) / MINUTE_MICROS;
        self.last_handled_minute = self.last_handled_minute.max(finished_minute);
        self.postponed.clear();
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::command::VolumeCommand;
    use basalt_model::instance::Config;
    use basalt_model::member::{Health, Member};
    use basalt_model::volume::CustomVolume;
    use basalt_model::{ClusterState, Command, NodeId, ProjectName, Version, testing};

    use super::*;

    #[tokio::test]
    async fn a_busy_volume_gets_its_snapshot_later() {
        let cluster = basalt_raft::testing::LocalCluster::initialised_with(testing::init());
        let config = testing::map(&[("snapshots.schedule", "@daily")]);
        let volume = CustomVolume { config, ..testing::volume("default", "mail") };
        let id = volume.id;
        let epoch = volume.epoch;
        let report = basalt_model::volume::Report::Ready;
        for command in [
            Command::Pool(basalt_model::command::PoolCommand::Add(testing::pool("default"))),
            Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() }),
            Command::Volume(VolumeCommand::Report { id, epoch, report }),
        ] {
            cluster.apply(&command).unwrap();
        }
        cluster.fail_next(|_| true, ProposeError::Rejected(Rejected::Busy("it is being restored".into())));
        let mut schedule = SnapshotSchedule::new(cluster.clone(), Clock::default());
        for (minute, snapshots) in [(0, 0), (1, 1), (2, 1)] {
            schedule.request_due(&cluster.view(), Timestamp((24 * 60 + minute) * MINUTE_MICROS)).await;
            assert_eq!(cluster.view().snapshots_of_volume(id).count(), snapshots, "{minute}");
        }
    }

    #[test]
    fn volumes_have_schedules_too() {
        let mut state = ClusterState::default();
        let blocking_config = testing::map(&[("restricted", "true"), ("restricted.snapshots", "block")]);
        for (project, config) in [("default", Default::default()), ("guarded", blocking_config)] {
            let project = basalt_model::project::Project { config, ..testing::project(project) };
            state.projects.insert(project.name.clone(), project);
        }
        let daily = testing::map(&[("snapshots.schedule", "@daily"), ("snapshots.expiry", "1d")]);
        let volume = |name: &str, project: &str, config: &Config| CustomVolume {
            project: ProjectName::new(project).unwrap(),
            config: config.clone(),
            ..testing::volume("default", name)
        };
        let no_schedule = Config::new();
        let on_offline_member = CustomVolume { owner: NodeId(2), ..volume("d", "default", &daily) };
        let volumes = [
            volume("a", "default", &daily),
            volume("b", "default", &no_schedule),
            volume("c", "guarded", &daily),
            on_offline_member,
        ];
        for volume in volumes {
            state.volumes.insert(volume.id, volume);
        }
        let offline = Member { health: Health::Offline { since: Timestamp(1) }, ..testing::member(NodeId(2), "node2") };
        for member in [testing::member(NodeId(1), "node1"), offline] {
            state.members.insert(member.id, member);
        }
        let view = StateView::new(Version(1), Arc::new(state));
        let day = 24 * 60 * MINUTE_MICROS;
        assert!(due_snapshots(&view, Timestamp(day + MINUTE_MICROS), &BTreeSet::new()).is_empty());
        let due = due_snapshots(&view, Timestamp(day), &BTreeSet::new());
        let [(_, Command::Volume(VolumeCommand::AddSnapshot(snapshot)))] = &due[..] else { panic!("{due:?}") };
        assert_eq!((snapshot.name.as_str(), snapshot.expires_at), ("snap0", Timestamp(2 * day)));
        assert_eq!(snapshot.volume, testing::volume("default", "a").id);
    }
}
