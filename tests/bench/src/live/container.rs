//! Moves of running containers.

use std::time::SystemTime;

use anyhow::{Context, Result};
use serde_json::Value;

use super::ticker;
use crate::{Report, Sample, Target, repeats};
use basalt_tests::migration;
use basalt_tests::testbed::{Node, Testbed};

const MOVES: usize = repeats(5);
const IDLE_MOVES: usize = 2;
/// What a container writes on shutdown: none of it can be copied in advance.
const CHANGES: &str = "dd if=/dev/urandom of=/root/changes bs=1M count=16 2> /dev/null";

pub(super) fn measure(report: &mut Report, bed: &Testbed) -> Result<()> {
    down(report, bed)?;
    sent(report, bed)
}

fn down(report: &mut Report, bed: &Testbed) -> Result<()> {
    let name = "busy";
    let api = bed.nodes[0].api();
    ticker::start(&bed.nodes[0], name, &ticker::program("", CHANGES), Value::Null)?;
    let mut gaps = Sample::default();
    for round in 1..=MOVES {
        let begun = SystemTime::now();
        migration::relocate(&api, name, &bed.nodes[round % 3].name, None)?;
        gaps.push_time(ticker::gap(&api, name, begun)?);
    }
    report.check("move of a container, down", &gaps, "ms", Target::AtMost(1000.0));
    api.act(name, "stop", true)?;
    api.delete(name).map(drop)
}

fn sent(report: &mut Report, bed: &Testbed) -> Result<()> {
    let name = "idle";
    let first = &bed.nodes[0];
    let api = first.api();
    ticker::start(first, name, &ticker::program("", ""), Value::Null)?;
    first.basalt(&["exec", name, "--", "dd", "if=/dev/urandom", "of=/root/data", "bs=1M", "count=64"])?;
    let mut bytes = Sample::default();
    let mut data = Sample::default();
    for round in 1..=IDLE_MOVES {
        let from = &bed.nodes[(round - 1) % 3];
        let to = &bed.nodes[round % 3];
        let before = sent_by(from)?;
        migration::relocate(&api, name, &to.name, None)?;
        bytes.push(sent_by(from)? - before);
        let size = first.basalt(&["exec", name, "--", "du", "-xsk", "/"])?;
        let kib: f64 = size.split_whitespace().next().context("a size")?.parse()?;
        data.push(kib / 1024.0);
    }
    report.ratio(("move of an idle container, sent", "MiB"), &bytes, ("its files", &data), Target::AtMost(1.1));
    api.act(name, "stop", true)?;
    api.delete(name).map(drop)
}

/// How much a node has sent to the others so far, in MiB.
pub(crate) fn sent_by(node: &Node) -> Result<f64> {
    let links = std::fs::read_to_string(format!("/proc/{}/net/dev", node.holder())).context("the node's links")?;
    let counts = links.lines().find_map(|line| line.trim().strip_prefix("eth0:")).context("the node's link")?;
    // Eight counts of what was received come first.
    let bytes: f64 = counts.split_whitespace().nth(8).context("what was sent")?.parse()?;
    Ok(bytes / f64::from(1 << 20))
}
