//! TLS connections to a member. A member is identified by the SHA-256 fingerprint of its API certificate, which all
//! members of a cluster share, not by a name or a certificate authority. The pin, the expected fingerprint, comes from
//! a token or is confirmed by the user.
//!
//! Handshake signatures are always verified, so the server proves possession of its key. Only the decision which
//! certificate to accept is customized.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::error::{Error, Result};
use crate::fingerprint::fingerprint;
use crate::identity::Identity;

/// A client configuration that accepts exactly the certificate with this fingerprint.
pub fn pinned_config(pin: &str, identity: Option<&Identity>) -> Result<ClientConfig> {
    let pin = pin.to_ascii_lowercase();
    if pin.len() != 64 || !pin.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(Error::Invalid(format!("{pin:?} is not a certificate fingerprint (64 hex digits)")));
    }
    config(AcceptedCertificate::Pin(pin), identity)
}

/// A client configuration that accepts any certificate, and stores it in `presented_certificate`. Use it only to show
/// the certificate to the user.
pub(crate) fn recording_config(
    presented_certificate: Arc<Mutex<Option<CertificateDer<'static>>>>,
) -> Result<ClientConfig> {
    config(AcceptedCertificate::Any(presented_certificate), None)
}

fn config(accepted_certificate: AcceptedCertificate, identity: Option<&Identity>) -> Result<ClientConfig> {
    let provider = basalt_tls::provider();
    let verifier = Arc::new(Verifier { accepted_certificate, provider: provider.clone() });
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(|e| Error::Invalid(format!("TLS: {e}")))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    match identity {
        None => Ok(builder.with_no_client_auth()),
        Some(identity) => builder
            .with_client_auth_cert(identity.chain(), identity.key())
            .map_err(|e| Error::Invalid(format!("client certificate: {e}"))),
    }
}

#[derive(Debug)]
enum AcceptedCertificate {
    /// Only the certificate with this fingerprint.
    Pin(String),
    /// Any certificate, which is recorded here.
    Any(Arc<Mutex<Option<CertificateDer<'static>>>>),
}

#[derive(Debug)]
struct Verifier {
    accepted_certificate: AcceptedCertificate,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.accepted_certificate {
            AcceptedCertificate::Pin(pin) if fingerprint(end_entity) == *pin => Ok(ServerCertVerified::assertion()),
            AcceptedCertificate::Pin(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
            AcceptedCertificate::Any(presented_certificate) => {
                *presented_certificate.lock() = Some(end_entity.clone().into_owned());
                Ok(ServerCertVerified::assertion())
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
