//! Keys of address sets.

use super::check::TEXT;
use super::{Family, table};

table! {
    "network_address_set", "Address sets", "Set with `basalt network address-set set SET`.";

    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
