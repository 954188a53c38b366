//! Replacement of the cluster's CA, and of the key and the certificate of every member.
//!
//! Each member passes through the [`Stage`]s, and enters one only after all members have reported the one before. So any
//! two members trust each other at every moment, however long one of them is down in between. The new CA and the new
//! certificates replace the old ones in the state with the last report.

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

/// What a member has done, and has on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// It trusts both CAs, and has a new key with a certificate of the new CA.
    Prepared,
    /// It knows the new certificates of all members.
    Informed,
    /// It presents its new certificate.
    Switched,
    /// It trusts only the new CA.
    Retired,
}

/// The progress of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    /// Its new certificate.
    pub fingerprint: Fingerprint,
    pub certificate: String,
}

/// A rotation that has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub authority: Authority,
    pub members: BTreeMap<NodeId, Progress>,
}

impl Rotation {
    /// Returns the stage that all of these members have reached; `None` if one of them is not prepared.
    pub fn common_stage<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> Option<Stage> {
        members.map(|id| self.members.get(id).map(|progress| progress.stage)).min().flatten()
    }
}
