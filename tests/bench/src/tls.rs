//! A client with a certificate. Each of its connections makes a full handshake.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use basalt_tests::api::Api;
use base64::Engine;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};
use serde_json::json;

/// A client with its own certificate.
#[derive(Debug)]
pub struct Client {
    config: Arc<ClientConfig>,
    certificate: CertificateDer<'static>,
}

impl Client {
    /// # Errors
    /// If no certificate can be created.
    pub fn new() -> Result<Self> {
        // The kind of key that `basalt` generates. The library's default is slower to verify.
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("make a key")?;
        let parameters = rcgen::CertificateParams::new(["bench".to_owned()])?;
        let certificate = parameters.self_signed(&pair).context("make a certificate")?.der().clone();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pair.serialize_der()));
        let provider = basalt_tls::provider();
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAny(provider)))
            .with_client_auth_cert(vec![certificate.clone()], key)
            .context("use the certificate")?;
        config.resumption = Resumption::disabled();
        Ok(Client { config: Arc::new(config), certificate })
    }

    /// Adds its certificate to a server's trust store.
    ///
    /// # Errors
    /// If the server refuses it.
    pub fn register(&self, api: &Api) -> Result<()> {
        let certificate = base64::engine::general_purpose::STANDARD.encode(&self.certificate);
        api.run("POST", "/1.0/certificates", &json!({"type": "client", "name": "bench", "certificate": certificate}))
            .map(drop)
    }

    /// Opens a connection. The handshake is part of its first request.
    ///
    /// # Errors
    /// If the server cannot be reached.
    pub fn connect(&self, address: &str) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        let tcp = TcpStream::connect(address).with_context(|| format!("connect to {address}"))?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(Duration::from_secs(10)))?;
        let name = ServerName::try_from("bench").context("a name")?;
        Ok(StreamOwned::new(ClientConnection::new(Arc::clone(&self.config), name).context("a connection")?, tcp))
    }

    /// Connects, sends `GET /1.0`, and checks that the server responds as to a trusted client.
    ///
    /// # Errors
    /// If it does not, or there is no response.
    pub fn get_server(&self, address: &str) -> Result<()> {
        let mut tls = self.connect(address)?;
        tls.write_all(b"GET /1.0 HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
        let mut response = Vec::new();
        // Some servers close the TCP connection without closing the TLS session first.
        if let Err(error) = tls.read_to_end(&mut response)
            && error.kind() != std::io::ErrorKind::UnexpectedEof
        {
            return Err(error).context("read the answer");
        }
        let text = String::from_utf8_lossy(&response);
        ensure!(text.starts_with("HTTP/1.1 200"), "GET /1.0: {}", text.lines().next().unwrap_or_default());
        ensure!(text.contains("\"auth\":\"trusted\""), "the client is not trusted");
        Ok(())
    }
}

/// Accepts any certificate: both servers have self-signed ones, and only the handshake is measured.
#[derive(Debug)]
struct AcceptAny(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("this client supports only TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
