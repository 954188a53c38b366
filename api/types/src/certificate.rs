//! Trusted certificates, and tokens that add one.

use serde::{Deserialize, Serialize};

/// A trusted certificate.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Certificate {
    pub fingerprint: String,
    /// The certificate in PEM format.
    pub certificate: String,
    pub name: String,
    /// `client` or `metrics`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether access is limited to `projects`.
    pub restricted: bool,
    pub projects: Vec<String>,
    pub description: String,
}

/// `POST /1.0/certificates`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "CertificatePost"))]
#[serde(default)]
pub struct Post {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// The certificate to trust, as base64 of its DER form. If absent, the connection's client certificate is added.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    /// A trust token, under the name that older clients use.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub trust_token: String,
    /// Request a token instead of adding a certificate.
    pub token: bool,
    pub restricted: bool,
    pub projects: Vec<String>,
    pub description: String,
}

/// `PUT` of a certificate; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "CertificatePut"))]
#[serde(default)]
pub struct Put {
    pub name: Option<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub restricted: Option<bool>,
    pub projects: Option<Vec<String>>,
    pub certificate: Option<String>,
    pub description: Option<String>,
}

/// A trust token. Users pass it on as the base64 form of this JSON.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "CertificateAddToken"))]
#[serde(default)]
pub struct AddToken {
    pub client_name: String,
    /// The fingerprint of the cluster's server certificate.
    pub fingerprint: String,
    /// The addresses of the cluster's members.
    pub addresses: Vec<String>,
    pub secret: String,
    pub expires_at: String,
}
