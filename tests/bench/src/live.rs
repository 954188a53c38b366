//! Running instances that move to another member, or are lost with theirs.
//!
//! ```text
//!   container   for how long it is down in a move with 16 MiB of last changes, and what is sent of an idle one
//!   machine     for how long it is paused in a move, with and without QEMU's own stop and copies
//!   failover    how old a standby copy is, and when another member answers for the container of a lost one
//! ```

mod container;
mod failover;
mod machine;
mod ticker;

use anyhow::Result;

use super::Report;
use basalt_tests::{facility, travel};

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("running instances: three nodes, `dir` pools");
    let bed = travel::cluster()?;
    container::measure(report, &bed)?;
    failover::start(&bed)?;
    let missing = facility::moving_machines();
    if missing.is_none() {
        // Boots while the members wait for the end of a lease.
        machine::launch(&bed)?;
    }
    failover::by_default(report, &bed)?;
    if let Some(why) = missing {
        report.skip(machine::FIGURE, &why);
    } else {
        let api = bed.nodes[0].api();
        api.act(failover::NAME, "stop", true)?;
        machine::measure(report, &bed)?;
        api.act(failover::NAME, "start", false)?;
    }
    failover::tuned(report, &bed)
}
