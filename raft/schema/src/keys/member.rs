//! Configuration keys of members.
//!
//! `table!` begins with the table's name, title and introduction. Each entry then has the constant and its type, the
//! key's name, the format of its value, its default and its description. `live` marks a key whose changes take effect
//! without a restart, and `since` gives the feature level that introduced a key. A `Family` is all keys of a pattern.

use super::check::{LISTEN, TEXT, number, one_of};
use super::{Family, Key, OptionalKey, table};
use crate::level::{LEVEL_9, LEVEL_10};

/// Port of the DNS server for network zones, if `core.dns_address` has no port.
pub const DNS_PORT: u16 = 53;
/// Port for metrics if `core.metrics_address` has no port, as in LXD and Incus.
pub const METRICS_PORT: u16 = 9100;
/// Port for browsers if `core.web_address` has no port.
pub const WEB_PORT: u16 = 443;

table! {
    "cluster", "Members", "Set with `basalt cluster edit MEMBER`.";

    CORE_DNS_ADDRESS: OptionalKey<String> = "core.dns_address", LISTEN, "none",
        "Address on which the member serves network zones to their peers; the default port is 53.", live;
    CORE_METRICS_ADDRESS: OptionalKey<String> = "core.metrics_address", LISTEN, "none",
        "Address on which the member serves /1.0/metrics and nothing else; the default port is 9100.", live,
        since(LEVEL_9);
    CORE_WEB_ADDRESS: OptionalKey<String> = "core.web_address", LISTEN, "none",
        "Address on which the member serves the web console and the API with the web certificate, without client \
         certificates; the default port is 443.", live, since(LEVEL_10);
    SCHEDULER_INSTANCE: Key<&'static str> = "scheduler.instance", one_of(&["all", "group", "manual"]), "all",
        "How instances may be placed here: by the scheduler, only by targeting one of its groups, or only by \
         targeting it by name.", live;
    SCHEDULER_MEMORY_OVERCOMMIT: Key<u64> = "scheduler.memory_overcommit", number(10, 1000), "100",
        "Memory that may be committed to instances, as a percentage of the member's memory. With 150, they are \
         expected to use no more than two thirds of their limits; with 90, a tenth is left to the host.", live,
        since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
