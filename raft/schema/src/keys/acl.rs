//! Configuration keys of network access control lists (ACLs).

use super::check::TEXT;
use super::{Family, table};

// The first line has the object's name, the title of its documentation, and how to set its keys. Each entry has the
// constant and its type, the key, the accepted values, the default, the help text, and flags. A `Family` is all keys
// that match a pattern, and `live` means that a change takes effect without a restart.
table! {
    "network_acl", "Access control lists", "Set with `basalt network acl set ACL`.";

    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
