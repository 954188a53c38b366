//! Converts the open warnings of the cluster to findings.

use std::collections::BTreeMap;

use basalt_model::decision::warning::find_problems;
use basalt_model::port::RaftStatus;
use basalt_model::warning::{Kind, Status, WarningKey};
use basalt_model::{ClusterState, ProjectName, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};
use basalt_types::manual;

use crate::doctor::members::{HostCheckResponse, HostCheckResponses};

/// Returns the name of the `basalt doctor` check under which a kind of warning is reported, and the remedy to suggest.
fn check_and_remedy(kind: Kind) -> (&'static str, String) {
    match kind {
        Kind::OfflineMember => ("members", format!("see `basalt cluster list` and {}", manual::path("operate.md"))),
        Kind::LowVoters => {
            ("quorum", format!("bring back the offline members, or replace them: see {}", manual::path("operate.md")))
        }
        Kind::PoolUnavailable | Kind::PoolDegraded => {
            ("pools", format!("check the disks of the pool: see {}", manual::path("maintenance.md")))
        }
        Kind::PoolFilling => {
            let steps = "delete snapshots and images, move instances, or enlarge the pool";
            ("pools", format!("{steps}: see {}", manual::path("pools.md")))
        }
        Kind::UnknownVolumes => ("pools", "run `basalt recover`".into()),
        Kind::BackupFailure => ("backups", "remove the cause, then run `basalt backup run TARGET NAME`".into()),
        Kind::SnapshotFailure => ("backups", "remove the cause, then run `basalt snapshot create NAME`".into()),
        Kind::BackupUnusable => ("backups", "remove the cause, then run `basalt backup verify TARGET NAME`".into()),
        Kind::ExposedKey => ("certificates", format!("replace the key: see {}", manual::path("security.md"))),
        Kind::WebCertificate => ("certificates", format!("see {}", manual::path("web-address.md"))),
        _ => ("warnings", "remove the cause, or accept it: see `basalt warning list`".into()),
    }
}

/// Returns the findings for the unresolved warnings. `answers` has each member's response to the request to check its
/// own host.
pub(crate) fn findings_from_open_warnings(
    state: &ClusterState,
    raft_status: &RaftStatus,
    answers: &HostCheckResponses,
    now: Timestamp,
) -> Vec<Finding> {
    // Without a quorum no warnings are recorded, so they are also derived from the state here.
    let derived_problems = find_problems(state, &raft_status.voters, now);
    let mut problems: BTreeMap<&WarningKey, (&String, Status)> =
        derived_problems.iter().map(|(cause, message)| (cause, (message, Status::New))).collect();
    let recorded_warnings = state.warnings.values().filter(|warning| warning.status != Status::Resolved);
    problems.extend(recorded_warnings.map(|warning| (&warning.cause, (&warning.message, warning.status))));
    let to_finding = |(cause, (message, status)): (&WarningKey, (&String, Status))| {
        let member = cause.node.and_then(|node| state.members.get(&node)).map_or("", |member| member.name.as_str());
        if is_covered_by_host_check(cause, message, answers.get(member)) || follows_from_a_lost_member(state, cause) {
            return None;
        }
        let severity = match (status, cause.kind.severity()) {
            (Status::Acknowledged, _) => NOTE,
            (_, "high") => ERROR,
            _ => WARNING,
        };
        let (check, remedy) = check_and_remedy(cause.kind);
        let project = cause.project.as_ref().map(ProjectName::query_suffix).unwrap_or_default();
        let object = cause.entity.trim_start_matches("/1.0/");
        let description = format!("{} ({object}{project}): {message}", cause.kind.as_str());
        Some(Finding::new(severity, check, description, remedy).with_location(member))
    };
    problems.into_iter().filter_map(to_finding).collect()
}

/// Whether a warning only repeats that a member is offline.
fn follows_from_a_lost_member(state: &ClusterState, cause: &WarningKey) -> bool {
    if matches!(cause.kind, Kind::LowVoters | Kind::ImageReplicas) {
        return state.members.keys().any(|node| !state.is_online(*node));
    }
    let is_of_offline_member =
        cause.node.is_some_and(|node| state.members.contains_key(&node) && !state.is_online(node));
    is_of_offline_member && cause.kind == Kind::StandbyCopy
}

/// Whether the host check of the affected member (`answer`) makes a warning redundant: the check either reports the
/// same problem, or shows that the problem is gone.
fn is_covered_by_host_check(cause: &WarningKey, message: &str, answer: Option<&HostCheckResponse>) -> bool {
    match (answer, cause.kind) {
        (Some(HostCheckResponse::Unanswered(_)), Kind::OfflineMember) => true,
        // A `MissingHostFacility` warning with a project is about one instance, which the host checks do not cover.
        (Some(HostCheckResponse::Checked { .. }), Kind::MissingHostFacility) => cause.project.is_none(),
        (Some(HostCheckResponse::Checked { checkup, .. }), Kind::NetworkFailure) => {
            checkup.findings.iter().any(|finding| finding.what.ends_with(message))
        }
        _ => false,
    }
}
