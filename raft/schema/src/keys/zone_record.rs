//! Keys of records of network zones.

use super::check::TEXT;
use super::{Family, table};

// Each key: constant and type = name, accepted values, default, help text. The flag `live` marks a key whose changes
// take effect without a restart. The type `Family` stands for all keys that match a pattern with `*`.
table! {
    "network_zone_record", "Records of network zones", "Set with `basalt network zone record set ZONE RECORD`.";

    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
