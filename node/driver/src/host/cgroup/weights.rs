//! Weights of an instance against others: the kernel compares those of groups that lie side by side.

use super::Version;
use crate::Limits;

/// Weights for disks: those of the scheduler BFQ, and that of io.cost.
pub(super) const DISK_WEIGHTS: [(&str, Version, &str); 3] = [
    ("blkio", Version::V1, "blkio.bfq.weight"),
    ("io", Version::V2, "io.bfq.weight"),
    ("io", Version::V2, "io.weight"),
];
/// The middle of the scale, and the priority of a guest without one.
pub(super) const DEFAULT_DISK_PRIORITY: u32 = 5;

/// How far a guest ranks behind others with the same share: by a hundredth of it at most on cgroup version 1, by a
/// tenth on version 2, whose weights are coarser.
pub(super) fn priority_penalty(limits: &Limits) -> u32 {
    10 - limits.cpu_priority.unwrap_or(10).min(10)
}

/// A group without a limit has 1024 shares.
pub(super) fn shares(percent: u32, priority_penalty: u32) -> String {
    (u64::from(percent) * 1024 / 100).saturating_sub(u64::from(priority_penalty)).clamp(2, 262_144).to_string()
}

/// A group without a limit has a weight of 100.
pub(super) fn weight(percent: u32, priority_penalty: u32) -> String {
    percent.saturating_sub(priority_penalty).clamp(1, 10_000).to_string()
}
