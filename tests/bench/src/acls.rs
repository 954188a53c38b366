//! A large ACL on many interfaces: how long a change takes, and how long another guest takes to start meanwhile.

use std::time::{Duration, Instant};

use anyhow::Result;
use basalt_tests::migration;
use basalt_tests::testbed::{Node, Options, Testbed};
use serde_json::{Value, json};

use super::daemons::Daemons;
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

    let agent = Daemons::of([node]);
    let mut quiet_starts = Sample::default();
    let mut attachments = Changes::default();
    for _ in 0..ROUNDS {
        api.run("PUT", "/1.0/profiles/filtered", &profile(""))?;
        agent.wait_until_idle()?;
        quiet_starts.push_time(start_other(node)?);
        attachments.measure(node, "/1.0/profiles/filtered", &profile("large"))?;
    }
    attachments.report(report, "adding an ACL of 1,000 rules to 50 interfaces");
    let mut edits = Changes::default();
    for round in 1..=ROUNDS {
        agent.wait_until_idle()?;
        edits.measure(node, "/1.0/network-acls/large", &acl(round))?;
    }
    edits.report(report, "changing that ACL");
    report.note("start of that container without a change", &quiet_starts, "ms");
    Ok(())
}

#[derive(Default)]
struct Changes {
    durations: Sample,
    /// For each change.
    slowest_starts: Sample,
}

impl Changes {
    /// Makes one change. Another container starts again and again until it is done, so that every phase of it is covered.
    fn measure(&mut self, node: &Node, path: &str, body: &Value) -> Result<()> {
        std::thread::scope(|scope| {
            let change = scope.spawn(|| {
                let begun = Instant::now();
                node.api().run("PUT", path, body).map(|_| begun.elapsed())
            });
            let mut slowest = start_other(node)?;
            while !change.is_finished() {
                slowest = slowest.max(start_other(node)?);
            }
            self.slowest_starts.push_time(slowest);
            self.durations.push_time(change.join().expect("a request does not panic")?);
            Ok(())
        })
    }

    fn report(&self, report: &mut Report, figure: &str) {
        report.check(figure, &self.durations, "ms", Target::AtMost(1000.0));
        report.check("slowest start of another container meanwhile", &self.slowest_starts, "ms", Target::AtMost(250.0));
    }
}

/// Starts the container without ACLs, and stops it again. Returns how long the start took.
fn start_other(node: &Node) -> Result<Duration> {
    let begun = Instant::now();
    node.api().act("other", "start", false)?;
    let elapsed = begun.elapsed();
    node.api().act("other", "stop", true)?;
    Ok(elapsed)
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
