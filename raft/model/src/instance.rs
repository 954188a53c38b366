//! An instance: its desired state, its placement, and the last status that its owner reported.
//!
//! Each part has one writer: the user writes [`Spec`] and [`Run`], the placement controller writes [`Placement`], and
//! the owner's agent writes [`Report`]. A report only describes; it never changes what the user wants. A request is
//! settled once the owner has executed it, or reported its failure.
//!
//! ```text
//!  user     Run { intent, request_number: 7, start_number: 3 }
//!               `request_number` counts every start, stop, restart and pause by the user, `start_number` only those
//!               that need a fresh guest
//!  agent    Report { request_number: 6, phase: Running, .. }
//!               6 < 7: work is pending
//!           Report { request_number: 7, phase: Stopped, .. }
//!               settled. A guest that exits later only changes the phase: only autorestart or a new request starts it
//!               again
//! ```

pub(crate) mod address;
// A log of recently changed instances.
mod changes;
// The old root file system, which is kept while an instance is being rebuilt.
mod former;
// Live migrations.
mod live;
mod memory;
// Why an instance is on its member.
mod placed;
mod refresh;
mod report;
// Resources that a running VM keeps after its limits were lowered.
mod retained;
mod screen;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use crate::kind::Kind;
pub use basalt_schema::engine::{Ability, Engine};
pub use former::FormerRoot;
pub use live::{Live, LiveStage};
pub use memory::Memory;
pub use placed::{Placed, PlacementEvent};
pub use refresh::Refresh;
pub use report::{Phase, Report};
pub use retained::Retained;
pub use screen::ScreenProtocol;
pub use table::{InstanceMut, Instances};

use crate::evacuation::Evacuation;
use crate::level::LEVEL_9;
use crate::reason::Reason;
use crate::target::PlacementTarget;
use crate::{
    Epoch, Fingerprint, Generation, InstanceId, InstanceName, Mac, NodeId, ProfileName, ProjectName, Rejected,
    SnapshotId, Timestamp, keys,
};

/// Free-form configuration: keys of [`keys::instance`].
pub type Config = BTreeMap<String, String>;
/// Devices by name. The `type` of each map determines how the rest is parsed (see [`crate::device`]).
pub type Devices = BTreeMap<String, BTreeMap<String, String>>;

/// Memory of a virtual machine without `limits.memory`, in bytes.
pub const DEFAULT_VM_MEMORY: u64 = 1 << 30;
/// File that records the virtual hardware of a VM, in the directory that the engine uses on the VM's root volume.
pub const VM_HARDWARE_FILE: &str = "hardware.json";
/// Directory with the TPM state of a virtual machine, next to [`VM_HARDWARE_FILE`].
pub const VM_TPM_DIRECTORY: &str = "tpm";

/// Whether `name` is the name of a directory with a virtual machine's TPM state: `tpm` or, as LXD and Incus name it,
/// `tpm.DEVICE`.
pub fn is_tpm_directory(name: &[u8]) -> bool {
    name.strip_prefix(VM_TPM_DIRECTORY.as_bytes()).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"."))
}

/// Whether a file of a virtual machine holds its UEFI variables. LXD 5.0 names that file `qemu.nvram`. Otherwise, it
/// has the name of the OVMF template from which it was copied.
pub fn is_uefi_variables_file(name: &[u8]) -> bool {
    name == b"qemu.nvram" || name.starts_with(b"OVMF_VARS") && name.ends_with(b".fd")
}

/// Names of the shared directory for a VM's guest agent, and of the CD image with the same files. Each start
/// regenerates both.
pub const VM_GENERATED_FILES: [&str; 2] = ["config", "agent.iso"];

/// Initial contents of the root file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// An empty root.
    Empty,
    /// A copy of an image.
    Image(Fingerprint),
    /// A copy of another instance.
    Copy(Box<CopyOf>),
    /// From feature level 9: another program or server sends the content to the owner, in a single transfer.
    External,
}

impl Origin {
    /// Returns the lowest feature level at which all members know such an origin.
    pub(crate) fn required_feature_level(&self) -> u32 {
        match self {
            Origin::Empty | Origin::Image(_) => 1,
            Origin::Copy(_) => 2,
            Origin::External => LEVEL_9,
        }
    }
}

