//! Cluster feature levels: members of different releases use only features that all of them support.
//!
//! A release has one level, however many features it adds, because the leader raises the cluster directly to the lowest
//! level that a member announces. Only levels 10 and 11 run side by side. Apply keeps the rules of levels 2 and 9, because
//! stored logs are replayed under the level at which they were written.
//!
//! Apply stores the text of a refusal when a move, a restore or a volume copy fails its final check. Replicas of all
//! releases must store the same bytes, so the messages of the checks on keys, devices, addresses, volumes and project
//! restrictions can be reworded only under a new level.

/// Feature level of this build.
pub const FEATURE_LEVEL: u32 = LEVEL_11;

/// Feature level of release 05a1929. It adds VMs, custom volumes, backup targets, live migration and failover, and apply
/// refuses some values that level 2 accepts.
pub const LEVEL_9: u32 = 9;

/// Feature level of version 0.1.0. It protects an instance together with its volumes, and has spare members.
pub const LEVEL_10: u32 = 10;

/// Feature level of version 0.2.0.
pub const LEVEL_11: u32 = 11;
