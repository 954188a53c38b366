//! The source and the target of a copy or move of a volume.

use crate::cmd::remote_copy::Mode;
use anyhow::Result;
use clap::Args;
use std::fmt;
use std::str::FromStr;

/// `POOL/VOLUME`, and for the source of a copy also `POOL/VOLUME/SNAPSHOT`.
#[derive(Debug, Clone)]
pub(crate) struct PoolVolume {
    /// Includes the `REMOTE:` prefix in a copy or move between clusters.
    pub(super) pool: String,
    /// `VOLUME` or `VOLUME/SNAPSHOT`.
    pub(super) name: String,
}

impl FromStr for PoolVolume {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('/') {
            Some((pool, name)) if !pool.is_empty() && !name.is_empty() => {
                Ok(Self { pool: pool.to_owned(), name: name.to_owned() })
            }
            _ => Err("expected POOL/VOLUME, such as default/data".into()),
        }
    }
}

impl fmt::Display for PoolVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool, self.name)
    }
}

#[derive(Debug, Args)]
pub(super) struct TransferArgs {
    /// Source member, if several have a volume of this name
    #[arg(long, value_name = "MEMBER")]
    pub(super) target: Option<String>,
    /// Target member [default: the source member]
    #[arg(long, value_name = "MEMBER")]
    pub(super) destination_target: Option<String>,
    /// Target project
    #[arg(long, value_name = "PROJECT")]
    pub(super) target_project: Option<String>,
    /// Transfer mode, if the target pool is in another cluster
    #[arg(long, value_enum, default_value_t, value_name = "MODE")]
    pub(super) mode: Mode,
}

impl TransferArgs {
    /// Returns ` on MEMBER` for the success message, if the user has chosen a target member.
    pub(super) fn member_suffix(&self) -> String {
        self.destination_target.as_ref().map(|member| format!(" on {member}")).unwrap_or_default()
    }
}
