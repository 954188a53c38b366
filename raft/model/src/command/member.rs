//! Commands that change members and cluster groups.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::evacuation::Order;
use crate::member::{Announcement, Duty, Group, Health, Member, PlannedMembers, Role};
use crate::{Fingerprint, GroupName, MemberName, NodeId, Timestamp, TokenId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberCommand {
    /// Redeems `token` and admits `member`, whose id must be the next unused member id.
    Join {
        token: TokenId,
        secret_hash: Fingerprint,
        member: Box<Member>,
        at: Timestamp,
    },
    /// Facts that a member's agent announces about its host.
    Announce {
        id: NodeId,
        announcement: Box<Announcement>,
    },
    Update {
        id: NodeId,
        failure_domain: String,
        description: String,
        groups: BTreeSet<GroupName>,
        config: BTreeMap<String, String>,
        /// From feature level 2. `None` leaves the roles unchanged.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        roles: Option<BTreeSet<Role>>,
    },
    Rename {
        id: NodeId,
        name: MemberName,
    },
    /// Sets whether the member is active or evacuated.
    SetDuty {
        id: NodeId,
        duty: Duty,
    },
    /// Records the health of a member, as the leader has determined it.
    SetHealth {
        id: NodeId,
        health: Health,
    },
    /// Removes a member. Without `force`, the member must hold no instances and, from feature level 9, must not hold
    /// the only copy of any image. With `force`, the records of such instances and images are deleted.
    Remove {
        id: NodeId,
        force: bool,
    },
    AddGroup(Group),
    UpdateGroup {
        name: GroupName,
        description: String,
        /// `None` keeps the current members.
        members: Option<BTreeSet<MemberName>>,
        /// From feature level 10. `None` keeps the current configuration.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        config: Option<BTreeMap<String, String>>,
    },
    RenameGroup {
        name: GroupName,
        to: GroupName,
    },
    RemoveGroup(GroupName),
    /// From feature level 2: orders the evacuation of a member, or its restore, which brings the evacuated instances
    /// back. Marks the member as evacuated or active.
    #[serde(rename = "Order")]
    OrderEvacuationOrRestore {
        id: NodeId,
        order: Order,
        /// From feature level 11: the member to which each instance moves, if the user has confirmed a plan of the
        /// moves.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        #[serde(rename = "planned")]
        planned_members: PlannedMembers,
    },
    /// From feature level 2: the leader has completed the evacuation or restore that was ordered at the time
    /// `ordered_at`.
    OrderDone {
        id: NodeId,
        #[serde(rename = "at")]
        ordered_at: Timestamp,
    },
}
