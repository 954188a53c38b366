//! Many VMs without a system. Their BIOS finds nothing to boot and halts, so they take no processor from the agent.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{Report, Sample, Target, repeats};
use basalt_tests::testbed::Node;
use basalt_tests::{host, wait};

const VMS: u32 = repeats(20) as u32;
const IDLE: [&str; 3] = ["security.csm=true", "security.secureboot=false", "limits.memory=64MiB"];
const LIST: &str = "/1.0/instances?recursion=2";
const REQUESTS: usize = 200;
const LIMIT: Duration = Duration::from_secs(60);

pub(super) fn measure(report: &mut Report, node: &Node) -> Result<()> {
    let api = node.api();
    let before = memory(node)?;
    let names: Vec<String> = (0..VMS).map(|number| format!("idle{number}")).collect();
    for name in &names {
        let mut line = vec!["launch", name, "--vm", "--empty", "-d", "root,size=16MiB"];
        line.extend(IDLE.iter().flat_map(|key| ["-c", key]));
        node.basalt(&line)?;
    }
    wait::until_true("all VMs have a state", LIMIT, || Ok(is_complete(&api.get(LIST)?)))?;
    let mut connection = api.connect()?;
    let mut times = Sample::default();
    for _ in 0..REQUESTS {
        let begun = Instant::now();
        let answer = connection.request("GET", LIST, "application/json", b"")?;
        times.push_time(begun.elapsed());
        ensure!(is_complete(&answer.metadata()?), "the state of a VM is missing");
    }
    report.check(&format!("state of {VMS} VMs"), &times, "ms", Target::AtMost(5.0));
    let each = (memory(node)? - before) / f64::from(VMS);
    report.check("agent's memory for a VM", &Sample(vec![each]), "MB", Target::AtMost(1.0));
    for name in &names {
        api.act(name, "stop", true)?;
        api.delete(name)?;
    }
    Ok(())
}

fn is_complete(list: &Value) -> bool {
    let runs = |state: &Value| state["status"] == "Running" && state["memory"]["usage"].as_u64() > Some(0);
    list.as_array().is_some_and(|all| all.iter().filter(|machine| runs(&machine["state"])).count() == VMS as usize)
}

/// The agent's resident memory in MB, without its program: more of that is read as it runs, but not for each VM.
fn memory(node: &Node) -> Result<f64> {
    let kibibytes = node.pid().and_then(|pid| host::status_field(pid, "RssAnon:")).context("the agent's memory")?;
    Ok(kibibytes as f64 * 1024.0 / 1e6)
}
