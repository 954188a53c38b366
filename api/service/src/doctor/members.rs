//! The checks of `basalt doctor` that compare the members: releases, clocks, TCP ports, MTU and quorum.
//!
//! Each member checks its own host and returns a `Checkup`: its findings, the names of the checks that have passed, and
//! in `hosts` a single entry with its measurements. These are its clock readings and its `links`, the results of
//! connecting to each other member.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::{Instance, PlacementEvent};
use basalt_model::port::RaftStatus;
use basalt_model::{ClusterState, NodeId, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, HostMeasurements, NOTE, WARNING};
use basalt_types::manual;

/// Clock skew that is reported as a warning.
const WARNING_SKEW_MICROS: u64 = 1_000_000;
/// Clock skew that is reported as an error: one time step of the one-time passwords (TOTP) for logins.
const ERROR_SKEW_MICROS: u64 = 30_000_000;
/// Maximum number of instances that one finding names.
const MAX_NAMED_INSTANCES: usize = 5;

/// A member's response to the request to check its host.
#[derive(Debug, Clone)]
pub enum HostCheckResponse {
    /// The result, with the times at which the request was sent and the response received, on the clock of the
    /// requesting member.
    Checked { checkup: Checkup, sent_at: Timestamp, received_at: Timestamp },
    /// The member has not answered, for this reason.
    Unanswered(String),
}

/// Answers by the name of the member.
pub type HostCheckResponses = BTreeMap<String, HostCheckResponse>;

/// Adds what the members have found on their hosts.
pub(crate) fn merge_host_checkups(
    state: &ClusterState,
    responses: &HostCheckResponses,
    combined_checkup: &mut Checkup,
) {
    for (name, response) in responses {
        match response {
            HostCheckResponse::Checked { checkup, .. } => {
                combined_checkup.passed.extend(checkup.passed.iter().cloned());
                combined_checkup
                    .findings
                    .extend(checkup.findings.iter().map(|finding| finding.clone().with_location(name)));
                combined_checkup.hosts.extend(checkup.hosts.values().next().map(|host| (name.clone(), host.clone())));
            }
            HostCheckResponse::Unanswered(why) => {
                let member = state.members.values().find(|member| member.name.as_str() == name);
                let instances_note = member.map(|member| describe_instances(state, member.id)).unwrap_or_default();
                let message = format!("the member does not answer: {why}{instances_note}");
                let remedy = if member.is_some_and(|member| state.is_fenced(member.id)) {
                    "it is fenced: start its host again, or remove it with `basalt cluster remove --force`".to_owned()
                } else {
                    format!(
                        "on its host, run `systemctl status basaltd` and `basaltd --doctor`; if the agent runs, open \
                         its cluster port: see {}",
                        manual::path("firewall.md")
                    )
                };
                combined_checkup.findings.push(Finding::new(ERROR, "members", message, remedy).with_location(name));
            }
        }
    }
}

/// Describes which instances of an unresponsive member were taken over, and which are still on it.
fn describe_instances(state: &ClusterState, node: NodeId) -> String {
    let was_taken_over = |instance: &&Instance| {
        instance.pending.placement_reason.as_ref().is_some_and(|placement| {
            placement.cause == PlacementEvent::Failover && placement.previous_owner == Some(node)
        })
    };
    let taken_over_text = join_names(state.instances.values().filter(was_taken_over));
    let remaining_text = join_names(state.undeleted_instances_on(node).filter(|instance| instance.should_run()));
    let taken_over_text = taken_over_text.map(|names| format!("; other members have taken over {names}"));
    let remaining_text = remaining_text.map(|names| format!("; still on it, and possibly down: {names}"));
    taken_over_text.into_iter().chain(remaining_text).collect()
}

fn join_names<'a>(instances: impl Iterator<Item = &'a Instance>) -> Option<String> {
    let mut names: Vec<&str> = instances.map(|instance| instance.name.as_str()).collect();
    names.sort_unstable();
    let unlisted_count = names.len().saturating_sub(MAX_NAMED_INSTANCES);
    names.truncate(MAX_NAMED_INSTANCES);
    let suffix = if unlisted_count > 0 { format!(" and {unlisted_count} more") } else { String::new() };
    (!names.is_empty()).then(|| names.join(", ") + &suffix)
}

/// Compares the members' releases, connections and clocks, and adds the findings to `combined_checkup`.
pub(crate) fn add_member_differences(
    state: &ClusterState,
    responses: &HostCheckResponses,
    combined_checkup: &mut Checkup,
) {
    // Record that this check has run. Its findings come from `merge_host_checkups`.
    combined_checkup.record_check("members", []);
    combined_checkup.record_check("releases", check_releases(state));
    if state.members.len() > 1 {
        let port_findings = check_ports(&combined_checkup.hosts, responses);
        let mtu_findings = check_mtu(&combined_checkup.hosts);
        combined_checkup.record_check("ports", port_findings);
        combined_checkup.record_check("mtu", mtu_findings);
        combined_checkup.record_check(
            "clocks",
            responses.iter().filter_map(|(name, response)| Some(check_clock_skew(response)?.with_location(name))),
        );
    }
}

