//! Plain lists of instances that have many snapshots, compared with those of instances that have none. Both are single
//! members with the same instances.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::comparison::timed;
use super::{Report, Sample, Target, in_parallel};
use basalt_tests::testbed::{Node, Options, Testbed};

const INSTANCES: usize = 100;
const SNAPSHOTS: usize = 100;
const CLIENTS: usize = 8;
const LISTS: usize = 50;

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
        let (mut ours, mut theirs) = (Sample::default(), Sample::default());
        for node in [with, without, without, with] {
            let (other, sample) = if node.name == with.name { (without, &mut ours) } else { (with, &mut theirs) };
            lists(node, other, path)?.into_iter().for_each(|time| sample.push(time));
        }
        report.ratio((&format!("{figure}, 10000 snapshots"), "ms"), &ours, ("none", &theirs), Target::AtMost(1.2));
    }
    Ok(())
}

/// Measures one member while the other is frozen.
fn lists(node: &Node, other: &Node, path: &str) -> Result<Vec<f64>> {
    other.freeze()?;
    let api = node.api();
    let list = || {
        let found = api.get(path)?;
        ensure!(found.as_array().is_some_and(|all| all.len() == INSTANCES), "a list is incomplete");
        Ok(())
    };
    let times: Result<Vec<Vec<f64>>> = (0..LISTS).map(|_| timed(list)).collect();
    other.thaw()?;
    Ok(times?.concat())
}
