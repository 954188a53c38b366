//! Devices of type `tpm`.

use basalt_schema::engine::Ability;
use basalt_schema::keys::tpm::TYPE;

use super::Need;

/// Only engines that make up hardware have disks of their own for their guests, and a TPM.
pub(super) const EMULATED: Need =
    Need { ability: Ability::Drives, key: TYPE.name(), refusal: "only virtual machines can have a TPM" };
