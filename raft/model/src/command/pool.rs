//! Commands that change storage pools.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::pool::{Pool, PoolStatus};
use crate::{Generation, NodeId, PoolName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolCommand {
    Add(Pool),
    Update {
        name: PoolName,
        /// The generation that the pool must still have, if the change is conditional.
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        description: String,
        config: BTreeMap<String, String>,
    },
    /// Sets keys that apply to one member only.
    SetMemberConfig {
        name: PoolName,
        node: NodeId,
        config: BTreeMap<String, String>,
    },
    /// Records the status of the pool on one member, as that member's agent reports it.
    Status {
        name: PoolName,
        node: NodeId,
        status: PoolStatus,
    },
    Remove(PoolName),
}