/// Source of an instance that is a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOf {
    pub source: InstanceId,
    /// Snapshot to copy; `None` copies the source as it is when the copy is made.
    #[serde(rename = "point")]
    pub source_snapshot: Option<SnapshotId>,
    /// Snapshots to include, oldest first: the id in the source, and the id in the copy.
    #[serde(rename = "snapshots")]
    pub snapshot_id_pairs: Vec<(SnapshotId, SnapshotId)>,
}

/// Configuration of the instance that the user wants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub kind: Kind,
    /// Kernel's name for the architecture, e.g. `x86_64`.
    pub architecture: String,
    pub origin: Origin,
    pub description: String,
    pub ephemeral: bool,
    /// Keys of the instance itself; they override those of its profiles.
    pub config: Config,
    /// Devices of the instance itself; they override those of its profiles.
    pub devices: Devices,
    /// In order: later profiles override earlier ones.
    pub profiles: Vec<ProfileName>,
}

impl Spec {
    /// Returns the MAC address of an interface: the one that its device specifies, or the one generated for it.
    pub fn mac(&self, device: &str, configured_mac: Option<Mac>) -> Option<Mac> {
        configured_mac.or_else(|| self.config.get(&keys::instance::hwaddr_key(device))?.parse().ok())
    }

    /// Whether both specs have the same devices, profiles and keys, apart from `user.*`.
    pub fn is_same_for_guest(&self, other: &Spec) -> bool {
        let affects_guest = |(key, _): &(&String, &String)| keys::instance::USER.wildcard_part(key).is_none();
        (&self.devices, &self.profiles) == (&other.devices, &other.profiles)
            && self.config.iter().filter(affects_guest).eq(other.config.iter().filter(affects_guest))
    }

    /// Whether both specs differ at most in their descriptions and `user.*` keys.
    pub fn is_same_except_user_metadata(&self, other: &Spec) -> bool {
        let Spec { kind, architecture, origin, ephemeral, description: _, config: _, devices: _, profiles: _ } = self;
        (kind, architecture, origin, ephemeral) == (&other.kind, &other.architecture, &other.origin, &other.ephemeral)
            && self.is_same_for_guest(other)
    }

    /// Returns the default engine for the instance's kind. The engine's capabilities determine which devices the
    /// instance can have. For the further limitations of microVMs, see the module `microvm`.
    pub fn default_engine(&self) -> Engine {
        match self.kind {
            Kind::Container => Engine::Lxc,
            Kind::VirtualMachine => Engine::Qemu,
        }
    }
}

/// Run state that the user wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    Stopped,
    Running,
    Frozen,
    /// Deleted, with its data. This intent is final.
    Deleted,
}

/// How to stop a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StopMode {
    /// Whether to kill the guest immediately instead of requesting a shutdown.
    pub force: bool,
    /// Time limit for a clean stop, in seconds; `None` waits forever.
    pub timeout_secs: Option<u32>,
}

/// The user's latest request to run or stop the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub intent: Intent,
    /// Counter of the user's requests.
    #[serde(rename = "request")]
    pub request_number: u64,
    /// Counter of requests that need a fresh guest: start and restart.
    #[serde(rename = "start")]
    pub start_number: u64,
    /// How to execute the current stop or restart.
    #[serde(rename = "stop")]
    pub stop_mode: StopMode,
    /// From feature level 9: whether to save or discard the memory of a virtual machine.
    #[serde(default, skip_serializing_if = "Memory::is_usual")]
    #[serde(rename = "memory")]
    pub memory_action: Memory,
}

impl Run {
    /// Returns the initial value for an instance that was just created.
    pub fn stopped() -> Self {
        Run {
            intent: Intent::Stopped,
            request_number: 0,
            start_number: 0,
            stop_mode: StopMode::default(),
            memory_action: Memory::Usual,
        }
    }
}

/// Where an instance lives. An enum, so that invalid combinations cannot be represented.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// No owner yet. `refusal` says why the scheduler found none, if it has tried.
    Unplaced {
        #[serde(rename = "refused")]
        refusal: Option<Reason>,
    },
    /// Placed on `node`. Only that agent may run the instance, and only under this epoch.
    On { node: NodeId, epoch: Epoch },
    /// Moving to another member, or to another pool on the same one. The guest runs during the move only in a live
    /// migration (see [`Live`]).
    Moving(Box<Move>),
}

