//! Compares what each project has sent this month with its `limits.traffic`, and records when it reaches that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::command::ProjectCommand;
use basalt_model::keys::project::LIMITS_TRAFFIC;
use basalt_model::project::{Project, TrafficExcess};
use basalt_model::{Cluster, Command, StateView, Timestamp};

use crate::{Controller, Wake};

/// Interval between two checks of the traffic, while the limits stay the same.
const PERIOD: Duration = Duration::from_secs(60);
/// Shortest time between two passes.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Source of the traffic of all members.
#[async_trait]
pub trait TrafficSums: Send + Sync {
    /// Returns the present month, and the bytes sent in it by the creation time of each project.
    async fn sums(&self) -> (u32, BTreeMap<Timestamp, u64>);
}

/// Records which projects have reached their traffic limits.
pub struct TrafficLimits {
    cluster: Arc<dyn Cluster>,
    source: Arc<dyn TrafficSums>,
    /// When the last complete pass was, and the limits that it checked.
    last_check: Option<(Instant, Vec<(Timestamp, u64)>)>,
}

impl std::fmt::Debug for TrafficLimits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TrafficLimits").finish_non_exhaustive()
    }
}

impl TrafficLimits {
    pub fn new(cluster: Arc<dyn Cluster>, source: Arc<dyn TrafficSums>) -> Self {
        TrafficLimits { cluster, source, last_check: None }
    }
}

/// Returns the limit crossing to record for a project. A lower sum does not clear a crossing in the same month: it only
/// means that a member did not report.
fn crossing_to_record(project: &Project, measured: TrafficExcess) -> Option<TrafficExcess> {
    let recorded = project.over_traffic.filter(|recorded| recorded.month == measured.month);
    recorded.or_else(|| measured.reaches_limit_of(project).then_some(measured))
}

#[async_trait]
impl Controller for TrafficLimits {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let limit = |project: &Project| Some((project.created_at, LIMITS_TRAFFIC.of(&project.config)?));
        let limits: Vec<_> = view.projects.values().filter_map(limit).collect();
        if limits.is_empty() {
            self.last_check = None;
            return Wake::on_change(PERIOD).with_minimum_delay(MIN_PASS_INTERVAL);
        }
        let checked = self.last_check.as_ref().filter(|(_, checked)| *checked == limits);
        if let Some(rest) = checked.and_then(|(at, _)| PERIOD.checked_sub(at.elapsed())) {
            return Wake::on_change(rest).with_minimum_delay(MIN_PASS_INTERVAL);
        }
        let (month, sums) = self.source.sums().await;
        for project in view.projects.values() {
            let sent = sums.get(&project.created_at).copied().unwrap_or_default();
            let crossing = crossing_to_record(project, TrafficExcess { month, sent });
            if crossing == project.over_traffic {
                continue;
            }
            let command =
                ProjectCommand::SetTraffic { name: project.name.clone(), expect: project.generation, crossing };
            if let Err(error) = self.cluster.propose(Command::Project(command)).await {
                tracing::debug!(project = %project.name, %error, "cannot record the traffic limit's state yet");
                return Wake::after(MIN_PASS_INTERVAL);
            }
            tracing::info!(project = %project.name, sent, is_reached = crossing.is_some(), "traffic limit");
        }
        self.last_check = Some((Instant::now(), limits));
        Wake::after(MIN_PASS_INTERVAL)
    }

    fn reset_as_follower(&mut self) {
        self.last_check = None;
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn a_crossing_is_recorded_once_and_ends_with_its_month() {
        let mut project = Project { config: map(&[("limits.traffic", "100")]), ..testing::project("p") };
        let at = |month, sent| TrafficExcess { month, sent };
        assert_eq!(crossing_to_record(&project, at(203_001, 99)), None);
        project.over_traffic = crossing_to_record(&project, at(203_001, 100));
        assert_eq!(project.over_traffic, Some(at(203_001, 100)));
        for sent in [0, 500] {
            assert_eq!(crossing_to_record(&project, at(203_001, sent)), project.over_traffic);
        }
        assert_eq!(crossing_to_record(&project, at(203_002, 5)), None);
        assert_eq!(crossing_to_record(&project, at(203_002, 200)), Some(at(203_002, 200)));
    }
}
