//! Configuration keys of cluster groups, which are named sets of members.
//!
//! Each entry of the table gives the key's constant and type, its name, its accepted values, its default as the manual
//! shows it, and its help text. `since` is the feature level from which the key is known, and `live` means that a
//! change takes effect at once. A `Family` stands for all keys that match a pattern.

use std::collections::BTreeMap;

use super::check::{CPU_FLAGS, CPU_MODEL, TEXT};
use super::{Family, OptionalKey, table};
use crate::level::LEVEL_10;

table! {
    "cluster_group", "Cluster groups", "Set with `basalt cluster group edit GROUP`.";

    CPU_BASELINE: OptionalKey<String> = "instances.vm.cpu.x86_64.baseline", CPU_MODEL, "what all members support",
        "QEMU CPU model whose features VMs get at most, from their next boot. With host, they get those of their \
         member.", since(LEVEL_10);
    CPU_BASELINE_FLAGS: OptionalKey<BTreeMap<String, bool>> = "instances.vm.cpu.x86_64.flags", CPU_FLAGS, "",
        "CPU features to add to the baseline or, with a minus sign, to remove from it.", since(LEVEL_10);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_10);
}
