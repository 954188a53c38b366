//! CPU and I/O weights of an instance. The kernel compares the weights of sibling groups.

use super::Version;
use crate::Limits;

/// The controller, cgroup version and name of each control file for I/O weights. The first two files belong to the BFQ
/// scheduler, and the third to io.cost.
pub(super) const DISK_WEIGHTS: [(&str, Version, &str); 3] = [
    ("blkio", Version::V1, "blkio.bfq.weight"),
    ("io", Version::V2, "io.bfq.weight"),
    ("io", Version::V2, "io.weight"),
];
/// The default of `limits.disk.priority`, which ranges from 0 to 10.
pub(super) const DEFAULT_DISK_PRIORITY: u32 = 5;

/// Returns the amount that `limits.cpu.priority` subtracts from the CPU weight. The priority ranges from 0 to 10, and
/// the default of 10 subtracts nothing. The amount is at most a hundredth of the default weight on cgroup version 1,
/// and a tenth on version 2, whose weights are coarser.
pub(super) fn priority_penalty(limits: &Limits) -> u32 {
    10 - limits.cpu_priority.unwrap_or(10).min(10)
}

/// Returns the value of `cpu.shares` (version 1) for `percent` of its default, 1024, within the kernel's valid range.
pub(super) fn shares(percent: u32, priority_penalty: u32) -> String {
    (u64::from(percent) * 1024 / 100).saturating_sub(u64::from(priority_penalty)).clamp(2, 262_144).to_string()
}

/// Returns the value of `cpu.weight` (version 2) for `percent` of its default, 100, within the kernel's valid range.
pub(super) fn weight(percent: u32, priority_penalty: u32) -> String {
    percent.saturating_sub(priority_penalty).clamp(1, 10_000).to_string()
}
