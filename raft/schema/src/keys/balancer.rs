//! Keys of load balancers.

use super::check::{BOOL, TEXT, number};
use super::{Family, Key, table};

// Each entry: constant, name, value format, default and description. `live`: a change takes effect at once. A `Family`
// is all keys that match a pattern. The first line has the table's name in the API, its title and its introduction.
table! {
    "network_load_balancer", "Load balancers", "Set with `basalt network load-balancer set NETWORK ADDRESS`.";

    HEALTHCHECK: Key<bool> = "healthcheck", BOOL, "false", "Whether unresponsive backends are left out of load balancing.", live;
    HEALTHCHECK_FAILURE_COUNT: Key<u64> = "healthcheck.failure_count", number(1, 100), "3",
        "Number of failed checks after which a backend is excluded.", live;
    HEALTHCHECK_INTERVAL: Key<u64> = "healthcheck.interval", number(1, 3600), "10", "Seconds between checks.", live;
    HEALTHCHECK_SUCCESS_COUNT: Key<u64> = "healthcheck.success_count", number(1, 100), "3",
        "Number of successful checks after which a backend is included again.", live;
    HEALTHCHECK_TIMEOUT: Key<u64> = "healthcheck.timeout", number(1, 3600), "30",
        "Timeout of a check, in seconds.", live;
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
