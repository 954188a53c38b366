//! Connections from a guest agent to its host. The guest agent uses them to forward the requests that programs in the
//! guest send to the guest API, the socket `/dev/lxd/sock`. In this file, "agent" means the guest agent.
//!
//! These connections use the same two certificates as the host's connections to the guest agent, with the client and
//! server roles swapped. So `keys.client`, the host's identity, is the TLS server here.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::BoxError;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::Agent;
use super::client::certificate;
use super::error::Error;
use super::keys::Keys;

/// The vsock port on which a host listens for its guest agents. It is fixed, because guests keep running while
/// `basaltd` restarts, and must find the new process at the same port.
pub const HOST_PORT: u32 = 8445;
/// The host's address on vsock(7).
const HOST_CID: u32 = 2;
/// Time limit for requests that the agent answers immediately.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Guest API settings for the agent, with the fields of both `incus-agent` and `lxd-agent`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestApiSettings {
    cid: u32,
    port: u32,
    /// The only certificate that the agent accepts from its host.
    certificate: String,
    /// Whether the guest API is enabled, for `incus-agent`.
    dev_incus: bool,
    /// The same, for `lxd-agent`.
    devlxd: bool,
}

impl GuestApiSettings {
    /// Returns the settings for the agent with these keys. `is_enabled` says whether the guest API is enabled.
    pub fn new(keys: &Keys, is_enabled: bool) -> Self {
        let certificate = keys.client.certificate.clone();
        GuestApiSettings { cid: HOST_CID, port: HOST_PORT, certificate, dev_incus: is_enabled, devlxd: is_enabled }
    }
}

impl Agent {
    /// Enables or disables the guest API in a running agent.
    pub async fn set_access(&self, access: &GuestApiSettings) -> Result<(), Error> {
        self.client.send(http::Method::PUT, "/1.0", &serde_json::json!(access), TIMEOUT).await
    }

    /// Delivers an event to the programs in the guest that listen for events.
    pub async fn notify(&self, event: &Value) -> Result<(), Error> {
        self.client.send(http::Method::POST, "/1.0/events", event, TIMEOUT).await
    }
}

/// Accepts a TLS connection. Fails unless the peer is the agent that has these keys.
pub async fn accept(stream: UnixStream, keys: &Keys) -> io::Result<TlsStream<UnixStream>> {
    let config = tls_config(keys).map_err(io::Error::other)?;
    TlsAcceptor::from(Arc::new(config)).accept(stream).await
}

/// Trusts only the agent's own certificate.
fn tls_config(keys: &Keys) -> Result<ServerConfig, BoxError> {
    let mut trusted_certificates = RootCertStore::empty();
    trusted_certificates.add(certificate(&keys.agent)?)?;
    let provider = basalt_tls::server_provider();
    let verifier =
        WebPkiClientVerifier::builder_with_provider(trusted_certificates.into(), Arc::clone(&provider)).build()?;
    let key = PrivateKeyDer::from_pem_slice(keys.client.key.as_bytes())?;
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(builder.with_client_cert_verifier(verifier).with_single_cert(vec![certificate(&keys.client)?], key)?)
}

#[cfg(test)]
mod tests {
    use rustls::ClientConfig;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::agent::keys::HOST_NAME;

    fn keys() -> Keys {
        let directory = tempfile::tempdir().unwrap();
        Keys::load_or_make(directory.path()).unwrap()
    }

    /// Connects as the agent with these keys does.
    async fn connect(stream: UnixStream, keys: &Keys) -> io::Result<u8> {
        let mut trusted = RootCertStore::empty();
        trusted.add(certificate(&keys.client).unwrap()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(keys.agent.key.as_bytes()).unwrap();
        let provider = basalt_tls::provider();
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let own = vec![certificate(&keys.agent).unwrap()];
        let config = config.with_root_certificates(trusted).with_client_auth_cert(own, key).unwrap();
        let name = HOST_NAME.try_into().unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await?.read_u8().await
    }

    #[tokio::test]
    async fn only_the_agent_of_the_guest_can_connect() {
        let ours = keys();
        let others = keys();
        let mixed = Keys { agent: others.agent, client: ours.client.clone() };
        for (agent, expected) in [(&ours, true), (&mixed, false)] {
            let (guest, host) = UnixStream::pair().unwrap();
            let serve = async {
                let mut stream = accept(host, &ours).await?;
                stream.write_u8(7).await?;
                stream.flush().await
            };
            let (got, served) = tokio::join!(connect(guest, agent), serve);
            assert_eq!((got.is_ok_and(|byte| byte == 7), served.is_ok()), (expected, expected));
        }
    }
}