/// Changes that a move makes to an instance, besides its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovePlan {
    /// The member or group of members on which the user wants the instance to be placed after the move.
    #[serde(rename = "target")]
    pub placement_target: PlacementTarget,
    pub project: ProjectName,
    pub name: InstanceName,
    pub spec: Spec,
}

/// A move in progress. The source remains the owner until the move is committed; after an abort nothing has changed.
///
/// ```text
///  user Move -> leader AssignMove -> target pulls the volume, stamped `target_epoch` -> target CommitMove
///                      |                     |
///                      +-- no member fits    +-- cannot pull, member lost ---> AbortMove: nothing has changed
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub from: NodeId,
    /// Epoch of the source.
    pub epoch: Epoch,
    /// `None` until the leader has chosen a member.
    pub to: Option<NodeId>,
    /// Epoch of the target. Unique to each attempt, so data left by an earlier attempt is never mistaken for this
    /// one's.
    #[serde(rename = "landing")]
    pub target_epoch: Epoch,
    pub plan: MovePlan,
    /// The progress of a live migration or a failover. `None` for the move of a stopped instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<Live>,
}

impl Move {
    /// Returns the stage of a live migration or a failover; `None` for the move of a stopped instance.
    pub fn stage(&self) -> Option<LiveStage> {
        self.live.map(|live| live.stage)
    }

    /// Returns the error for any other operation on the instance during the move.
    pub(crate) fn busy_error(&self, name: &InstanceName) -> Rejected {
        Rejected::Busy(format!("instance {name} is being moved"))
    }
}

impl Placement {
    /// Returns the owner, if the instance has one.
    pub fn owner(&self) -> Option<(NodeId, Epoch)> {
        match self {
            Placement::Unplaced { .. } => None,
            Placement::On { node, epoch } => Some((*node, *epoch)),
            Placement::Moving(current_move) => Some((current_move.from, current_move.epoch)),
        }
    }

    /// Whether the instance is placed on `node`, or is moving to it.
    pub fn is_on_or_moving_to(&self, node: NodeId) -> bool {
        self.owner().is_some_and(|(owner, _)| owner == node) || self.moving_to(node).is_some()
    }

    /// Whether the owner's agent keeps the guest in its desired run state. During a move, the agent does so only in the
    /// precopy of a live migration.
    pub fn is_supervised(&self) -> bool {
        match self {
            Placement::Unplaced { .. } => false,
            Placement::On { .. } => true,
            Placement::Moving(current_move) => current_move.stage() == Some(LiveStage::Copying),
        }
    }

    /// Returns the move in progress, if its destination is `node`.
    pub fn moving_to(&self, node: NodeId) -> Option<&Move> {
        self.current_move().filter(|m| m.to == Some(node))
    }

    /// Returns the move in progress.
    pub fn current_move(&self) -> Option<&Move> {
        match self {
            Placement::Moving(current_move) => Some(current_move),
            Placement::Unplaced { .. } | Placement::On { .. } => None,
        }
    }
}

/// A user's request to restore the instance from a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub snapshot: SnapshotId,
    /// The [`Run::request_number`] that was assigned to this restore. The restore has ended once the owner reports that
    /// number.
    #[serde(rename = "request")]
    pub request_number: u64,
}

