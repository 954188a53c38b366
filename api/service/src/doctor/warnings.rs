//! The open warnings of the cluster as findings.

use std::collections::BTreeMap;

use basalt_model::decision::warning::causes;
use basalt_model::port::Standing;
use basalt_model::warning::{Cause, Kind, Status};
use basalt_model::{ClusterState, ProjectName, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};

use crate::doctor::members::{Answer, Answers};

/// Checks with the types of warnings that they report, and what to do beyond what the message says.
const CHECKS: &[(&str, &[Kind], &str)] = &[
    ("members", &[Kind::OfflineMember], "see `basalt cluster list` and operate.md"),
    ("quorum", &[Kind::LowVoters], "bring back the offline members, or replace them: see operate.md"),
    ("pools", &[Kind::PoolUnavailable, Kind::PoolDegraded], "check the disks of the pool: see maintenance.md"),
    ("pools", &[Kind::PoolFilling], "delete snapshots and images, move instances, or enlarge the pool: see pools.md"),
    ("pools", &[Kind::UnknownVolumes], "run `basalt recover`"),
    ("backups", &[Kind::BackupFailure], "remove the cause, then run `basalt backup run TARGET NAME`"),
    ("backups", &[Kind::BackupUnusable], "remove the cause, then run `basalt backup verify TARGET NAME`"),
    ("certificates", &[Kind::ExposedKey], "replace the key: see security.md"),
    ("certificates", &[Kind::WebCertificate], "see web-address.md"),
];

/// The check and the remedy for all other types of warnings.
const DEFAULT_CHECK: (&str, &str) = ("warnings", "remove the cause, or accept it: see `basalt warning list`");

pub(crate) fn open(state: &ClusterState, standing: &Standing, answers: &Answers, now: Timestamp) -> Vec<Finding> {
    // Without a quorum no warnings are recorded, so they are also derived from the state here.
    let derived = causes(state, &standing.voters, now);
    let mut all: BTreeMap<&Cause, (&String, Status)> =
        derived.iter().map(|(cause, message)| (cause, (message, Status::New))).collect();
    let recorded = state.warnings.values().filter(|warning| warning.status != Status::Resolved);
    all.extend(recorded.map(|warning| (&warning.cause, (&warning.message, warning.status))));
    let finding = |(cause, (message, status)): (&Cause, (&String, Status))| {
        let member = cause.node.and_then(|node| state.members.get(&node)).map_or("", |member| member.name.as_str());
        if is_covered(cause, message, answers.get(member)) || follows_from_a_lost_member(state, cause) {
            return None;
        }
        let severity = match (status, cause.kind.severity()) {
            (Status::Acknowledged, _) => NOTE,
            (_, "high") => ERROR,
            _ => WARNING,
        };
        let known = CHECKS.iter().find(|(_, kinds, _)| kinds.contains(&cause.kind));
        let (check, remedy) = known.map_or(DEFAULT_CHECK, |(check, _, remedy)| (*check, *remedy));
        let project = cause.project.as_ref().map(ProjectName::suffix).unwrap_or_default();
        let object = cause.entity.trim_start_matches("/1.0/");
        let what = format!("{} ({object}{project}): {message}", cause.kind.as_str());
        Some(Finding::new(severity, check, what, remedy).at(member))
    };
    all.into_iter().filter_map(finding).collect()
}

/// Whether a warning only repeats that a member is offline.
fn follows_from_a_lost_member(state: &ClusterState, cause: &Cause) -> bool {
    if matches!(cause.kind, Kind::LowVoters | Kind::ImageReplicas) {
        return state.members.keys().any(|node| !state.online(*node));
    }
    let is_of_lost = cause.node.is_some_and(|node| state.members.contains_key(&node) && !state.online(node));
    is_of_lost && cause.kind == Kind::StandbyCopy
}

/// Whether the answer of the member that a warning is about already reports the problem, or shows that it is gone.
fn is_covered(cause: &Cause, message: &str, answer: Option<&Answer>) -> bool {
    match (answer, cause.kind) {
        (Some(Answer::Missing(_)), Kind::OfflineMember) => true,
        (Some(Answer::Checked { .. }), Kind::HostLacks) => cause.project.is_none(),
        (Some(Answer::Checked { checkup, .. }), Kind::NetworkFailure) => {
            checkup.findings.iter().any(|found| found.what.ends_with(message))
        }
        _ => false,
    }
}
