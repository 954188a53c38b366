//! Commands that change profiles.

use serde::{Deserialize, Serialize};

use crate::instance::{Config, Devices};
use crate::profile::Profile;
use crate::{Generation, ProfileName, ProjectName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProfileCommand {
    Add(Profile),
    Update {
        project: ProjectName,
        name: ProfileName,
        /// If set, the command is refused unless the profile still has this generation.
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        description: String,
        config: Config,
        devices: Devices,
    },
    Rename {
        project: ProjectName,
        name: ProfileName,
        to: ProfileName,
    },
    Remove {
        project: ProjectName,
        name: ProfileName,
    },
}
