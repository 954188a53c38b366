//! Running instances that move to another member, or are lost with theirs.
//!
//! ```text
//!   container   for how long it is down in a move with 16 MiB of last changes, and what is sent of an idle one
//!   failover    how old a standby copy is, and when another member answers for the container of a lost one
//!   vm          for how long a VM is paused in a live migration, with and without QEMU's own stop and copies
//! ```
//!
//! The order fills the two long waits: containers move until the leases are short, and the VM boots while the members wait
//! for the end of a lease of the default length.

pub(crate) mod container;
mod failover;
pub mod files;
mod ticker;
mod vm;

use anyhow::Result;
use basalt_tests::{facility, migration};

use super::Report;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("running instances: three nodes, `dir` pools");
    let bed = migration::cluster()?;
    let shortened = failover::shorten_leases(&bed)?;
    container::measure(report, &bed)?;
    failover::with_short_leases(report, &bed, shortened)?;
    if let Some(why) = facility::live_migration() {
        failover::with_default_leases(report, &bed)?;
        report.skip(vm::FIGURE, &why);
        return Ok(());
    }
    let survivor = failover::survivor(&bed)?;
    vm::launch(&bed, survivor)?;
    failover::with_default_leases(report, &bed)?;
    survivor.api().act(failover::NAME, "stop", true)?;
    vm::measure(report, &bed, survivor)
}
