//! TLS settings of the cluster port: both sides present a certificate of the cluster's CA, over TLS 1.3 only. Refused
//! certificates are logged with the reason.

mod handshakes;

use std::sync::Arc;

use basalt_model::Fingerprint;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme};
use tracing::warn;

pub use self::handshakes::{Handshake, Handshakes};
use crate::identity::NodeIdentity;
use crate::pki::{Error, fingerprint_of_der, parse_certificate};

/// ALPN name of the framed protocol that carries Raft log entries and heartbeats. The listener passes a connection that
/// has negotiated this protocol to [`crate::RaftCluster::serve_frames`].
pub const FRAMES_PROTOCOL: &[u8] = b"basalt-raft/1";
const PROTOCOLS: [&[u8]; 3] = [FRAMES_PROTOCOL, b"h2", b"http/1.1"];

/// Settings with which a member accepts other members.
pub fn server_config(identity: &NodeIdentity) -> Result<Arc<ServerConfig>, Error> {
    let tls_error = |subject| move |e: &dyn std::fmt::Display| Error::Tls { subject, why: e.to_string() };
    let inner = WebPkiClientVerifier::builder_with_provider(roots(identity)?, basalt_tls::provider())
        .build()
        .map_err(|e| tls_error("the cluster's CA")(&e))?;
    let (chain, key) = chain_and_key(identity)?;
    let mut config = ServerConfig::builder_with_provider(basalt_tls::server_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| tls_error("TLS 1.3")(&e))?
        .with_client_cert_verifier(Arc::new(LoggingVerifier(inner)))
        .with_single_cert(chain, key)
        .map_err(|e| tls_error("the node's certificate")(&e))?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(Arc::new(config))
}

/// Settings with which a member connects to other members. The TLS server name of a member is that from
/// [`crate::pki::node_server_name`]. No ALPN protocols are set: a client that needs them clones these settings and sets
/// its own.
pub fn client_config(identity: &NodeIdentity) -> Result<Arc<ClientConfig>, Error> {
    let tls_error = |subject| move |e: &dyn std::fmt::Display| Error::Tls { subject, why: e.to_string() };
    let (chain, key) = chain_and_key(identity)?;
    let config = ClientConfig::builder_with_provider(basalt_tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| tls_error("TLS 1.3")(&e))?
        .with_root_certificates(roots(identity)?)
        .with_client_auth_cert(chain, key)
        .map_err(|e| tls_error("the node's certificate")(&e))?;
    Ok(Arc::new(config))
}

/// The fingerprint of the peer's certificate, from `peer_certificates()` of a connection.
pub fn peer_fingerprint(chain: Option<&[CertificateDer<'_>]>) -> Option<Fingerprint> {
    chain.and_then(<[_]>::first).map(|end_entity| fingerprint_of_der(end_entity))
}

fn roots(identity: &NodeIdentity) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    // An error's `subject` is a description of what the error is about, not the subject of a certificate.
    let subject = "the cluster's CA";
    for authority in CertificateDer::pem_slice_iter(identity.ca_certificate.as_bytes()) {
        let authority = authority.map_err(|_| Error::Pem { subject })?;
        roots.add(authority).map_err(|e| Error::Tls { subject, why: e.to_string() })?;
    }
    if roots.is_empty() {
        return Err(Error::Pem { subject });
    }
    Ok(Arc::new(roots))
}

type ChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn chain_and_key(identity: &NodeIdentity) -> Result<ChainAndKey, Error> {
    let chain = vec![parse_certificate(&identity.certificate, "the node's certificate")?];
    let key =
        PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).map_err(|_| Error::Pem { subject: "the node's key" })?;
    Ok((chain, key))
}

/// Logs each refused certificate with the reason.
#[derive(Debug)]
struct LoggingVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for LoggingVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.0.verify_client_cert(end_entity, intermediates, now).inspect_err(|error| {
            warn!(fingerprint = %fingerprint_of_der(end_entity), %error, "rejected a certificate on the cluster port");
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }

    fn client_auth_mandatory(&self) -> bool {
        true
    }
}
