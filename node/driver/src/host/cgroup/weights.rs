//! CPU and I/O weights of an instance. The kernel compares the weights of sibling groups.

use super::Version;
use crate::Limits;

/// The control files for I/O weights, each with its controller and cgroup version: those of the BFQ scheduler, and that
/// of io.cost.
pub(super) const DISK_WEIGHTS: [(&str, Version, &str); 3] = [
    ("blkio", Version::V1, "blkio.bfq.weight"),
    ("io", Version::V2, "io.bfq.weight"),
    ("io", Version::V2, "io.weight"),
];
/// The middle of the scale, and the priority of a guest without one.
pub(super) const DEFAULT_DISK_PRIORITY: u32 = 5;

/// Returns the amount that `limits.cpu.priority` subtracts from the CPU weight: at most a hundredth of the default on
/// cgroup version 1, and a tenth on version 2, whose weights are coarser.
pub(super) fn priority_penalty(limits: &Limits) -> u32 {
    10 - limits.cpu_priority.unwrap_or(10).min(10)
}

/// Returns the value of `cpu.shares` (version 1), whose default is 1024.
pub(super) fn shares(percent: u32, priority_penalty: u32) -> String {
    (u64::from(percent) * 1024 / 100).saturating_sub(u64::from(priority_penalty)).clamp(2, 262_144).to_string()
}

/// Returns the value of `cpu.weight` (version 2), whose default is 100.
pub(super) fn weight(percent: u32, priority_penalty: u32) -> String {
    percent.saturating_sub(priority_penalty).clamp(1, 10_000).to_string()
}
