//! Configuration keys of address sets.
//!
//! A row of the table gives the key's name, its accepted values, its default and its help. A `Family` is all keys that
//! match a pattern. `live` means that a change takes effect without a restart.

use super::check::TEXT;
use super::{Family, table};

table! {
    "network_address_set", "Address sets", "Set with `basalt network address-set set SET`.";

    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
