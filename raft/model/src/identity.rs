//! Credentials that the cluster accepts: trusted certificates and one-time tokens.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Fingerprint, MemberName, ProjectName, Timestamp, TokenId};

/// Access that a trusted certificate grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateKind {
    Client,
    /// Only `/1.0/metrics`.
    Metrics,
}

/// A trusted certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub fingerprint: Fingerprint,
    pub name: String,
    pub kind: CertificateKind,
    /// PEM.
    pub certificate: String,
    /// Whether access is limited to `projects`.
    pub restricted: bool,
    pub projects: BTreeSet<ProjectName>,
    pub description: String,
}

/// Right granted by redeeming a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    /// The right to join the cluster as a member with this name.
    Join(MemberName),
    /// The right to add a trusted [`Certificate`] with these properties.
    Trust { name: String, kind: CertificateKind, restricted: bool, projects: BTreeSet<ProjectName> },
}

/// A one-time token. Only a hash of its secret is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: TokenId,
    /// SHA-256 of the secret, in lower-case hexadecimal.
    pub secret_hash: Fingerprint,
    pub grant: Grant,
    pub created_at: Timestamp,
    /// `Timestamp::NEVER` for no expiry.
    pub expires_at: Timestamp,
}

impl Token {
    /// Whether the token has expired at `now`.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at != Timestamp::NEVER && now >= self.expires_at
    }
}
