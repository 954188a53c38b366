//! A cluster of 1,000 members with 20,000 instances. The voters and learners are agents with the fake engine; the spare
//! members are [lightweight](light), and run in this process. All share this host's cores, so CPU time is more meaningful
//! here than rates.

mod light;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_model::member::voting::MAX_LEARNERS;
use basalt_tests::api::{Api, has_role};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::wait;
use serde_json::Value;

use super::comparison::{timed, timed_list};
use super::daemons::Daemons;
use super::{Report, Sample, Target, in_parallel, listen, window};
use light::LightMembers;

const MEMBERS: usize = 1000;
const INSTANCES: usize = 20_000;
const VOTERS: usize = 3;
const AGENTS: usize = VOTERS + MAX_LEARNERS;
/// Clients that create instances.
const CLIENTS: usize = 64;
const ROUNDS: usize = 5;
const IDLE: Duration = Duration::from_secs(5);
/// Longer than the default of `cluster.offline_threshold`.
const UNTIL_OFFLINE: Duration = Duration::from_secs(25);
const LIMIT: Duration = Duration::from_secs(120);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("{MEMBERS} members, of which {AGENTS} are agents, and {INSTANCES} instances");
    let bed = Testbed::start(&Options::fake(AGENTS))?;
    let (first, others) = bed.nodes.split_first().context("no nodes")?;
    first.init()?;
    others[..VOTERS - 1].iter().try_for_each(|node| first.admit(node))?;
    bed.wait_online(VOTERS)?;
    window::create_instances(&first.api(), 1, None)?;
    let small = commits(bed.leader()?)?;
    others[VOTERS - 1..].iter().try_for_each(|node| first.admit(node))?;
    bed.wait_online(AGENTS)?;

    let (mut spare, count) = (LightMembers::new(&bed)?, MEMBERS - AGENTS);
    let joins = Daemons::of([bed.leader()?]).throughput(|| {
        (0..count).try_for_each(|_| spare.join(&first.api()))?;
        is_settled(&first.api()).map(|()| count)
    })?;
    report.note("join, one after the other", &Sample::one(joins.rate), "/s");
    report.note("join: the leader's CPU of each", &Sample::one(joins.cpu), "ms");
    let (leader, learner) = (bed.leader()?, bed.nodes.last().context("no nodes")?);
    for (role, node) in [("the leader", leader), ("a learner", learner)] {
        report.note(&format!("idle: CPU of {role}"), &idle(node)?, "% of a core");
    }
    let check_commits = |report: &mut Report, figure: &str| {
        report.ratio((figure, "ms"), &commits(bed.leader()?)?, ("3 members", &small), Target::AtMost(3.0));
        anyhow::Ok(())
    };
    check_commits(report, "PATCH, 1 client: the leader's CPU of each")?;

    println!("creating the instances");
    let api = bed.follower()?.api().timeout(LIMIT);
    let create = |n| api.create(&format!("i{n}"), "", None, &Value::Null).map(drop);
    let filled = Daemons::of([leader]).throughput(|| in_parallel(CLIENTS, INSTANCES, create).map(|()| INSTANCES))?;
    report.note("create of 20,000 through a follower, 64 clients", &Sample::one(filled.rate), "/s");
    report.note("create of 20,000: the leader's CPU of each", &Sample::one(filled.cpu), "ms");
    spare.catch_up(LIMIT)?;
    is_settled(&api)?;
    check_commits(report, "PATCH among 20,000, 1 client: the leader's CPU of each")?;
    report.note("memory of the leader", &Daemons::of([bed.leader()?]).memory()?, "MB");
    report.note("first list of 20,000, recursion 2", &Sample::one(timed_list(&api, INSTANCES + 1)?), "ms");
    let listener = timed(|| listen::open(&api).map(drop))?;
    report.note("first event listener of a member, until it is accepted", &listener.into_iter().collect(), "ms");
    lose_leader(report, &bed, &spare)
}

/// The leader's CPU time for each commit of one client, in milliseconds.
fn commits(leader: &Node) -> Result<Sample> {
    (0..ROUNDS).map(|_| Ok(window::patches(&leader.api(), &Daemons::of([leader]), 1)?.throughput.cpu)).collect()
}

/// Per cent of a core that an agent uses without requests.
fn idle(node: &Node) -> Result<Sample> {
    let daemon = Daemons::of([node]);
    let (before, begun) = (daemon.cpu()?, Instant::now());
    std::thread::sleep(IDLE);
    Ok(Sample::one(daemon.cpu()?.saturating_sub(before).div_duration_f64(begun.elapsed()) * 100.0))
}

/// Waits until all members are online, and the leader replicates to the agents alone.
fn is_settled(api: &Api) -> Result<()> {
    wait::until_true("all members are online, and the group is small", LIMIT, || {
        let members = api.members()?;
        let online = members.iter().filter(|member| member["status"] == "Online").count();
        let learners = members.iter().filter(|member| has_role(member, "database-standby")).count();
        Ok(online == MEMBERS && learners == MAX_LEARNERS)
    })
}

/// Kills the leader's agent. All other members must find the next one before they count as offline.
fn lose_leader(report: &mut Report, bed: &Testbed, spare: &LightMembers) -> Result<()> {
    let (leader, api) = (bed.leader()?, bed.follower()?.api());
    leader.kill();
    let begun = Instant::now();
    wait::until("a commit", LIMIT, || window::patch_times(&api, 0, 1).map(Some))?;
    let committed = begun.elapsed();
    spare.catch_up(LIMIT)?;
    for (figure, time) in [("the next commit", committed), ("all spare members have it", begun.elapsed())] {
        report.note(&format!("leader killed, until {figure}"), &Sample::one(time.as_secs_f64()), "s");
    }
    while begun.elapsed() < UNTIL_OFFLINE {
        let members = api.members()?;
        let lost = members.iter().filter(|m| m["status"] != "Online" && m["server_name"] != leader.name.as_str());
        ensure!(lost.count() == 0, "members went offline with the leader");
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}
