//! Keys that every member holds: those of the cluster's CA and of the API certificate that all members serve.
//!
//! They are part of the replicated state so that any member can sign the certificate of a joining member, and so that a
//! client sees the same certificate on every member. The state, its log and its snapshots are therefore secret: files
//! have mode 0600, directories mode 0700.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ca_rotation::Rotation;

/// Certificates and keys as PEM. `Debug` never shows a key.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Secrets {
    pub ca_certificate: String,
    pub ca_key: String,
    pub api_certificate: String,
    pub api_key: String,
    /// Certificate of the listener for browsers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "web")]
    pub web_certificate: Option<WebCertificate>,
    /// Certificate that answers the pending TLS-ALPN-01 challenge. It is replicated because the ACME server may connect
    /// to any member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_challenge: Option<WebCertificate>,
    /// From feature level 11: the replacement of the CA, while it is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "rotation")]
    pub ca_rotation: Option<Box<Rotation>>,
    /// From feature level 11: the certificates whose PEM text contained a private key, which API clients could
    /// therefore read. Each has a string that identifies the exposed key, so that a warning can stay open until the key
    /// is replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "exposed")]
    pub exposed_keys: BTreeMap<ShownCertificate, String>,
}

/// A certificate that clients can read through the API: the API's own certificate, or the client or CA certificate for
/// connections to OVN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ShownCertificate {
    Api,
    OvnClient,
    OvnAuthority,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

/// A certificate chain and its key, as PEM. `Debug` never shows the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebCertificate {
    pub certificate: String,
    pub key: String,
    /// The domain and the ACME directory with which it was ordered; empty if it was uploaded.
    #[serde(rename = "order")]
    pub acme_order: String,
}

impl fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebCertificate").field("order", &self.acme_order).finish_non_exhaustive()
    }
}
