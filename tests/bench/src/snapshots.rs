//! Plain lists of instances that have many snapshots, compared with those of instances that have none. Both are single
//! members with the same instances.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::comparison::{in_turn, timed};
use super::{Report, Sample, Target, in_parallel, repeats};
use basalt_tests::testbed::{Node, Options, Testbed};

const INSTANCES: usize = 100;
const SNAPSHOTS: usize = repeats(100);
const CLIENTS: usize = 8;
const ROUNDS: usize = 10;
/// In each round.
const LISTS: usize = 10;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("two single members: one with {} snapshots, one without", INSTANCES * SNAPSHOTS);
    let bed = Testbed::start(&Options::fake(2))?;
    let [with, without] = &bed.nodes[..] else { anyhow::bail!("the testbed has no two nodes") };
    for node in [with, without] {
        node.init()?;
        let api = node.api();
        in_parallel(CLIENTS, INSTANCES, |n| api.create(&format!("i{n}"), "", None, &Value::Null).map(drop))?;
    }
    let api = with.api();
    in_parallel(CLIENTS, INSTANCES, |n| {
        let path = format!("/1.0/instances/i{n}/snapshots");
        (0..SNAPSHOTS).try_for_each(|s| api.run("POST", &path, &json!({"name": format!("s{s}")})).map(drop))
    })?;
    for (figure, path) in [("list of names", "/1.0/instances"), ("list of objects", "/1.0/instances?recursion=1")] {
        let [ours, theirs] =
            in_turn([with, without], ROUNDS, |node, _| lists(node, path))?.map(|all| Sample(all.concat()));
        report.ratio(
            (&format!("{figure}, {} snapshots", INSTANCES * SNAPSHOTS), "ms"),
            &ours,
            ("none", &theirs),
            Target::AtMost(1.2),
        );
    }
    Ok(())
}

fn lists(node: &Node, path: &str) -> Result<Vec<f64>> {
    let api = node.api();
    let list = || {
        let found = api.get(path)?;
        ensure!(found.as_array().is_some_and(|all| all.len() == INSTANCES), "a list is incomplete");
        Ok(())
    };
    let times: Result<Vec<Vec<f64>>> = (0..LISTS).map(|_| timed(list)).collect();
    Ok(times?.concat())
}
