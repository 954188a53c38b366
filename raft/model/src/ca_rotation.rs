//! Replacement of the cluster's CA, and of the key and the certificate of every member.
//!
//! Each member passes through the [`Stage`]s, and enters a stage only after all members have reported the previous one.
//! Any two members therefore trust each other at all times, however long one of them is down during the rotation. When
//! all members have reported the last stage, the new CA and certificates replace the old ones in the replicated state.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Fingerprint, NodeId};

/// A CA, as PEM. `Debug` never shows the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    pub certificate: String,
    pub key: String,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

/// The stage of the rotation that a member has completed and saved to its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// The member trusts both CAs, and has a new key with a certificate of the new CA.
    Prepared,
    /// The member knows the new certificates of all members.
    Informed,
    /// The member presents its new certificate.
    Switched,
    /// The member trusts only the new CA.
    Retired,
}

/// The progress of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    /// Fingerprint of the member's new certificate.
    pub fingerprint: Fingerprint,
    /// The member's new certificate, as PEM.
    pub certificate: String,
}

/// A rotation in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The new CA.
    #[serde(rename = "authority")]
    pub new_authority: Authority,
    #[serde(rename = "members")]
    pub member_progress: BTreeMap<NodeId, Progress>,
}

impl Rotation {
    /// Returns the stage that all of these members have reached; `None` if one of them is not prepared.
    pub fn common_stage<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> Option<Stage> {
        members.map(|id| self.member_progress.get(id).map(|progress| progress.stage)).min().flatten()
    }
}
