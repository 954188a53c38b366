//! Compares the members and their answers.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::{Cause, Instance};
use basalt_model::port::Standing;
use basalt_model::{ClusterState, NodeId, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, Examined, NOTE, WARNING};
use basalt_types::manual;

/// Clock skews in microseconds that are reported as a warning and as an error. The second is one TOTP time step.
const WARNING_SKEW: u64 = 1_000_000;
const ERROR_SKEW: u64 = 30_000_000;
/// Maximum number of instances that one finding names.
const MAX_NAMED_INSTANCES: usize = 5;

/// A member's response to the request to check its host.
#[derive(Debug, Clone)]
pub enum Answer {
    /// The result, with the times of the request and the response on the clock of the requesting member.
    Checked { checkup: Checkup, sent: Timestamp, received: Timestamp },
    /// The member has not answered, for this reason.
    Missing(String),
}

/// Answers by the name of the member.
pub type Answers = BTreeMap<String, Answer>;

/// Adds what the members have found on their hosts.
pub(crate) fn merge(state: &ClusterState, answers: &Answers, all: &mut Checkup) {
    for (name, answer) in answers {
        match answer {
            Answer::Checked { checkup, .. } => {
                all.passed.extend(checkup.passed.iter().cloned());
                all.findings.extend(checkup.findings.iter().map(|finding| finding.clone().at(name)));
                all.hosts.extend(checkup.hosts.values().next().map(|host| (name.clone(), host.clone())));
            }
            Answer::Missing(why) => {
                let member = state.members.values().find(|member| member.name.as_str() == name);
                let guests = member.map(|member| describe_instances(state, member.id)).unwrap_or_default();
                let what = format!("the member does not answer: {why}{guests}");
                let remedy = if member.is_some_and(|member| state.is_fenced(member.id)) {
                    "it is fenced: start its host again, or remove it with `basalt cluster remove --force`".to_owned()
                } else {
                    format!(
                        "on its host, run `systemctl status basaltd` and `basaltd --doctor`; if the agent runs, open \
                         its cluster port: see {}",
                        manual::path("firewall.md")
                    )
                };
                all.findings.push(Finding::new(ERROR, "members", what, remedy).at(name));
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
    let taken_over = names(state.instances.values().filter(was_taken_over));
    let left = names(state.undeleted_instances_on(node).filter(|instance| instance.is_to_run()));
    let taken_over = taken_over.map(|names| format!("; other members have taken over {names}"));
    let left = left.map(|names| format!("; still on it, and possibly down: {names}"));
    taken_over.into_iter().chain(left).collect()
}

fn names<'a>(instances: impl Iterator<Item = &'a Instance>) -> Option<String> {
    let mut all: Vec<&str> = instances.map(|instance| instance.name.as_str()).collect();
    all.sort_unstable();
    let others = all.len().saturating_sub(MAX_NAMED_INSTANCES);
    all.truncate(MAX_NAMED_INSTANCES);
    let rest = if others > 0 { format!(" and {others} more") } else { String::new() };
    (!all.is_empty()).then(|| all.join(", ") + &rest)
}

/// Adds the differences between members.
pub(crate) fn compare(state: &ClusterState, answers: &Answers, all: &mut Checkup) {
    all.add("members", []);
    all.add("releases", releases(state));
    if state.members.len() > 1 {
        let ports = ports(&all.hosts, answers);
        let mtu = mtu(&all.hosts);
        all.add("ports", ports);
        all.add("mtu", mtu);
        all.add("clocks", answers.iter().filter_map(|(name, answer)| Some(skew(answer)?.at(name))));
    }
}

fn releases(state: &ClusterState) -> Option<Finding> {
    let mut releases: BTreeMap<(&str, u32), Vec<&str>> = BTreeMap::new();
    for member in state.members.values().filter(|member| !member.awaited) {
        let release = (member.announced.version.as_str(), member.announced.feature_level);
        releases.entry(release).or_default().push(member.name.as_str());
    }
    let each = releases.iter().map(|((version, level), on)| format!("{version} (level {level}) on {}", on.join(", ")));
    let what = format!("the members run different releases: {}", each.collect::<Vec<_>>().join("; "));
    let remedy =
        format!("finish the upgrade, as new features need it on all members: see {}", manual::path("upgrade.md"));
    (releases.len() > 1).then(|| Finding::new(WARNING, "releases", what, remedy))
}

/// Reports a member's clock skew, counting only the part that network latency cannot explain.
fn skew(answer: &Answer) -> Option<Finding> {
    let Answer::Checked { checkup, sent, received } = answer else { return None };
    let host = checkup.hosts.values().next()?;
    let ahead = host.ended.saturating_sub(received.0);
    let behind = sent.0.saturating_sub(host.began);
    let (skew, direction) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    let severity = if skew >= ERROR_SKEW { ERROR } else { WARNING };
    let what = format!("its clock is at least {} s {direction} that of the member that was asked", skew / 1_000_000);
    let remedy = "run `timedatectl set-ntp true` on all members: logins, tokens and schedules depend on the time";
    (skew >= WARNING_SKEW).then(|| Finding::new(severity, "clocks", what, remedy))
}

fn ports(hosts: &BTreeMap<String, Examined>, answers: &Answers) -> Vec<Finding> {
    let mut found = Vec::new();
    for (from, host) in hosts {
        // A member that is down has one finding, not one for each of the others.
        for (to, link) in host.links.iter().filter(|(to, _)| !matches!(answers.get(*to), Some(Answer::Missing(_)))) {
            for (severity, port, why) in [(ERROR, "cluster", &link.cluster_error), (WARNING, "API", &link.api_error)] {
                if !why.is_empty() {
                    let what = format!("cannot reach the {port} port of {to} at {why}");
                    let remedy = format!(
                        "check that {to} runs, and open the port between all members: see {}",
                        manual::path("firewall.md")
                    );
                    found.push(Finding::new(severity, "ports", what, remedy).at(from));
                }
            }
        }
    }
    found
}

fn mtu(hosts: &BTreeMap<String, Examined>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (from, host) in hosts {
        for (to, link) in &host.links {
            let back = hosts.get(to).and_then(|other| other.links.get(from)).map_or(0, |back| back.mtu);
            if back > 0 && link.mtu > back {
                let what =
                    format!("the MTU towards {to} is {}, but {back} from there: large packets may be lost", link.mtu);
                let remedy = "give the interfaces between the members, and their switches, the same MTU";
                found.push(Finding::new(WARNING, "mtu", what, remedy).at(from));
            }
        }
    }
    found
}

pub(crate) fn quorum(state: &ClusterState, standing: &Standing, answers: &Answers) -> Option<Finding> {
    let name = |node: &NodeId| state.members.get(node).map(|member| member.name.as_str());
    let voters: BTreeSet<&str> = standing.voters.iter().filter_map(name).collect();
    let silent = voters.iter().filter(|voter| matches!(answers.get(**voter), Some(Answer::Missing(_)))).count();
    let what = if silent > 0 && silent * 2 >= voters.len() {
        format!("{silent} of {} voters do not answer, so no majority can accept changes", voters.len())
    } else if standing.stale {
        "the member that was asked has no contact with a leader: it refuses changes, and its state may be old".into()
    } else {
        let what = "a cluster of two members cannot be relied on to survive the failure of one";
        return (state.members.len() == 2).then(|| Finding::new(NOTE, "quorum", what, "add a third member"));
    };
    let voters = Vec::from_iter(voters).join(", ");
    let remedy = format!(
        "bring back a majority of the voters ({voters}); if it is lost for good, see {}",
        manual::path("state.md")
    );
    Some(Finding::new(ERROR, "quorum", what, remedy))
}