fn check_releases(state: &ClusterState) -> Option<Finding> {
    let mut releases: BTreeMap<(&str, u32), Vec<&str>> = BTreeMap::new();
    // Skip members that were admitted but have not responded yet.
    for member in state.members.values().filter(|member| !member.awaits_first_contact) {
        let release = (member.announced.version.as_str(), member.announced.feature_level);
        releases.entry(release).or_default().push(member.name.as_str());
    }
    let descriptions = releases
        .iter()
        .map(|((version, level), member_names)| format!("{version} (level {level}) on {}", member_names.join(", ")));
    let message = format!("the members run different releases: {}", descriptions.collect::<Vec<_>>().join("; "));
    let remedy =
        format!("finish the upgrade, as new features need it on all members: see {}", manual::path("upgrade.md"));
    (releases.len() > 1).then(|| Finding::new(WARNING, "releases", message, remedy))
}

/// Reports a member's clock skew, counting only the part that network latency cannot explain.
fn check_clock_skew(response: &HostCheckResponse) -> Option<Finding> {
    let HostCheckResponse::Checked { checkup, sent_at, received_at } = response else { return None };
    let host = checkup.hosts.values().next()?;
    // `began` and `ended` are readings of the checked member's clock, before and after its checks.
    let micros_ahead = host.ended.saturating_sub(received_at.0);
    let micros_behind = sent_at.0.saturating_sub(host.began);
    let (skew_micros, direction) =
        if micros_ahead > micros_behind { (micros_ahead, "ahead of") } else { (micros_behind, "behind") };
    let severity = if skew_micros >= ERROR_SKEW_MICROS { ERROR } else { WARNING };
    let message =
        format!("its clock is at least {} s {direction} that of the member that was asked", skew_micros / 1_000_000);
    let remedy = "run `timedatectl set-ntp true` on all members: logins, tokens and schedules depend on the time";
    (skew_micros >= WARNING_SKEW_MICROS).then(|| Finding::new(severity, "clocks", message, remedy))
}

fn check_ports(hosts: &BTreeMap<String, HostMeasurements>, responses: &HostCheckResponses) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (source, host) in hosts {
        // Skip destinations that have not answered: such a member already has a finding, and would get another one from
        // each member that cannot connect to it.
        for (destination, link) in host
            .links
            .iter()
            .filter(|(destination, _)| !matches!(responses.get(*destination), Some(HostCheckResponse::Unanswered(_))))
        {
            // An error text has the form `ADDRESS: REASON`, and is empty if the connection has succeeded.
            for (severity, port, why) in [(ERROR, "cluster", &link.cluster_error), (WARNING, "API", &link.api_error)] {
                if !why.is_empty() {
                    let message = format!("cannot reach the {port} port of {destination} at {why}");
                    let remedy = format!(
                        "check that {destination} runs, and open the port between all members: see {}",
                        manual::path("firewall.md")
                    );
                    findings.push(Finding::new(severity, "ports", message, remedy).with_location(source));
                }
            }
        }
    }
    findings
}

fn check_mtu(hosts: &BTreeMap<String, HostMeasurements>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (source, host) in hosts {
        for (destination, link) in &host.links {
            let reverse_mtu = hosts.get(destination).and_then(|host| host.links.get(source)).map_or(0, |link| link.mtu);
            // An MTU of 0 is unknown.
            if reverse_mtu > 0 && link.mtu > reverse_mtu {
                let message = format!(
                    "the MTU towards {destination} is {}, but {reverse_mtu} from there: large packets may be lost",
                    link.mtu
                );
                let remedy = "give the interfaces between the members, and their switches, the same MTU";
                findings.push(Finding::new(WARNING, "mtu", message, remedy).with_location(source));
            }
        }
    }
    findings
}

pub(crate) fn check_quorum(
    state: &ClusterState,
    raft_status: &RaftStatus,
    responses: &HostCheckResponses,
) -> Option<Finding> {
    let member_name = |node: &NodeId| state.members.get(node).map(|member| member.name.as_str());
    let voters: BTreeSet<&str> = raft_status.voters.iter().filter_map(member_name).collect();
    let unresponsive_count =
        voters.iter().filter(|voter| matches!(responses.get(**voter), Some(HostCheckResponse::Unanswered(_)))).count();
    let message = if unresponsive_count > 0 && unresponsive_count * 2 >= voters.len() {
        format!("{unresponsive_count} of {} voters do not answer, so no majority can accept changes", voters.len())
    } else if raft_status.is_view_stale {
        "the member that was asked has no contact with a leader: it refuses changes, and its state may be old".into()
    } else {
        let message = "a cluster of two members cannot be relied on to survive the failure of one";
        return (state.members.len() == 2).then(|| Finding::new(NOTE, "quorum", message, "add a third member"));
    };
    let voters = Vec::from_iter(voters).join(", ");
    let remedy = format!(
        "bring back a majority of the voters ({voters}); if it is lost for good, see {}",
        manual::path("state.md")
    );
    Some(Finding::new(ERROR, "quorum", message, remedy))
}
