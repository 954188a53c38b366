//! The current state of an instance's three kinds of protection: failover, standby copies and backups. The server
//! evaluates this state, so that all clients show the same result. LXD and Incus do not have these fields.

use serde::{Deserialize, Serialize};

/// The rating of a protection: `off` if it is not configured, `good`, `unknown` if the member that answers cannot tell,
/// `warning` if it protects less than its configuration requires, and `bad` if it does not protect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VerdictLevel"))]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Off,
    Good,
    #[default]
    Unknown,
    Warning,
    Bad,
}

/// The state of one kind of protection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Verdict {
    pub level: Level,
    /// A few words for a table, such as `Automatic` or `Damaged`.
    pub summary: String,
    /// The cause and the remedy; empty if there is nothing to add.
    pub reason: String,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.summary)?;
        if self.reason.is_empty() { Ok(()) } else { write!(f, ": {}", self.reason) }
    }
}

/// The protection of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Protection {
    /// Whether another member would take over if the instance's member were lost now.
    pub failover: Verdict,
    /// Whether its standby copies exist and are current.
    pub standby: Verdict,
    /// Whether it has a recent scheduled backup that is not known to be damaged.
    pub backup: Verdict,
}

impl Protection {
    /// Returns the verdicts with the names of their fields.
    pub fn verdicts(&self) -> [(&'static str, &Verdict); 3] {
        [("failover", &self.failover), ("standby", &self.standby), ("backup", &self.backup)]
    }
}
