//! Configuration keys of network forwards. On a bridge network, a forward is active on each member that has the listen
//! address.
//!
//! Each entry gives the key's constant and type, its name, the check of its values, its default and its description.
//! `live` means that a change takes effect without a restart. A `Family` is a set of keys with a common prefix.

use std::net::IpAddr;

use super::check::{ADDRESSES, TEXT};
use super::{Family, OptionalKey, table};

table! {
    "network_forward", "Forwards",
    "Set with `basalt network forward set NETWORK ADDRESS`. On a logical network, a forward listens on an uplink \
     address. On a bridge network, it works on the member that has the address on an interface, such as `lo`. It \
     reaches instances on other members if the bridge spans the cluster.";

    TARGET_ADDRESS: OptionalKey<Vec<IpAddr>> = "target_address", ADDRESSES, "none",
        "Default target for traffic that matches none of the forward's ports.", live;
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
