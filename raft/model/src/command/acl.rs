//! Commands that change network access control lists. An `AclKey` identifies a list by its project and its name.

use serde::{Deserialize, Serialize};

use super::Expect;
use crate::acl::Acl;
use crate::{AclKey, AclName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclCommand {
    /// Creates or replaces a list. `expect` says whether it must exist, and with which generation.
    Put {
        acl: Box<Acl>,
        expect: Expect,
    },
    Rename {
        name: AclKey,
        to: AclName,
    },
    Remove(AclKey),
}
