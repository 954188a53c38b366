//! Identities with access to an object.

use serde::{Deserialize, Serialize};

/// One identity with access.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AccessEntry"))]
#[serde(default)]
pub struct Entry {
    /// Id of the identity, such as the fingerprint of a certificate.
    pub identifier: String,
    /// The identity's highest role on the object, such as `admin` or `operator`.
    pub role: String,
    /// `tls`, `oidc`, `local` or `bearer`.
    pub provider: String,
}
