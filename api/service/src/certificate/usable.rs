//! Refuses client certificates with which the TLS handshake would fail.

use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;

/// Largest RSA key whose signatures the TLS provider verifies, in bits.
const MAX_RSA_BITS: usize = 8192;
const RECREATE_ADVICE: &str = "create another, for example with `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 \
                      -addext extendedKeyUsage=clientAuth`";

/// Returns why a client could not connect with this certificate.
pub(super) fn check(der: &[u8]) -> Result<(), String> {
    let (trailing_data, certificate) =
        X509Certificate::from_der(der).map_err(|_| "is not an X.509 certificate".to_owned())?;
    if !trailing_data.is_empty() {
        return Err("is followed by other data: send only the certificate".into());
    }
    if certificate.version() != X509Version::V3 {
        return Err(format!("is not of X.509 version 3, so its client could not connect: {RECREATE_ADVICE}"));
    }
    if !is_supported(certificate.public_key()) {
        return Err(format!(
            "has a key that is not P-256, P-384, Ed25519, or RSA of at most {MAX_RSA_BITS} bits, so its client could \
             not connect: {RECREATE_ADVICE}"
        ));
    }
    match ParsedCertificate::try_from(&CertificateDer::from(der)) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("cannot be used for TLS ({error}): {RECREATE_ADVICE}")),
    }
}

fn is_supported(key: &SubjectPublicKeyInfo<'_>) -> bool {
    let algorithm = &key.algorithm.algorithm;
    if *algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
        let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        return curve.is_some_and(|curve| curve == OID_EC_P256 || curve == OID_NIST_EC_P384);
    }
    if *algorithm == OID_PKCS1_RSAENCRYPTION {
        return matches!(key.parsed(), Ok(PublicKey::RSA(rsa)) if rsa.key_size() <= MAX_RSA_BITS);
    }
    *algorithm == OID_SIG_ED25519
}
