//! Commands that change trusted certificates and one-time tokens.

use serde::{Deserialize, Serialize};

use crate::identity::{Certificate, Token};
use crate::{Fingerprint, Timestamp, TokenId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityCommand {
    AddToken(Token),
    RevokeToken(TokenId),
    /// Redeems a trust token, the one-time token with which a new client registers: consumes the token and trusts the
    /// client's `certificate` in one step.
    RedeemTrust {
        token: TokenId,
        secret_hash: Fingerprint,
        certificate: Box<Certificate>,
        at: Timestamp,
    },
    AddCertificate(Certificate),
    UpdateCertificate(Certificate),
    RemoveCertificate(Fingerprint),
    /// Drops tokens that expired before `at`.
    DropExpired {
        at: Timestamp,
    },
    /// Replaces a certificate by another one of the same client, which keeps its name and rights.
    ReplaceCertificate {
        #[serde(rename = "old")]
        old_fingerprint: Fingerprint,
        #[serde(rename = "new")]
        new_fingerprint: Fingerprint,
        /// The new certificate, as PEM.
        certificate: String,
    },
    /// From feature level 11: sets an expiry on tokens that have none, such as those that release 0.1.0 created.
    #[serde(rename = "LimitTokens")]
    SetMissingTokenExpiry {
        expires_at: Timestamp,
    },
}
