//! Keys of devices of type `tpm`.
//!
//! Each entry has the constant, its type, the key, the accepted values, the default and the help. `LINE` accepts text
//! without line breaks. `live` means that a change affects a running guest at once. `since` is the feature level from
//! which the key is known. A `Family` is a set of keys with a wildcard.

use super::check::{LINE, TEXT, one_of};
use super::{Family, OptionalKey, table};
use crate::level::LEVEL_9;

table! {
    "device-tpm", "TPMs",
    "Devices of type tpm: `basalt config device set INSTANCE DEVICE`. A virtual machine has at most one, a TPM 2.0.";

    PATH: OptionalKey<String> = "path", LINE, "", "Has no effect: LXD and Incus use it for containers.",
        since(LEVEL_9);
    PATHRM: OptionalKey<String> = "pathrm", LINE, "", "Has no effect, like path.", since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["tpm"]), "", "Identifies the device as a TPM.",
        since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
}
