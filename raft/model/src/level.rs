//! Cluster feature levels: members of different releases use only features that all of them support.

/// Feature level of this build: the highest that any of its features needs.
pub const FEATURE_LEVEL: u32 = 9;

/// Feature level from which members run virtual machines. A member downgraded to an earlier release could not manage
/// them.
pub const MACHINES_LEVEL: u32 = 3;

/// Feature level from which apply refuses values that cannot work or that harm other instances. Members of earlier
/// releases accept them, and all members must decide alike.
pub const STRICT_LEVEL: u32 = 3;

/// Feature level from which apply protects data that exists only once: images that only a removed member has, and the
/// root file system that a rebuild replaces.
pub const LAST_COPY_LEVEL: u32 = 3;

/// Feature level from which a member tells what is in force on its host: networks and zones when it is asked, the
/// configuration of running guests in its reports.
pub const IN_FORCE_LEVEL: u32 = 3;

/// Feature level from which users have storage volumes of their own, instances can come from other servers, and pools
/// can be on Btrfs.
pub const VOLUMES_LEVEL: u32 = 4;

/// Feature level from which volumes can be compressed on their way between members.
pub const COMPRESSION_LEVEL: u32 = 6;

/// Feature level from which containers run while they are moved.
pub const LIVE_LEVEL: u32 = 5;

/// Feature level from which virtual machines can have PCI and USB devices of their member, and hardware for old systems.
pub const HARDWARE_LEVEL: u32 = 6;

/// Feature level from which an instance carries its storage volumes to another member.
pub const CARRY_LEVEL: u32 = 6;

/// Feature level from which one command can create an instance and place it.
pub const PLACED_LEVEL: u32 = 7;

/// Feature level from which members announce what they offer virtual machines: nested virtualisation and huge pages.
pub const OFFER_LEVEL: u32 = 7;

/// Feature level from which a backup target whose member was removed can get another one.
pub const NEW_HOME_LEVEL: u32 = 8;

/// Feature level from which virtual machines can be microVMs.
pub const MICRO_LEVEL: u32 = 9;
