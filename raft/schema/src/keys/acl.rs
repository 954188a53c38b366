//! Keys of access control lists.

use super::check::TEXT;
use super::{Family, table};

table! {
    "network_acl", "Access control lists", "Set with `basalt network acl set ACL`.";

    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
