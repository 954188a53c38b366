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
    /// From feature level 10: records that a project has reached its traffic limit. An `excess` of `None` clears that
    /// record when the month is over.
    #[serde(rename = "SetTraffic")]
    SetTrafficExcess {
        name: ProjectName,
        #[serde(rename = "expect")]
        expected_generation: Generation,
        #[serde(rename = "crossing")]
        excess: Option<TrafficExcess>,
    },
}
