//! Devices of type `tpm`.

use basalt_schema::engine::Ability;
use basalt_schema::keys::tpm::TYPE;

use super::Requirement;

/// What a TPM device requires of the instance's engine: the engine must emulate hardware. No separate ability exists
/// for that, so `Ability::Drives` (attaching virtual drives) is used, which exactly those engines have. If the engine
/// lacks the ability, the error names `config_key` and includes `advice`.
pub(super) const TPM_REQUIREMENT: Requirement =
    Requirement { ability: Ability::Drives, config_key: TYPE.name(), advice: "only virtual machines can have a TPM" };
