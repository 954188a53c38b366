//! Commands that change instances.
//!
//! An `Intent` is the run state that the user wants: stopped, running, frozen or deleted. A `MovePlan` holds the
//! project, name and spec that an instance will have after a move. A field `at` holds the proposer's current time.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::evacuation::Evacuation;
use crate::instance::{CopyOf, Instance, Intent, LiveStage, Memory, MovePlan, Report, Spec, StopMode};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::{Epoch, Generation, InstanceId, InstanceName, NodeId, SnapshotId, Timestamp};

/// One step of an evacuation, with the start or stop request that belongs to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvacuationStep {
    /// The instance's evacuation state that the step was planned for. The step is refused if that state has changed.
    #[serde(rename = "expect")]
    pub expected_evacuation: Option<Evacuation>,
    /// Evacuation state after the step.
    #[serde(rename = "to")]
    pub next_evacuation: Option<Evacuation>,
    /// The start or stop request, if any.
    #[serde(rename = "run")]
    pub run_request: Option<(Intent, StopMode)>,
    /// Time of the request.
    pub at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceCommand {
    /// Creates an instance. The proposer generates the id, so a repeated proposal is harmless.
    Create(Box<Instance>),
    /// Assigns the instance to the member that the placement controller chose. `epoch` must be its next epoch.
    Place {
        id: InstanceId,
        node: NodeId,
        epoch: Epoch,
    },
    /// The placement controller found no eligible member; `reason` lists every member and why it was rejected.
    RefusePlacement {
        id: InstanceId,
        reason: Reason,
    },
    UpdateSpec {
        id: InstanceId,
        /// Generation that `spec` is based on; `None` for an unconditional change.
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        spec: Box<Spec>,
    },
    Rename {
        id: InstanceId,
        name: InstanceName,
    },
    /// User request to start, stop, freeze or delete the guest. `restart` starts a fresh guest even if one is running.
    SetRun {
        id: InstanceId,
        intent: Intent,
        restart: bool,
        #[serde(rename = "stop")]
        stop_mode: StopMode,
        at: Timestamp,
    },
    /// Status report from the owner.
    Report {
        id: InstanceId,
        report: Report,
    },
    /// Removes the record of an instance after its owner has destroyed it. Either its intent is `Deleted`, or it was
    /// deleted while the owner was down.
    Forget {
        id: InstanceId,
        epoch: Epoch,
    },
    /// Sets `volatile.*` keys that the owner's agent determined: facts about the host, not the user's intent.
    SetVolatile {
        id: InstanceId,
        epoch: Epoch,
        /// The keys to set (`Some`) or remove (`None`).
        #[serde(rename = "set")]
        changes: BTreeMap<String, Option<String>>,
    },
    /// Restores the instance from a snapshot, including its `spec`. A running guest is stopped as `stop_mode` says, and
    /// started again afterwards. From level 9, a restore that fails changes nothing.
    Restore {
        id: InstanceId,
        snapshot: SnapshotId,
        spec: Box<Spec>,
        #[serde(rename = "stop")]
        stop_mode: StopMode,
    },
    /// Moves a stopped instance, renames it, or both. If the target member `to` is `None`, the leader chooses a member
    /// by the placement target in the plan.
    Move {
        id: InstanceId,
        to: Option<NodeId>,
        plan: Box<MovePlan>,
        /// Generation that the plan is based on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
    },
    /// Assigns the member that the placement controller chose for a move. Here and below, `target_epoch` is the epoch
    /// that the instance will have on the target member.
    AssignMove {
        id: InstanceId,
        #[serde(rename = "landing")]
        target_epoch: Epoch,
        node: NodeId,
    },
    /// Commits the move: the target has all data. This is the only point of no return.
    #[serde(rename = "Landed")]
    CommitMove {
        id: InstanceId,
        #[serde(rename = "landing")]
        target_epoch: Epoch,
        at: Timestamp,
    },
    /// Aborts the move.
    AbortMove {
        id: InstanceId,
        #[serde(rename = "landing")]
        target_epoch: Epoch,
        reason: Reason,
    },
    /// From feature level 2: one step of the evacuation or restore of a member, for one instance.
    #[serde(rename = "Trip")]
    Evacuate {
        id: InstanceId,
        step: Box<EvacuationStep>,
    },
    /// From feature level 2: rebuilds the root file system in place, from the origin in `spec`, such as an image or
    /// another instance. The instance must be stopped.
    #[serde(rename = "Remake")]
    Rebuild {
        id: InstanceId,
        spec: Box<Spec>,
        /// Whether to delete the instance's snapshots; if not set, it must have none. If the origin is another
        /// instance, the snapshots that are copied from it replace the deleted ones.
        #[serde(rename = "snapshots_too")]
        deletes_snapshots: bool,
        at: Timestamp,
        /// Generation that `spec` is based on.
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
    },
    /// From feature level 9: a rebuild has failed, for the reason in `report`, and the instance still has its old root
    /// file system.
    AbortRebuild {
        id: InstanceId,
        report: Report,
    },
    /// From feature level 9: creates an instance whose content comes from another program or server. The proposer
    /// chooses as the owner the member that has the connection to that program or server.
    Import {
        instance: Box<Instance>,
        /// Snapshots that arrive with the content.
        snapshots: Vec<Snapshot>,
    },
    /// From feature level 9: overwrites a stopped instance with the current content of another one.
    Refresh {
        id: InstanceId,
        /// What to copy, including only the snapshots that the instance does not have.
        source: Box<CopyOf>,
        /// Snapshots of the instance that are deleted once it has the new content.
        #[serde(rename = "obsolete")]
        obsolete_snapshots: Vec<SnapshotId>,
        /// Generation of the instance that the request is based on.
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
    },
    /// From feature level 9: overwrites a stopped instance with content from outside the cluster.
    #[serde(rename = "Receive")]
    RefreshFromExternal {
        id: InstanceId,
        /// Number of this request: one more than the instance's last request.
        #[serde(rename = "request")]
        request_number: u64,
        /// Snapshots that arrive with the content.
        snapshots: Vec<Snapshot>,
        /// Snapshots of the instance that are deleted once it has the new content.
        #[serde(rename = "obsolete")]
        obsolete_snapshots: Vec<SnapshotId>,
    },
    /// From feature level 9: moves a running instance to another member. The guest is stopped or paused only for the
    /// cutover.
    MoveRunning {
        id: InstanceId,
        to: Option<NodeId>,
        plan: Box<MovePlan>,
        /// Generation that the plan is based on.
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        /// Time limit for the cutover, in milliseconds; `None` for as short as possible.
        #[serde(rename = "budget_ms")]
        cutover_budget_ms: Option<u64>,
        /// Whether a virtual machine may be shut down and started again if its memory cannot be moved.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_restart: bool,
    },
    /// From feature level 9: advances a live migration to its next stage: the target has nearly all data, or the source
    /// has stopped or paused the guest.
    AdvanceMove {
        id: InstanceId,
        target_epoch: Epoch,
        stage: LiveStage,
    },
    /// From feature level 9: sets the members that keep a standby copy of the instance.
    SetStandbys {
        id: InstanceId,
        nodes: BTreeSet<NodeId>,
    },
    /// From feature level 9: like `SetRun`, for a virtual machine whose memory is saved when it stops, or discarded
    /// when it starts.
    SetRunAndMemory {
        id: InstanceId,
        intent: Intent,
        #[serde(rename = "memory")]
        memory_action: Memory,
        at: Timestamp,
    },
    /// From feature level 9: `Create`, then `Place`. If `node` cannot accept the instance, the instance waits for
    /// the placement controller, as after `Create`.
    CreateOn {
        instance: Box<Instance>,
        node: NodeId,
    },
    /// From feature level 10: like `Import`, for content that is already in a pool. Quotas are not checked.
    Recover {
        instance: Box<Instance>,
        snapshots: Vec<Snapshot>,
    },
    /// From feature level 10: acts as `Place` if `epoch` is the instance's first epoch, and otherwise as
    /// `AssignMove`. It also records the scheduler's explanation, `why`.
    #[serde(rename = "Choose")]
    ChooseMember {
        id: InstanceId,
        epoch: Epoch,
        node: NodeId,
        why: String,
    },
}
