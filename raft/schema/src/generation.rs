//! Version, generation and epoch counters, and the preconditions and timestamps that commands contain.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next value.
            pub fn next(self) -> Self {
                $name(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter!(
    /// Version of the replicated state: the Raft log index of the last applied change.
    Version
);
counter!(
    /// Counter of user edits to an object's configuration, for compare-and-set with `If-Match`.
    Generation
);
counter!(
    /// Counter of an instance's ownership changes. It serves as a fencing token: a request or report with an older
    /// epoch is refused. It is recorded with volumes, in the runtime directories of guests, and in reports.
    Epoch
);

/// Required state of an object before a command creates or replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// The object must not exist.
    Absent,
    /// The object must exist, and have this generation if one is given.
    Present(Option<Generation>),
}

impl Version {
    /// A forced recovery of the state, as after the loss of the majority, skips at least this many versions.
    pub const RECOVERY_GAP: u64 = 10_000_000;

    /// Whether the state may have been recovered by force since it had the version `earlier`.
    pub fn may_be_recovered_since(self, earlier: Version) -> bool {
        self.0.saturating_sub(earlier.0) >= Self::RECOVERY_GAP
    }
}

/// Microseconds since 1970-01-01 UTC, chosen by the proposer of a command. Zero means "never".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// "Never": the API shows it as Go's zero time, `0001-01-01T00:00:00Z`.
    pub const NEVER: Timestamp = Timestamp(0);

    /// Whole seconds since 1970.
    pub fn secs(self) -> u64 {
        self.0 / 1_000_000
    }

    /// Returns this time plus `seconds`.
    pub fn plus_secs(self, seconds: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(seconds.saturating_mul(1_000_000)))
    }
}
