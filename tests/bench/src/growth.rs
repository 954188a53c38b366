//! A member with 5,000 instances beside one with 100: a commit should cost the same on both. Each is a cluster of its
//! own, with the fake engine and stopped instances.

use anyhow::{Result, bail};

use super::comparison::{in_turn, timed_list};
use super::daemons::Daemons;
use super::window::{self, Series};
use super::{Report, Sample, Target};
use basalt_tests::testbed::{Options, Testbed};

const FEW: usize = 100;
const MANY: usize = 5000;
const ROUNDS: usize = 3;
const LISTS: usize = 20;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("two single members: one with {MANY} instances, one with {FEW}");
    let bed = Testbed::start(&Options::fake(2))?;
    let [many, few] = &bed.nodes[..] else { bail!("the testbed has no two nodes") };
    few.init()?;
    window::create_instances(&few.api(), FEW, None)?;
    many.init()?;
    let filled = Daemons::of([many]).throughput(|| window::create_instances(&many.api(), MANY, None).map(|()| MANY))?;
    report.note("create of 5,000, 8 clients", &Sample::one(filled.rate), "/s");
    report.note("create of 5,000, 8 clients: CPU of each", &Sample::one(filled.cpu), "ms");
    for clients in [1, 16] {
        let windows =
            in_turn([many, few], ROUNDS, |node, _| window::patches(&node.api(), &Daemons::of([node]), clients))?;
        let [among_many, among_few] = windows.map(|windows| Series::of(&windows));
        let figure = format!("PATCH among 5,000, {clients} client(s)");
        among_many.ratio(report, &figure, ("among 100", &among_few), Some(Target::AtLeast(0.8)));
    }
    let lists: Sample = (0..LISTS).map(|_| timed_list(&many.api(), MANY)).collect::<Result<_>>()?;
    report.check("list of 5,000, recursion 2", &lists, "ms", Target::AtMost(60.0));
    report.note("memory with 100, after the writes", &Daemons::of([few]).memory()?, "MB");
    report.check(
        "memory with 5,000, after the writes and lists",
        &Daemons::of([many]).memory()?,
        "MB",
        Target::AtMost(120.0),
    );
    Ok(())
}
