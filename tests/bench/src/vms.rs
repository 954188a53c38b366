//! What virtual machines cost beyond QEMU itself.
//!
//! ```text
//!   start    from the request to the first instruction, less what bare QEMU takes with the same command line
//!   many     the state of 20 idle VMs, and the agent's memory for each
//!   writes   how fast a guest writes to a file, and how fast it does in bare QEMU
//! ```

mod bare;
mod console;
mod many;
mod start;
pub mod transfer;
mod writes;

use anyhow::Result;

use super::Report;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{census, facility};

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("virtual machines: one node, `dir` pool");
    if let Some(why) = facility::machines() {
        report.skip("virtual machines", &why);
        return Ok(());
    }
    let bed = Testbed::cluster(&Options::real(1))?;
    start::measure(report, &bed)?;
    many::measure(report, &bed.nodes[0])?;
    writes::measure(report, &bed)
}

/// Says whether the VM that runs on the node is emulated.
pub(super) fn remark_on_accelerator(report: &mut Report, node: &Node) {
    let lines =
        census::guests(node).into_values().map(|guest| std::fs::read_to_string(format!("/proc/{}/cmdline", guest.pid)));
    report.remark(if lines.flatten().any(|line| line.contains("accel=kvm")) {
        "VMs ran with KVM."
    } else {
        "VMs were emulated (TCG), as the host has no usable KVM."
    });
}

/// Which side runs in each of these rounds, A-B-B-A: `true` is ours.
fn turns(rounds: usize) -> impl Iterator<Item = bool> {
    [true, false, false, true].into_iter().cycle().take(2 * rounds)
}
