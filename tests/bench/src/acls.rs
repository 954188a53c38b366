//! A large ACL on many interfaces: how long a change takes, and how long another guest takes to start meanwhile.

use std::time::Instant;

use anyhow::Result;
use basalt_tests::migration;
use basalt_tests::testbed::{Options, Testbed};
use serde_json::{Value, json};

use super::{Report, Sample, Target, repeats};

const ROUNDS: usize = repeats(5);
const INTERFACES: usize = 50;
const RULES: usize = 1000;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("ACLs: one node, {INTERFACES} containers");
    let bed = Testbed::cluster(&Options::real(1))?;
    migration::import_busybox(&bed)?;
    let node = &bed.nodes[0];
    let api = node.api();
    api.run("POST", "/1.0/network-acls", &acl(0))?;
    api.run("POST", "/1.0/profiles", &profile(""))?;
    for number in 0..INTERFACES {
        node.basalt(&["launch", "busybox", &format!("c{number}"), "-p", "default", "-p", "filtered"])?;
    }
    api.create("other", "busybox", None, &Value::Null)?;

    let mut attachments = Sample::default();
    for _ in 0..ROUNDS {
        api.run("PUT", "/1.0/profiles/filtered", &profile(""))?;
        let begun = Instant::now();
        api.run("PUT", "/1.0/profiles/filtered", &profile("large"))?;
        attachments.push_time(begun.elapsed());
    }
    let mut changes = Sample::default();
    let mut starts = Sample::default();
    for round in 1..=ROUNDS {
        let changed = acl(round);
        let begun = Instant::now();
        let (change, start) = std::thread::scope(|scope| {
            let start = scope.spawn(|| node.api().act("other", "start", false).map(|_| begun.elapsed()));
            let change = api.run("PUT", "/1.0/network-acls/large", &changed).map(|_| begun.elapsed());
            (change, start.join().expect("a request does not panic"))
        });
        changes.push_time(change?);
        starts.push_time(start?);
        api.act("other", "stop", true)?;
    }
    report.check("adding an ACL of 1,000 rules to 50 interfaces", &attachments, "ms", Target::AtMost(1000.0));
    report.check("changing that ACL", &changes, "ms", Target::AtMost(1000.0));
    report.check("start of another container during the change", &starts, "ms", Target::AtMost(250.0));
    Ok(())
}

/// Returns an ACL whose rules all differ from those of other rounds.
fn acl(round: usize) -> Value {
    let rule = |number: usize| {
        let source = format!("10.{}.{}.0/24", number / 250, number % 250);
        let port = (1000 + round + number).to_string();
        json!({"action": "allow", "protocol": "tcp", "source": source, "destination_port": port})
    };
    json!({"name": "large", "ingress": (0..RULES).map(rule).collect::<Vec<_>>()})
}

fn profile(acls: &str) -> Value {
    let nic = json!({"type": "nic", "name": "eth0", "network": "basaltbr0", "security.acls": acls});
    json!({"name": "filtered", "devices": {"eth0": nic}})
}
