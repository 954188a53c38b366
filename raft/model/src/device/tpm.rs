//! Devices of type `tpm`.

use basalt_schema::engine::Ability;
use basalt_schema::keys::tpm::TYPE;

use super::Requirement;

/// A TPM needs an engine that emulates hardware. Those are the same engines that can attach drives.
pub(super) const TPM_REQUIREMENT: Requirement =
    Requirement { ability: Ability::Drives, config_key: TYPE.name(), advice: "only virtual machines can have a TPM" };
