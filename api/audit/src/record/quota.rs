//! Records that a project has reached a limit.

use std::collections::BTreeSet;

use basalt_model::{ClusterState, Timestamp, keys};
use basalt_types::audit::{Kind, Record, Role};

fn quota_reached_record(project: &str, key: &str) -> Record {
    Record {
        kind: Kind::Cluster,
        action: "quota-reached".into(),
        project: project.into(),
        object: format!("/1.0/projects/{project}"),
        keys: vec![key.into()],
        ..Record::default()
    }
}

/// Returns a `quota-reached` audit record if a project limit caused a request to fail. There is none if the caller has
/// no access to the project (`Role::Outsider`).
pub(crate) fn record_for_refusal(failed_request: &Record) -> Option<Record> {
    // `limit` is the key of the project limit that caused the failure.
    if failed_request.limit.is_empty() || failed_request.role == Some(Role::Outsider) {
        return None;
    }
    Some(quota_reached_record(&failed_request.project, &failed_request.limit))
}

/// Remembers the projects that exceeded their traffic limit at the last check, identified by their creation times;
/// `None` before the first check. Exceeding this limit refuses no request, so it must be detected from the state.
#[derive(Debug, Default)]
pub(crate) struct TrafficTracker(Option<BTreeSet<Timestamp>>);

impl TrafficTracker {
    /// Returns a record for each project that has reached the limit since the last check.
    pub(crate) fn newly_exceeded(&mut self, state: &ClusterState) -> Vec<Record> {
        let projects_over_limit = || state.projects.values().filter(|project| project.traffic_excess.is_some());
        let Some(previously_over_limit) =
            self.0.replace(projects_over_limit().map(|project| project.created_at).collect())
        else {
            return Vec::new();
        };
        let newly_over_limit =
            projects_over_limit().filter(|project| !previously_over_limit.contains(&project.created_at));
        newly_over_limit
            .map(|project| quota_reached_record(project.name.as_str(), keys::project::LIMITS_TRAFFIC.name()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::project::Project;
    use basalt_model::project::TrafficExcess;
    use basalt_model::{Generation, ProjectName};

    use super::*;

    #[test]
    fn a_traffic_limit_is_recorded_once() {
        let mut traffic = TrafficTracker::default();
        let mut state = ClusterState::default();
        assert_eq!(traffic.newly_exceeded(&state), []);
        let project = Project {
            name: ProjectName::new("shop").unwrap(),
            description: String::new(),
            config: Default::default(),
            created_at: Timestamp(1),
            generation: Generation(1),
            traffic_excess: Some(TrafficExcess { month: 1, sent_bytes: 1 }),
        };
        state.projects.insert(project.name.clone(), project);
        assert_eq!(traffic.newly_exceeded(&state), [quota_reached_record("shop", "limits.traffic")]);
        assert_eq!(traffic.newly_exceeded(&state), []);
        assert_eq!(TrafficTracker::default().newly_exceeded(&state), [], "after a restart");
    }
}
