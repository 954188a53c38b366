//! Clusters of 3, 10 and 30 members with the fake engine: each member should add the same small cost. All share this
//! host's cores, so CPU time is more meaningful here than rates.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::daemons::Daemons;
use super::window::{self, Series};
use super::{Report, Sample};
use basalt_tests::testbed::{Options, Testbed};

const SIZES: [u8; 3] = [3, 10, 30];
const INSTANCES: usize = 100;
/// Numbers of clients, and the rounds with each.
const LOADS: [(usize, usize); 2] = [(1, 3), (16, 1)];
/// For the work that follows the last request.
const SETTLE: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(3);

/// The figures of one cluster.
#[derive(Debug)]
struct Costs {
    members: u8,
    /// Per cent of a core for each member.
    idle: f64,
    /// For each of [`LOADS`].
    writes: Vec<Series>,
    /// CPU time of the leader alone for each commit of one client, in milliseconds.
    leader: Sample,
}

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    // All rows come at the end: the last ones rest on all clusters, and so must their busy mark.
    let clusters = SIZES.into_iter().map(costs).collect::<Result<Vec<_>>>()?;
    for Costs { members, idle, writes, leader } in &clusters {
        report.note(&format!("{members} members, idle: CPU of each member"), &Sample::one(*idle), "% of a core");
        for ((clients, _), series) in LOADS.iter().zip(writes) {
            series.note(report, &format!("{members} members, PATCH, {clients} client(s)"));
        }
        report.note(&format!("{members} members, PATCH, 1 client(s): the leader's CPU of each"), leader, "ms");
    }
    for (smaller, larger) in clusters.iter().zip(&clusters[1..]) {
        let more = larger.writes[0].cpu.median() - smaller.writes[0].cpu.median();
        let each = more / f64::from(larger.members - smaller.members);
        let figure = format!("CPU that a member adds to a commit, {} to {}, 1 client", smaller.members, larger.members);
        report.note(&figure, &Sample::one(each), "ms");
    }
    report.remark("The clusters of 10 and 30 members have five voters, which is the default from seven members.");
    Ok(())
}

fn costs(members: u8) -> Result<Costs> {
    println!("{members} members, {INSTANCES} instances");
    let bed = Testbed::cluster(&Options::fake(members.into()))?;
    let api = bed.leader()?.api();
    let daemons = Daemons::of(&bed.nodes);
    window::create_instances(&api, INSTANCES, None)?;
    std::thread::sleep(SETTLE);
    let before = daemons.cpu()?;
    let begun = Instant::now();
    std::thread::sleep(IDLE);
    let idle = daemons.cpu()?.saturating_sub(before).div_duration_f64(begun.elapsed()) * 100.0 / f64::from(members);
    let mut writes = Vec::new();
    for (clients, rounds) in LOADS {
        let windows = (0..rounds).map(|_| window::patches(&api, &daemons, clients)).collect::<Result<Vec<_>>>()?;
        writes.push(Series::of(&windows));
    }
    let alone = Daemons::of([bed.leader()?]);
    let leader = (0..3).map(|_| Ok(window::patches(&api, &alone, 1)?.throughput.cpu)).collect::<Result<_>>()?;
    Ok(Costs { members, idle, writes, leader })
}
