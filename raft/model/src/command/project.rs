//! Commands that change projects.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::project::{Project, TrafficExcess};
use crate::{Generation, ProjectName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProjectCommand {
    Add(Project),
    Update {
        name: ProjectName,
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        description: String,
        config: BTreeMap<String, String>,
    },
    Rename {
        name: ProjectName,
        to: ProjectName,
    },
    Remove(ProjectName),
    /// From feature level 10: records that a project has reached its monthly limit of network traffic. When the month
    /// is over, an `excess` of `None` clears that record.
    #[serde(rename = "SetTraffic")]
    SetTrafficExcess {
        name: ProjectName,
        #[serde(rename = "expect")]
        expected_generation: Generation,
        #[serde(rename = "crossing")]
        excess: Option<TrafficExcess>,
    },
}