/// State of the operations on an instance other than starting and stopping it: restores, rebuilds, moves, refreshes,
/// evacuations and failover.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingWork {
    /// Last restore that was requested, done or not.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restore")]
    pub last_restore: Option<Restore>,
    /// Configuration before the restore in progress. The instance reverts to it if the restore fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "former_spec")]
    pub spec_before_restore: Option<Box<Spec>>,
    /// Why the last restore failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restore_failed")]
    pub restore_failure: Option<String>,
    /// Highest epoch ever assigned to a move or a rebuild, committed or not.
    #[serde(rename = "landings")]
    pub highest_epoch: Epoch,
    /// The epoch that a rebuild gives to the new root file system, which replaces that of an earlier epoch.
    #[serde(rename = "remake", skip_serializing_if = "Option::is_none")]
    pub rebuild_epoch: Option<Epoch>,
    /// The root file system that the rebuild in progress will replace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_root: Option<Box<FormerRoot>>,
    /// Epoch of the root volume, if it is lower than the owner's epoch because a rebuild has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "kept_root")]
    pub kept_root_epoch: Option<Epoch>,
    /// Why the last move failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "move_failed")]
    pub move_failure: Option<Reason>,
    /// Refresh in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refresh: Option<Box<Refresh>>,
    /// Why the last refresh failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "refresh_failed")]
    pub refresh_failure: Option<String>,
    /// Evacuation of the instance, while it is evacuated or about to be.
    #[serde(rename = "trip", skip_serializing_if = "Option::is_none")]
    pub evacuation: Option<Evacuation>,
    /// The epoch for which the owner's lease guard covers this instance: the guard kills the guest when the owner's
    /// lease ends, so that another member may take over.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "guarded")]
    pub lease_guard_epoch: Option<Epoch>,
    /// Epochs of the root volumes that failovers left behind on former owners. These volumes may hold data that was
    /// missing from the standby copy.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "abandoned")]
    pub abandoned_epochs: BTreeSet<Epoch>,
    /// From feature level 10: the other instances of its instance group, while they are moved together.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "moves_with")]
    pub instances_moving_along: BTreeSet<InstanceId>,
    /// From feature level 10: why the instance is on its member.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "placed")]
    pub placement_reason: Option<Box<Placed>>,
    /// From feature level 10: why the leader chose the destination of the move in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "chosen")]
    pub move_target_explanation: Option<String>,
    /// From feature level 11: the resources that the running guest still occupies after its limits were lowered.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "retained")]
    pub retained_resources: Option<Retained>,
}

impl PendingWork {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub id: InstanceId,
    pub project: ProjectName,
    pub name: InstanceName,
    pub created_at: Timestamp,
    pub last_used_at: Timestamp,
    /// Counter of user edits to `spec` or the name.
    pub generation: Generation,
    pub spec: Spec,
    /// Where the user wants the instance to be placed.
    #[serde(rename = "target")]
    pub placement_target: PlacementTarget,
    #[serde(rename = "run")]
    pub desired_run: Run,
    pub placement: Placement,
    pub report: Option<Report>,
    #[serde(rename = "errands", default, skip_serializing_if = "PendingWork::is_empty")]
    pub pending: PendingWork,
}

impl Instance {
    /// Whether the guest is down, or about to be, because of an evacuation and not because its user stopped it.
    pub fn is_down_for_evacuation(&self) -> bool {
        let owner = self.placement.owner().map(|(node, _)| node);
        self.pending
            .evacuation
            .as_ref()
            .is_some_and(|evacuation| evacuation.is_in_progress() || Some(evacuation.origin_member) == owner)
    }

    /// Returns the restore that the owner has not settled yet.
    pub fn pending_restore(&self) -> Option<Restore> {
        let is_unsettled =
            |r: &Restore| self.current_report().is_none_or(|report| report.request_number < r.request_number);
        self.pending.last_restore.filter(is_unsettled)
    }

    /// Whether the root file system exists, according to the owner.
    pub fn has_root_volume(&self) -> bool {
        self.current_report().is_some_and(|report| report.is_root_created)
    }

    /// Returns the last phase that the owner reported under the current epoch, if any.
    pub fn phase(&self) -> Option<Phase> {
        self.current_report().map(|r| r.phase)
    }

    /// Whether the guest is running or frozen, according to the owner.
    pub fn is_running_or_frozen(&self) -> bool {
        self.phase().is_some_and(Phase::is_running_or_frozen)
    }

    /// Whether the guest runs, or is about to.
    pub fn is_running_or_starting(&self) -> bool {
        self.is_running_or_frozen()
            || matches!(self.desired_run.intent, Intent::Running | Intent::Frozen) && !self.is_settled()
    }

    /// Returns the report of the current epoch.
    pub fn current_report(&self) -> Option<&Report> {
        let (_, epoch) = self.placement.owner()?;
        self.report.as_ref().filter(|r| r.epoch == epoch)
    }

    /// Returns the highest epoch that the instance has had, or that was reserved for a move or a rebuild.
    pub(crate) fn latest_epoch(&self) -> Epoch {
        self.placement.owner().map_or(self.pending.highest_epoch, |(_, epoch)| epoch.max(self.pending.highest_epoch))
    }

    /// Whether the owner has settled the user's latest request: it has executed it, or reported that it failed.
    pub fn is_settled(&self) -> bool {
        self.current_report().is_some_and(|r| r.request_number >= self.desired_run.request_number)
    }
}
