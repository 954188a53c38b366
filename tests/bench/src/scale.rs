//! A cluster of 1,000 members with 20,000 instances. The voters and learners are agents with the fake engine; the spare
//! members are [lightweight](light), and run in this process. All share this host's cores, so CPU time is more meaningful
//! here than rates.

mod light;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_model::member::voting::MAX_LEARNERS;
use basalt_tests::api::{Api, has_role};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::wait;
use serde_json::Value;

use super::comparison::{timed, timed_list};
use super::daemons::Daemons;
use super::window::{self, Series};
use super::{Report, Sample, Target, in_parallel, listen};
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
    // The other members have no log, and cannot vote.
    first.basalt(&["config", "set", &format!("cluster.max_voters={VOTERS}")])?;
    // The default subnet is too small.
    first.basalt(&["network", "set", "basaltbr0", "ipv4.address=172.20.0.1/16"])?;
    others[..VOTERS - 1].iter().try_for_each(|node| first.admit(node))?;
    bed.wait_online(VOTERS)?;
    window::create_instances(&first.api(), 1, None)?;
    let small = commits(bed.leader()?)?;
    others[VOTERS - 1..].iter().try_for_each(|node| first.admit(node))?;
    bed.wait_online(AGENTS)?;

    let spare = LightMembers::new(&bed)?;
    let count = MEMBERS - AGENTS - 1;
    spare.join(&first.api(), count)?;
    let joins = Daemons::of([bed.leader()?]).throughput(|| {
        in_parallel(4, count, |number| spare.join(&first.api(), number))?;
        is_settled(&first.api()).map(|()| count)
    })?;
    report.note("join, 4 at once", &Sample::one(joins.rate), "/s");
    report.note("join: the leader's CPU of each", &Sample::one(joins.cpu), "ms");
    let leader = bed.leader()?;
    let learner = bed.nodes.last().context("no nodes")?;
    let heartbeats = idle(leader)?;
    report.note("idle: CPU of the leader", &heartbeats, "% of a core");
    report.note("idle: CPU of a learner", &idle(learner)?, "% of a core");
    let check_commits = |report: &mut Report, figure: &str| {
        println!("{figure}");
        let large = commits(bed.leader()?)?;
        report.ratio((figure, "/s"), &large.rate, ("3 members", &small.rate), None);
        let figure = format!("{figure}: the leader's CPU of each");
        report.ratio((&figure, "ms"), &large.cpu, ("3 members", &small.cpu), Target::AtMost(3.0));
        // The members leave this host few commits, among which the idle time is divided.
        let net = large.cpu.0.iter().zip(&large.rate.0).map(|(cpu, rate)| cpu - heartbeats.median() * 10.0 / rate);
        report.ratio((&format!("{figure}, beyond idle"), "ms"), &net.collect(), ("3 members", &small.cpu), None);
        anyhow::Ok(())
    };
    check_commits(report, "PATCH, 1 client")?;

    println!("creating the instances");
    let api = bed.follower()?.api().timeout(LIMIT);
    let repeated = AtomicU32::new(0);
    let create = |number| create(&api, &format!("i{number}"), &repeated);
    let filled = Daemons::of([leader]).throughput(|| in_parallel(CLIENTS, INSTANCES, create).map(|()| INSTANCES))?;
    report.note("create of 20,000 through a follower, 64 clients", &Sample::one(filled.rate), "/s");
    report.note("create of 20,000: the leader's CPU of each", &Sample::one(filled.cpu), "ms");
    report.note("create of 20,000: requests repeated after a 503", &Sample::one(repeated.into_inner().into()), "");
    spare.catch_up(LIMIT)?;
    is_settled(&api)?;
    report.note("instances on the fullest member", &Sample::one(spare.most_instances() as f64), "");
    check_commits(report, "PATCH among 20,000, 1 client")?;
    report.note("memory of the leader", &Daemons::of([bed.leader()?]).memory()?, "MB");
    report.note("first list of 20,000, recursion 2", &Sample::one(timed_list(&api, INSTANCES + 1)?), "ms");
    let listener = timed(|| listen::open(&api).map(drop))?;
    report.note("first event listener of a member, until it is accepted", &listener.into_iter().collect(), "ms");
    lose_leader(report, &bed, &spare)
}

/// Creates an instance. A commit can time out, as this host is overloaded: then it is checked, and `repeated`.
fn create(api: &Api, name: &str, repeated: &AtomicU32) -> Result<()> {
    match api.create(name, "", None, &Value::Null) {
        Err(error) if format!("{error:#}").contains("503") => {
            eprintln!("{name}: {error:#}");
            repeated.fetch_add(1, Ordering::Relaxed);
            wait::until("the instance exists", LIMIT, || {
                api.status(name).map(drop).or_else(|_| api.create(name, "", None, &Value::Null).map(drop)).map(Some)
            })
        }
        created => created.map(drop),
    }
}

/// Commits of one client, with the leader's CPU time.
fn commits(leader: &Node) -> Result<Series> {
    let windows = (0..ROUNDS).map(|_| window::patches(&leader.api(), &Daemons::of([leader]), 1));
    Ok(Series::of(&windows.collect::<Result<Vec<_>>>()?))
}

/// Per cent of a core that an agent uses without requests.
fn idle(node: &Node) -> Result<Sample> {
    let daemon = Daemons::of([node]);
    let before = daemon.cpu()?;
    let begun = Instant::now();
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
    let leader = bed.leader()?;
    let api = bed.follower()?.api();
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
