//! Compares the bytes that each project has sent this month with its `limits.traffic`, and records when a project
//! reaches the limit.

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
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two passes.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Source of the traffic of all members.
#[async_trait]
pub trait TrafficSums: Send + Sync {
    /// Returns the current month (such as 203001 for January 2030), and the bytes that each project has sent in it. A
    /// project is identified by its creation time.
    async fn sums(&self) -> (u32, BTreeMap<Timestamp, u64>);
}

/// Records which projects have reached their traffic limits.
pub struct TrafficLimits {
    cluster: Arc<dyn Cluster>,
    traffic_sums: Arc<dyn TrafficSums>,
    /// The time of the last complete pass, and the limits that it checked: each project's creation time and limit in
    /// bytes.
    last_check: Option<(Instant, Vec<(Timestamp, u64)>)>,
}

impl std::fmt::Debug for TrafficLimits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TrafficLimits").finish_non_exhaustive()
    }
}

impl TrafficLimits {
    pub fn new(cluster: Arc<dyn Cluster>, source: Arc<dyn TrafficSums>) -> Self {
        TrafficLimits { cluster, traffic_sums: source, last_check: None }
    }
}

/// Returns the excess to record for a project, or `None` if it has not reached its limit. An excess consists of the
/// month in which the limit was reached, and the bytes sent until then. A lower sum does not clear an excess recorded
/// in the same month: it only means that a member did not report.
fn excess_to_record(project: &Project, measured_traffic: TrafficExcess) -> Option<TrafficExcess> {
    let recorded_excess =
        project.traffic_excess.filter(|recorded_excess| recorded_excess.month == measured_traffic.month);
    recorded_excess.or_else(|| measured_traffic.reaches_limit_of(project).then_some(measured_traffic))
}

#[async_trait]
impl Controller for TrafficLimits {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let limit_of = |project: &Project| Some((project.created_at, LIMITS_TRAFFIC.of(&project.config)?));
        let limits: Vec<_> = view.projects.values().filter_map(limit_of).collect();
        if limits.is_empty() {
            self.last_check = None;
            return Wake::on_change(CHECK_INTERVAL).with_minimum_delay(MIN_PASS_INTERVAL);
        }
        let check_of_same_limits = self.last_check.as_ref().filter(|(_, checked_limits)| *checked_limits == limits);
        if let Some(time_to_next_check) =
            check_of_same_limits.and_then(|(checked_at, _)| CHECK_INTERVAL.checked_sub(checked_at.elapsed()))
        {
            return Wake::on_change(time_to_next_check).with_minimum_delay(MIN_PASS_INTERVAL);
        }
        let (month, sums) = self.traffic_sums.sums().await;
        for project in view.projects.values() {
            let sent_bytes = sums.get(&project.created_at).copied().unwrap_or_default();
            let excess = excess_to_record(project, TrafficExcess { month, sent_bytes });
            if excess == project.traffic_excess {
                continue;
            }
            let command = ProjectCommand::SetTrafficExcess {
                name: project.name.clone(),
                expected_generation: project.generation,
                excess,
            };
            if let Err(error) = self.cluster.propose(Command::Project(command)).await {
                tracing::debug!(project = %project.name, %error, "cannot record the traffic limit's state yet");
                return Wake::after(MIN_PASS_INTERVAL);
            }
            tracing::info!(project = %project.name, sent = sent_bytes, is_reached = excess.is_some(), "traffic limit");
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
    fn an_excess_is_recorded_once_and_ends_with_its_month() {
        let mut project = Project { config: map(&[("limits.traffic", "100")]), ..testing::project("p") };
        let at = |month, sent| TrafficExcess { month, sent_bytes: sent };
        assert_eq!(excess_to_record(&project, at(203_001, 99)), None);
        project.traffic_excess = excess_to_record(&project, at(203_001, 100));
        assert_eq!(project.traffic_excess, Some(at(203_001, 100)));
        for sent in [0, 500] {
            assert_eq!(excess_to_record(&project, at(203_001, sent)), project.traffic_excess);
        }
        assert_eq!(excess_to_record(&project, at(203_002, 5)), None);
        assert_eq!(excess_to_record(&project, at(203_002, 200)), Some(at(203_002, 200)));
    }
}
