//! Compares the members and their answers.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::{Cause, Instance};
use basalt_model::port::RaftStatus;
use basalt_model::{ClusterState, NodeId, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, Examined, NOTE, WARNING};
use basalt_types::manual;

/// Clock skews in microseconds that are reported as a warning and as an error. The second is one TOTP time step.
const WARNING_SKEW_MICROS: u64 = 1_000_000;
const ERROR_SKEW_MICROS: u64 = 30_000_000;
/// Maximum number of instances that one finding names.
const MAX_NAMED_INSTANCES: usize = 5;

/// A member's response to the request to check its host.
#[derive(Debug, Clone)]
pub enum HostCheckResponse {
    /// The result, with the times of the request and the response on the clock of the requesting member.
    Checked { checkup: Checkup, sent: Timestamp, received: Timestamp },
    /// The member has not answered, for this reason.
    Missing(String),
}

/// Answers by the name of the member.
pub type HostCheckResponses = BTreeMap<String, HostCheckResponse>;

/// Adds what the members have found on their hosts.
pub(crate) fn merge_host_checkups(state: &ClusterState, responses: &HostCheckResponses, combined: &mut Checkup) {
    for (name, response) in responses {
        match response {
            HostCheckResponse::Checked { checkup, .. } => {
                combined.passed.extend(checkup.passed.iter().cloned());
                combined.findings.extend(checkup.findings.iter().map(|finding| finding.clone().with_location(name)));
                combined.hosts.extend(checkup.hosts.values().next().map(|host| (name.clone(), host.clone())));
            }
            HostCheckResponse::Missing(why) => {
                let member = state.members.values().find(|member| member.name.as_str() == name);
                let guests = member.map(|member| describe_instances(state, member.id)).unwrap_or_default();
                let message = format!("the member does not answer: {why}{guests}");
                let remedy = if member.is_some_and(|member| state.is_fenced(member.id)) {
                    "it is fenced: start its host again, or remove it with `basalt cluster remove --force`".to_owned()
                } else {
                    format!(
                        "on its host, run `systemctl status basaltd` and `basaltd --doctor`; if the agent runs, open \
                         its cluster port: see {}",
                        manual::path("firewall.md")
                    )
                };
                combined.findings.push(Finding::new(ERROR, "members", message, remedy).with_location(name));
            }
        }
    }
}

/// Says which instances of a silent member were taken over, and which are still on it.
fn describe_instances(state: &ClusterState, node: NodeId) -> String {
    let was_taken_over = |instance: &&Instance| {
        instance
            .pending
            .placed
            .as_ref()
            .is_some_and(|placed| placed.cause == Cause::Failover && placed.from == Some(node))
    };
    let taken_over = join_names(state.instances.values().filter(was_taken_over));
    let remaining = join_names(state.undeleted_instances_on(node).filter(|instance| instance.should_run()));
    let taken_over = taken_over.map(|names| format!("; other members have taken over {names}"));
    let remaining = remaining.map(|names| format!("; still on it, and possibly down: {names}"));
    taken_over.into_iter().chain(remaining).collect()
}

fn join_names<'a>(instances: impl Iterator<Item = &'a Instance>) -> Option<String> {
    let mut all: Vec<&str> = instances.map(|instance| instance.name.as_str()).collect();
    all.sort_unstable();
    let others = all.len().saturating_sub(MAX_NAMED_INSTANCES);
    all.truncate(MAX_NAMED_INSTANCES);
    let rest = if others > 0 { format!(" and {others} more") } else { String::new() };
    (!all.is_empty()).then(|| all.join(", ") + &rest)
}

/// Adds the differences between members.
pub(crate) fn compare(state: &ClusterState, responses: &HostCheckResponses, combined: &mut Checkup) {
    combined.add("members", []);
    combined.add("releases", check_releases(state));
    if state.members.len() > 1 {
        let ports = check_ports(&combined.hosts, responses);
        let mtu = check_mtu(&combined.hosts);
        combined.add("ports", ports);
        combined.add("mtu", mtu);
        combined.add(
            "clocks",
            responses.iter().filter_map(|(name, response)| Some(check_clock_skew(response)?.with_location(name))),
        );
    }
}

