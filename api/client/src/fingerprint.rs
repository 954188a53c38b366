//! Certificate fingerprints, by which members and clients identify each other.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};

use crate::error::{Error, Result};

/// Lower-case hex SHA-256 of a certificate.
pub(crate) fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    Sha256::digest(certificate.as_ref()).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The fingerprint of the first certificate of a PEM text.
pub fn pem_fingerprint(pem: &str) -> Result<String> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map(|certificate| fingerprint(&certificate))
        .map_err(|e| Error::Invalid(format!("server certificate: {e}")))
}
