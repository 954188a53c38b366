//! Where a user wants an instance to be placed.

use serde::{Deserialize, Serialize};

use crate::{GroupName, MemberName};

/// Members on which an instance may be placed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum PlacementTarget {
    /// The member that fits best.
    #[default]
    Any,
    /// This member.
    Member(MemberName),
    /// Any member of this group.
    Group(GroupName),
}
