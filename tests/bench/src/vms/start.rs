//! The start of a VM with the usual hardware. QEMU's own trace says when it runs its first instruction.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use super::bare::{Line, Original};
use super::turns;
use crate::trace::{between, last, moment};
use crate::{Report, Sample, Target, repeats};
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::wait;

const NAME: &str = "empty";
const ROUNDS: usize = repeats(10);
const TRACE: &str = "raw.qemu=-msg timestamp=on -trace runstate_set";
const LIMIT: Duration = Duration::from_secs(10);

pub(super) fn measure(report: &mut Report, bed: &Testbed) -> Result<()> {
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    // The first start is not counted: it makes the VM's keys and the variables of its firmware.
    node.basalt(&["launch", NAME, "--vm", "--empty", "-d", "root,size=64MiB", "-c", TRACE])?;
    let original = Original::of(node)?;
    let directory = bed.dir().join("bare");
    super::remark_on_accelerator(report, node);
    let line = original.line(&directory);
    api.act(NAME, "stop", true)?;
    let mut ours = Sample::default();
    let mut theirs = Sample::default();
    for is_ours in turns(ROUNDS) {
        if is_ours {
            let asked = SystemTime::now();
            api.act(NAME, "start", false)?;
            ours.push_time(between(asked, ran(&original.directory)?.0));
            api.act(NAME, "stop", true)?;
        } else {
            node.freeze()?;
            let took = bare(node, &line, &directory);
            node.thaw()?;
            theirs.push_time(took?);
        }
    }
    report.note("start of a VM", &ours, "ms");
    report.note("start of a VM, bare QEMU", &theirs, "ms");
    let overhead = Sample(ours.0.iter().map(|took| took - theirs.median()).collect());
    report.check("start of a VM, our part", &overhead, "ms", Target::AtMost(60.0));
    api.delete(NAME).map(drop)
}

fn bare(node: &Node, line: &Line, directory: &Path) -> Result<Duration> {
    let _vm = line.start(node)?;
    let (ran, log) = ran(directory)?;
    Ok(between(log.lines().next().and_then(moment).context("the time at which bare QEMU was started")?, ran))
}

/// When the VM with this runtime directory began to run, and its log.
fn ran(directory: &Path) -> Result<(SystemTime, String)> {
    wait::until("the VM runs", LIMIT, || {
        let log = std::fs::read_to_string(directory.join("qemu.log"))?;
        Ok(Some((last(&log, "(running)")?, log)))
    })
}
