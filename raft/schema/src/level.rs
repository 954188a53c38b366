//! Cluster feature levels: members of different releases use only features that all of them support.
//!
//! Each member announces the level of its release, and the leader raises the cluster directly to the lowest announced
//! level. Intermediate levels would never be used, so a release has one level, however many features it adds. Only
//! members of levels 10 and 11 can run in the same cluster. The state machine (apply) also keeps the rules of the older
//! levels 2 and 9, because stored logs are replayed under the level at which they were written.
//!
//! When a move, a restore or a volume copy fails its final check, the error message is stored in the replicated state.
//! Replicas of all releases must store the same bytes, so the messages of the checks on configuration keys, devices,
//! addresses, volumes and project restrictions can be reworded only under a new level.

/// Feature level of this build.
pub const FEATURE_LEVEL: u32 = LEVEL_11;

/// Feature level of the release built from commit 05a1929. It adds VMs, custom volumes, backup targets, live migration
/// and failover. At this level, the state machine refuses some values that it accepts at level 2.
pub const LEVEL_9: u32 = 9;

/// Feature level of version 0.1.0. It adds spare members, and standby copies that include an instance's volumes.
pub const LEVEL_10: u32 = 10;

/// Feature level of version 0.2.0.
pub const LEVEL_11: u32 = 11;
