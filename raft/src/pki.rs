//! Keys and certificates: the cluster's CA, the API certificate that all members share, and one certificate per node.
//!
//! ```text
//!   CA (one per cluster, P-256) --signs--> node certificates: SAN node-<id>.basalt.internal, client and server
//!   API certificate: self-signed, the same on every member, trusted by clients through its fingerprint
//! ```
//! Node-to-node traffic accepts only certificates of this CA, over TLS 1.3 only ([`crate::tls`]). A signing request
//! contributes only the public key: the signer decides the names, and ignores those in the request.

use basalt_model::ca_rotation::Authority;
use basalt_model::secrets::Secrets;
use basalt_model::{Fingerprint, MemberName, NodeId};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use time::{Duration, OffsetDateTime};

/// Why a key or certificate cannot be created or used. `subject` names the key or certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot make {subject}")]
    Make { subject: &'static str, source: rcgen::Error },
    #[error("the signing request is not acceptable")]
    Request(#[source] rcgen::Error),
    #[error("{subject} is not a single certificate or key in PEM format")]
    Pem { subject: &'static str },
    #[error("TLS cannot be set up with {subject}: {why}")]
    Tls { subject: &'static str, why: String },
}

/// A key and its certificate, as PEM. `Debug` never shows the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAndCertificate {
    pub key: String,
    pub certificate: String,
}

impl std::fmt::Debug for KeyAndCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyAndCertificate").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

/// Validity of certificates. It can be long, because Basalt does not rely on expiry to revoke access: it refuses a
/// removed member by its id, and a removed client by its fingerprint.
const VALIDITY_YEARS: i64 = 20;
/// How far the start of a certificate's validity lies in the past, because the clocks of new hosts may be behind.
const BACKDATE: Duration = Duration::days(2);

/// Makes all keys of a new cluster. `api_names` are DNS names and addresses for the API certificate.
pub fn make_secrets(cluster_id: uuid::Uuid, api_names: &[String]) -> Result<Secrets, Error> {
    let ca = make_ca(cluster_id)?;
    let api_certificate = make_api_certificate(api_names)?;
    Ok(Secrets {
        ca_certificate: ca.certificate,
        ca_key: ca.key,
        api_certificate: api_certificate.certificate,
        api_key: api_certificate.key,
        ..Secrets::default()
    })
}

/// Makes the CA of a cluster.
pub fn make_ca(cluster_id: uuid::Uuid) -> Result<Authority, Error> {
    let to_error = |source| Error::Make { subject: "the cluster's CA", source };
    let key = new_key("the cluster's CA")?;
    let mut params = certificate_params(Vec::new(), &format!("Basalt cluster {cluster_id}")).map_err(to_error)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(to_error)?;
    Ok(Authority { key: key.serialize_pem(), certificate: certificate.pem() })
}

/// Creates the self-signed API certificate. It gets at least one DNS name, because clients written in Go check only DNS
/// names.
pub fn make_api_certificate(names: &[String]) -> Result<KeyAndCertificate, Error> {
    let to_error = |source| Error::Make { subject: "the API certificate", source };
    let key = new_key("the API certificate")?;
    let mut names = names.to_vec();
    if !names.iter().any(|n| n.parse::<std::net::IpAddr>().is_err()) {
        names.push("basalt.internal".to_owned());
    }
    let mut params = certificate_params(names, "Basalt API").map_err(to_error)?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let certificate = params.self_signed(&key).map_err(to_error)?;
    Ok(KeyAndCertificate { key: key.serialize_pem(), certificate: certificate.pem() })
}

/// A node's key, which never leaves the node, and its certificate signing request. Both are in PEM format.
#[derive(Clone)]
pub struct NodeRequest {
    pub key: String,
    pub csr: String,
}

impl std::fmt::Debug for NodeRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeRequest").field("csr", &self.csr).finish_non_exhaustive()
    }
}

/// Makes a node's key and its signing request.
pub fn node_request(name: &MemberName) -> Result<NodeRequest, Error> {
    let to_error = |source| Error::Make { subject: "the node's signing request", source };
    let key = new_key("the node's key")?;
    let params = certificate_params(Vec::new(), name.as_str()).map_err(to_error)?;
    let csr = params.serialize_request(&key).and_then(|r| r.pem()).map_err(to_error)?;
    Ok(NodeRequest { key: key.serialize_pem(), csr })
}

/// Signs a node's request with the cluster's CA; returns the certificate. Only the request's public key is used.
pub fn sign_node(secrets: &Secrets, csr: &str, id: NodeId, name: &MemberName) -> Result<String, Error> {
    let now = OffsetDateTime::now_utc();
    sign_node_with_validity(secrets, csr, id, name, now - BACKDATE, now + Duration::days(365 * VALIDITY_YEARS))
}

/// Makes a new key for a node, with a certificate of `authority`.
pub fn make_node_certificate(authority: &Authority, id: NodeId, name: &MemberName) -> Result<KeyAndCertificate, Error> {
    let request = node_request(name)?;
    let issuer =
        Secrets { ca_certificate: authority.certificate.clone(), ca_key: authority.key.clone(), ..Secrets::default() };
    Ok(KeyAndCertificate { certificate: sign_node(&issuer, &request.csr, id, name)?, key: request.key })
}

pub(crate) fn sign_node_with_validity(
    secrets: &Secrets,
    csr: &str,
    id: NodeId,
    name: &MemberName,
    valid_from: OffsetDateTime,
    valid_until: OffsetDateTime,
) -> Result<String, Error> {
    let to_error = |source| Error::Make { subject: "the node's certificate", source };
    let request = CertificateSigningRequestParams::from_pem(csr).map_err(Error::Request)?;
    let ca_key = KeyPair::from_pem(&secrets.ca_key).map_err(to_error)?;
    let issuer = Issuer::from_ca_cert_pem(&secrets.ca_certificate, ca_key).map_err(to_error)?;
    let mut params = certificate_params(vec![node_dns_name(id)], name.as_str()).map_err(to_error)?;
    params.not_before = valid_from;
    params.not_after = valid_until;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(&request.public_key, &issuer).map_err(to_error)?.pem())
}

/// SHA-256 over the DER form of a certificate.
pub fn fingerprint_of_der(der: &[u8]) -> Fingerprint {
    use std::fmt::Write;
    let hex = Sha256::digest(der).iter().fold(String::with_capacity(64), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("writing to a String cannot fail");
        hex
    });
    Fingerprint::new(hex).expect("64 lower-case hexadecimal digits are a fingerprint")
}

/// SHA-256 over the DER form of a certificate in PEM format.
pub fn fingerprint(pem: &str) -> Result<Fingerprint, Error> {
    Ok(fingerprint_of_der(&parse_certificate(pem, "the certificate")?))
}

fn node_dns_name(id: NodeId) -> String {
    format!("node-{id}.basalt.internal")
}

/// The name that a node's certificate is verified against: the caller decides which node it expects.
pub fn node_server_name(id: NodeId) -> ServerName<'static> {
    ServerName::try_from(node_dns_name(id)).expect("a DNS name of letters, digits and dots")
}

pub(crate) fn parse_certificate(pem: &str, description: &'static str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::Pem { subject: description })
}

fn new_key(description: &'static str) -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|source| Error::Make { subject: description, source })
}

fn certificate_params(names: Vec<String>, common_name: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Basalt");
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = OffsetDateTime::now_utc();
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(365 * VALIDITY_YEARS);
    Ok(params)
}

#[cfg(test)]
mod tests;
