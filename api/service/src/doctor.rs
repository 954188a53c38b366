//! The checks of a cluster for `basalt doctor`, and the content of a support bundle.
//!
//! ```text
//!   answers of the members --> members (clocks, ports, MTU, releases, quorum) --+
//!   replicated state --------> warnings, certificates, backups -----------------+--> findings
//!                        '---> bundle: configuration without secrets
//! ```
//!
//! A member's answer holds the results of its host checks. A finding is one problem that a check has found, and a
//! checkup is the whole result: the findings, and the checks that have passed.
//!
//! **Invariants.** The checks are pure functions of the state, the members' answers and the time. They need no quorum.
//!
//! **Failure.** If a member has not answered, that is reported as a finding. The warnings that the state records about
//! the member are reported in place of the results of its host checks.

mod backups;
pub mod bundle;
mod certificates;
mod members;
mod warnings;

use std::collections::BTreeMap;

use basalt_model::port::RaftStatus;
use basalt_model::{ClusterState, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::Checkup;

pub use members::{HostCheckResponse, HostCheckResponses};

/// Maximum number of listed findings with the same check, severity and location.
const MAX_LISTED_FINDINGS: usize = 20;

/// Combines the state and the members' answers into findings. If `target` names a member, only that member has been
/// asked, and only findings about it are reported.
pub fn build_checkup(
    state: &ClusterState,
    raft_status: &RaftStatus,
    answers: &HostCheckResponses,
    target: Option<&str>,
    now: Timestamp,
) -> Checkup {
    let mut checkup = Checkup::default();
    members::merge_host_checkups(state, answers, &mut checkup);
    if state.is_initialised() {
        members::add_member_differences(state, answers, &mut checkup);
        checkup.record_check("quorum", members::check_quorum(state, raft_status, answers));
        let is_about_target = |finding: &Finding| target.is_none_or(|member| finding.location == member);
        // Problems of pools are found among the warnings below. The check is registered here without findings, so that
        // it is listed as passed if there are no such problems.
        checkup.record_check("pools", []);
        checkup.record_check(
            "warnings",
            warnings::findings_from_open_warnings(state, raft_status, answers, now).into_iter().filter(is_about_target),
        );
        checkup
            .record_check("certificates", certificates::find_expiring(state, now).into_iter().filter(is_about_target));
        if target.is_none() {
            checkup.record_check("backups", backups::check(state, now));
        }
    }
    if checkup.hosts.is_empty() {
        // No member has answered, so no check can count as passed.
        checkup.passed.clear();
    }
    truncate_findings(&mut checkup.findings);
    // Sort the findings, and derive the overall health and the list of passed checks from them.
    checkup.conclude();
    checkup
}

/// Replaces the findings beyond [`MAX_LISTED_FINDINGS`] by one finding with their count. The field `station` holds the
/// name of a finding's check.
fn truncate_findings(findings: &mut Vec<Finding>) {
    let mut counts: BTreeMap<[String; 3], usize> = BTreeMap::new();
    findings.retain(|finding| {
        let count =
            counts.entry([&finding.severity, &finding.station, &finding.location].map(String::clone)).or_default();
        *count += 1;
        *count <= MAX_LISTED_FINDINGS
    });
    for ([severity, check, location], count) in counts.into_iter().filter(|(_, count)| *count > MAX_LISTED_FINDINGS) {
        let message = format!("{} more findings of this check are not listed", count - MAX_LISTED_FINDINGS);
        findings.push(Finding::new(&severity, &check, message, "fix the others first").with_location(&location));
    }
}

#[cfg(test)]
mod tests;