fn check_releases(state: &ClusterState) -> Option<Finding> {
    let mut releases: BTreeMap<(&str, u32), Vec<&str>> = BTreeMap::new();
    for member in state.members.values().filter(|member| !member.awaited) {
        let release = (member.announced.version.as_str(), member.announced.feature_level);
        releases.entry(release).or_default().push(member.name.as_str());
    }
    let each = releases.iter().map(|((version, level), on)| format!("{version} (level {level}) on {}", on.join(", ")));
    let message = format!("the members run different releases: {}", each.collect::<Vec<_>>().join("; "));
    let remedy =
        format!("finish the upgrade, as new features need it on all members: see {}", manual::path("upgrade.md"));
    (releases.len() > 1).then(|| Finding::new(WARNING, "releases", message, remedy))
}

/// Reports a member's clock skew, counting only the part that network latency cannot explain.
fn check_clock_skew(response: &HostCheckResponse) -> Option<Finding> {
    let HostCheckResponse::Checked { checkup, sent, received } = response else { return None };
    let host = checkup.hosts.values().next()?;
    let ahead = host.ended.saturating_sub(received.0);
    let behind = sent.0.saturating_sub(host.began);
    let (skew, direction) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    let severity = if skew >= ERROR_SKEW_MICROS { ERROR } else { WARNING };
    let message = format!("its clock is at least {} s {direction} that of the member that was asked", skew / 1_000_000);
    let remedy = "run `timedatectl set-ntp true` on all members: logins, tokens and schedules depend on the time";
    (skew >= WARNING_SKEW_MICROS).then(|| Finding::new(severity, "clocks", message, remedy))
}

fn check_ports(hosts: &BTreeMap<String, Examined>, responses: &HostCheckResponses) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (from, host) in hosts {
        // A member that is down has one finding, not one for each of the others.
        for (to, link) in
            host.links.iter().filter(|(to, _)| !matches!(responses.get(*to), Some(HostCheckResponse::Missing(_))))
        {
            for (severity, port, why) in [(ERROR, "cluster", &link.cluster_error), (WARNING, "API", &link.api_error)] {
                if !why.is_empty() {
                    let message = format!("cannot reach the {port} port of {to} at {why}");
                    let remedy = format!(
                        "check that {to} runs, and open the port between all members: see {}",
                        manual::path("firewall.md")
                    );
                    findings.push(Finding::new(severity, "ports", message, remedy).with_location(from));
                }
            }
        }
    }
    findings
}

fn check_mtu(hosts: &BTreeMap<String, Examined>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (from, host) in hosts {
        for (to, link) in &host.links {
            let reverse = hosts.get(to).and_then(|other| other.links.get(from)).map_or(0, |reverse| reverse.mtu);
            if reverse > 0 && link.mtu > reverse {
                let message = format!(
                    "the MTU towards {to} is {}, but {reverse} from there: large packets may be lost",
                    link.mtu
                );
                let remedy = "give the interfaces between the members, and their switches, the same MTU";
                findings.push(Finding::new(WARNING, "mtu", message, remedy).with_location(from));
            }
        }
    }
    findings
}

pub(crate) fn check_quorum(
    state: &ClusterState,
    standing: &RaftStatus,
    responses: &HostCheckResponses,
) -> Option<Finding> {
    let name = |node: &NodeId| state.members.get(node).map(|member| member.name.as_str());
    let voters: BTreeSet<&str> = standing.voters.iter().filter_map(name).collect();
    let unresponsive =
        voters.iter().filter(|voter| matches!(responses.get(**voter), Some(HostCheckResponse::Missing(_)))).count();
    let message = if unresponsive > 0 && unresponsive * 2 >= voters.len() {
        format!("{unresponsive} of {} voters do not answer, so no majority can accept changes", voters.len())
    } else if standing.stale {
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
