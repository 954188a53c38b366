//! TLS configuration of the public listener, which serves the API, and of the separate listener for browsers. A client
//! of the public listener may present any certificate, even a self-signed one. The handshake proves that the client
//! holds the certificate's key, and [`crate::auth`] decides by the fingerprint whether to trust the certificate.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};

/// Protocol with which an ACME authority asks for the answer to its challenge (RFC 8737).
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// Reason why a TLS configuration could not be created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the certificate or its key is not readable PEM")]
    Pem(#[source] rustls::pki_types::pem::Error),
    #[error("the certificate cannot be served with this key")]
    Config(#[source] rustls::Error),
}

/// Accepts any client certificate, or none, and verifies that its holder signed the handshake.
#[derive(Debug)]
struct AnyClientVerifier {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for AnyClientVerifier {
    fn offer_client_auth(&self) -> bool {
        true
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // Trust is decided by fingerprint, per request. The handshake checks only possession of the key (below).
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the configuration of the public listener: TLS 1.2 and 1.3, HTTP/1.1, any client certificate.
///
/// # Errors
/// The PEM texts cannot be parsed, or the key does not belong to the certificate.
pub fn public_config(certificate_pem: &str, key_pem: &str) -> Result<Arc<ServerConfig>, Error> {
    let (chain, key) = parse_pem(certificate_pem, key_pem)?;
    let provider = basalt_tls::server_provider();
    let verifier = Arc::new(AnyClientVerifier { algorithms: provider.signature_verification_algorithms });
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(Error::Config)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(Error::Config)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The certificate for browsers, and the one that answers an ACME challenge.
#[derive(Debug)]
struct WebCertificates {
    site_certificate: Arc<CertifiedKey>,
    challenge: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for WebCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_acme_validation = hello.alpn().is_some_and(|protocols| protocols.eq([ACME_PROTOCOL]));
        if is_acme_validation { self.challenge.clone() } else { Some(self.site_certificate.clone()) }
    }
}

/// Returns the configuration of the listener for browsers, which asks for no client certificate. `challenge` is the
/// certificate and the key for connections with the protocol [`ACME_PROTOCOL`].
///
/// # Errors
/// The PEM texts cannot be parsed, or the key does not belong to the certificate.
pub fn web_config(
    certificate_pem: &str,
    key_pem: &str,
    challenge: Option<(&str, &str)>,
) -> Result<Arc<ServerConfig>, Error> {
    let provider = basalt_tls::server_provider();
    let (chain, key) = parse_pem(certificate_pem, key_pem)?;
    let site_certificate = Arc::new(CertifiedKey::from_der(chain, key, &provider).map_err(Error::Config)?);
    let challenge = challenge.map(|(certificate, key)| {
        let (chain, key) = parse_pem(certificate, key)?;
        // `CertifiedKey::from_der` cannot be used here. It parses the certificate to compare it with the key, and the
        // parser rejects the critical X.509 extension that an ACME challenge certificate contains.
        Ok(Arc::new(CertifiedKey::new(chain, provider.key_provider.load_private_key(key).map_err(Error::Config)?)))
    });
    let challenge = challenge.transpose()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(Error::Config)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(WebCertificates { site_certificate, challenge }));
    config.alpn_protocols = vec![b"http/1.1".to_vec(), ACME_PROTOCOL.to_vec()];
    Ok(Arc::new(config))
}

fn parse_pem(certificate: &str, key: &str) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), Error> {
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<_, _>>().map_err(Error::Pem)?;
    Ok((chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(Error::Pem)?))
}
