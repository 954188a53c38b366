//! Moves of a running virtual machine. Its clock stands still while it is paused, and its programs see no gap: QEMU's
//! own trace says when that was.
//!
//! ```text
//!   source     finish-migrate .. pre-switchover      created .. concluded      device .. completed
//!              QEMU stops the VM                copies its disk           copies its memory
//!   target                                                                                           running
//! ```
//! The rest of the time is ours.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::trace::{between, last};
use crate::{Report, Sample, Target, repeats, vms};
use basalt_tests::migration;
use basalt_tests::testbed::{Node, Testbed};

pub(super) const FIGURE: &str = "live migration of a VM, paused";
const NAME: &str = "v1";
const MOVES: usize = repeats(3);
const TRACE: &str =
    "raw.qemu=-msg timestamp=on -trace runstate_set -trace migrate_set_state -trace job_state_transition";
/// Ends of the lines between which QEMU itself is at work.
const OWN: [(&str, &str); 3] = [
    ("(finish-migrate)", "new state pre-switchover"),
    ("(undefined-->created)", "-->concluded)"),
    ("new state device", "new state completed"),
];

/// Starts the VM, without waiting for its system.
pub(super) fn launch(bed: &Testbed, owner: &Node) -> Result<()> {
    migration::launch_vm(bed, NAME, owner, &[&["-c", TRACE][..], &migration::SMALL].concat())
}

/// Migrates the VM from its first member round the cluster.
pub(super) fn measure(report: &mut Report, bed: &Testbed, first: &Node) -> Result<()> {
    vms::remark_on_accelerator(report, first);
    let api = first.api().timeout(migration::BOOT);
    let mut pauses = Sample::default();
    let mut ours = Sample::default();
    let route = bed.nodes.iter().cycle().skip_while(|node| node.name != first.name);
    for (from, to) in route.clone().zip(route.skip(1)).take(MOVES) {
        // A VM that boots, or has just moved, cannot release its vsock device.
        migration::wait_for_agent(from, NAME)?;
        // The source removes its log.
        let mut old = File::open(log(from)?).context("QEMU's log")?;
        migration::relocate(&api, NAME, &to.name, None)?;
        let mut sent = String::new();
        old.read_to_string(&mut sent).context("QEMU's log at the source")?;
        let received = std::fs::read_to_string(log(to)?).context("QEMU's log at the target")?;
        let (pause, own) = pause(&sent, &received)?;
        pauses.push_time(pause);
        ours.push_time(pause.saturating_sub(own));
    }
    report.note(FIGURE, &pauses, "ms");
    report.check("live migration of a VM, our part", &ours, "ms", Target::AtMost(150.0));
    Ok(())
}

/// The log of QEMU on the node that has the only VM.
fn log(node: &Node) -> Result<PathBuf> {
    let mut vms = std::fs::read_dir(node.dir.join("qemu")).context("the node's VMs")?;
    let log = vms.find_map(|vm| Some(vm.ok()?.path().join("qemu.log")).filter(|log| log.exists()));
    log.with_context(|| format!("{} has no VM", node.name))
}

/// For how long the VM was paused, and for how long of that QEMU itself was at work.
fn pause(sent: &str, received: &str) -> Result<(Duration, Duration)> {
    let mut own = Duration::ZERO;
    for (begin, end) in OWN {
        own += between(last(sent, begin)?, last(sent, end)?);
    }
    Ok((between(last(sent, "(finish-migrate)")?, last(received, "(running)")?), own))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What QEMU 10.0 has written.
    const SENT: &str = "\
5831@1798128085.889709:runstate_set current_run_state 6 (prelaunch) new_state 9 (running)
5846@1798128085.895713:migrate_set_state new state active
5846@1798128085.895727:runstate_set current_run_state 9 (running) new_state 7 (finish-migrate)
5846@1798128085.896806:migrate_set_state new state pre-switchover
5831@1798128085.898916:job_state_transition job 0x55c2 (ret: 0) attempting allowed transition (undefined-->created)
5831@1798128085.900895:job_state_transition job 0x55c2 (ret: 0) attempting allowed transition (waiting-->pending)
5831@1798128085.900987:job_state_transition job 0x55c2 (ret: 0) attempting allowed transition (pending-->concluded)
5831@1798128086.202156:job_state_transition job 0x55c2 (ret: 0) attempting allowed transition (concluded-->null)
5846@1798128086.202760:migrate_set_state new state device
5846@1798128086.203163:migrate_set_state new state completed
5846@1798128086.203169:runstate_set current_run_state 7 (finish-migrate) new_state 5 (postmigrate)
";
    const RECEIVED: &str = "\
5832@1798128086.202909:runstate_set current_run_state 1 (inmigrate) new_state 4 (paused)
5832@1798128086.202948:migrate_set_state new state completed
5832@1798128086.519882:runstate_set current_run_state 4 (paused) new_state 9 (running)
";

    #[test]
    fn the_trace_reports_what_is_qemu_s_part() {
        let (pause, own) = pause(SENT, RECEIVED).unwrap();
        assert_eq!((pause.as_micros(), own.as_micros()), (624_155, 1079 + 2071 + 403));
        assert!(super::pause(SENT, "").is_err());
    }
}
