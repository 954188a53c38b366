//! Access rights over real TLS: untrusted callers, tokens, restricted and metrics certificates.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use axum::Router;
use axum::body::Body;
use basalt_api::serve::{AcceptSettings, tls};
use basalt_api::{Limits, Origin, serve_tls};
use basalt_model::NodeId;
use basalt_port::peers::Peers;
use basalt_port::secret;
use basalt_service::token;
use basalt_types::certificate::AddToken;
use http::{Method, Request};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::client::Answer;
use crate::world::World;

/// Accepts any server certificate: these tests check how the server treats the client.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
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
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        basalt_tls::provider().signature_verification_algorithms.supported_schemes()
    }
}

pub(crate) type SecureSocket = tokio_tungstenite::WebSocketStream<TlsStream<TcpStream>>;

/// Client with a self-signed certificate, or none.
pub(crate) struct Remote {
    address: SocketAddr,
    config: Arc<ClientConfig>,
    pub(crate) der: Vec<u8>,
}

impl Remote {
    pub(crate) fn new(address: SocketAddr, certified: bool) -> Self {
        let key = rcgen::generate_simple_self_signed(vec!["client".to_owned()]).unwrap();
        let der = key.cert.der().to_vec();
        let builder = ClientConfig::builder_with_provider(basalt_tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyServer));
        let private = PrivateKeyDer::try_from(key.signing_key.serialize_der()).unwrap();
        let config = if certified {
            builder.with_client_auth_cert(vec![key.cert.der().clone()], private).unwrap()
        } else {
            builder.with_no_client_auth()
        };
        Remote { address, config: Arc::new(config), der }
    }

    pub(crate) async fn connect(&self) -> TlsStream<TcpStream> {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let name = ServerName::try_from("basalt").unwrap();
        tokio_rustls::TlsConnector::from(self.config.clone()).connect(name, stream).await.unwrap()
    }

    pub(crate) async fn send(&self, method: Method, path: &str, body: Value) -> Answer {
        let request = Request::builder().method(method).uri(path);
        self.request(request.body(Body::from(body.to_string())).unwrap()).await
    }

    pub(crate) async fn request(&self, mut request: Request<Body>) -> Answer {
        let stream = self.connect().await;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        // A forwarded identity from outside must have no effect.
        let forged = token::encode(&json!({"access": "full", "protocol": "unix", "username": "root", "address": ""}));
        request.headers_mut().insert("host", "x".parse().unwrap());
        request.headers_mut().insert("x-basalt-forwarded", forged.parse().unwrap());
        let (parts, body) = sender.send_request(request).await.unwrap().into_parts();
        Answer { code: parts.status, headers: parts.headers, bytes: body.collect().await.unwrap().to_bytes() }
    }

    pub(crate) async fn websocket(&self, path: &str) -> Result<SecureSocket, String> {
        let connected = tokio_tungstenite::client_async(format!("ws://test{path}"), self.connect().await).await;
        connected.map(|(socket, _)| socket).map_err(|e| e.to_string())
    }

    /// Starts an SFTP session.
    pub(crate) async fn sftp(&self, instance: &str) -> TokioIo<Upgraded> {
        let stream = TokioIo::new(self.connect().await);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        let request = Request::get(format!("/1.0/instances/{instance}/sftp")).header("host", "x");
        let request = request.header("connection", "upgrade").header("upgrade", "sftp").body(Body::empty()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 101);
        TokioIo::new(hyper::upgrade::on(response).await.unwrap())
    }

    /// Returns the certificate as requests contain it.
    pub(crate) fn certificate(&self) -> String {
        base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &self.der)
    }

    pub(crate) fn fingerprint(&self) -> String {
        secret::sha256(&self.der).to_string()
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send(Method::GET, path, json!(null)).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Answer {
        self.send(Method::POST, path, body).await
    }
}

/// Serves a member's API over TLS.
pub(crate) async fn listen(world: &World, node: usize) -> SocketAddr {
    let secrets = &world.state().secrets;
    let config = tls::public_config(&secrets.api_certificate, &secrets.api_key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let slot = Arc::new(ArcSwapOption::from(Some(config)));
    let router = basalt_api::router(&world.nodes[node].api);
    tokio::spawn(serve_tls(listener, slot, router, Limits::default(), CancellationToken::new()));
    address
}

pub(crate) async fn add_token(world: &World, body: Value) -> String {
    let answer = world.client().post("/1.0/certificates", body).await;
    assert_eq!(answer.code, 202, "{}", answer.json());
    let metadata = answer.json()["metadata"]["metadata"].clone();
    token::encode(&AddToken {
        client_name: metadata["request"]["name"].as_str().unwrap().into(),
        fingerprint: metadata["fingerprint"].as_str().unwrap().into(),
        secret: metadata["secret"].as_str().unwrap().into(),
        addresses: serde_json::from_value(metadata["addresses"].clone()).unwrap(),
        expires_at: metadata["expiresAt"].as_str().unwrap().into(),
    })
}

/// Returns a client whose certificate is restricted to one project.
pub(crate) async fn tenant(world: &World, address: SocketAddr, project: &str) -> Remote {
    let body = json!({"name": "tenant", "token": true, "restricted": true, "projects": [project]});
    let token = add_token(world, body).await;
    let remote = Remote::new(address, true);
    remote.post("/1.0/certificates", json!({"trust_token": token})).await.ok();
    remote
}

#[tokio::test]
async fn strangers() {
    let world = World::of(1).await;
    let address = listen(&world, 0).await;
    for certified in [false, true] {
        let stranger = Remote::new(address, certified);
        let server = stranger.get("/1.0").await.ok();
        assert_eq!(server["auth"], "untrusted");
        assert_eq!(server["config"], json!({}));
        assert_eq!(server.get("environment"), None);
        stranger.get("/").await.ok();
        assert_eq!(stranger.get("/1.0/images").await.ok(), json!([]));
        for (method, path) in [
            (Method::GET, "/1.0/instances"),
            (Method::GET, "/1.0/instances/c1"),
            (Method::POST, "/1.0/instances"),
            (Method::GET, "/1.0/certificates"),
            (Method::GET, "/1.0/cluster"),
            (Method::PUT, "/1.0/cluster"),
            (Method::GET, "/1.0/events"),
            (Method::GET, "/1.0/metrics"),
            (Method::GET, "/1.0/operations"),
            (Method::POST, "/1.0/images"),
            (Method::PUT, "/1.0"),
            (Method::DELETE, "/1.0/profiles/default"),
            (Method::POST, "/1.0/certificates"),
        ] {
            let answer = stranger.send(method.clone(), path, json!({})).await;
            assert_eq!(answer.error(403), "not authorized", "{method} {path}");
        }
        let long = json!({"trust_token": "x".repeat(20_000)});
        assert!(stranger.post("/1.0/certificates", long).await.error(413).contains("16384"));
    }
    world.client().patch("/1.0", json!({"config": {"core.metrics_authentication": "false"}})).await.ok();
    assert_eq!(Remote::new(address, false).get("/1.0/metrics").await.code, 200);
}

#[tokio::test]
async fn a_trusted_proxy_reports_whose_connection_it_is() {
    let world = World::of(1).await;
    let secrets = &world.state().secrets;
    let config = tls::public_config(&secrets.api_certificate, &secrets.api_key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let remote = Remote::new(listener.local_addr().unwrap(), false);
    let router = Router::new().fallback(|request: Request<Body>| async move {
        match request.extensions().get::<Origin>() {
            Some(Origin::Tls { remote, .. }) => remote.to_string(),
            _ => String::new(),
        }
    });
    let proxies = Arc::new(ArcSwap::from_pointee(vec!["127.0.0.1".parse().unwrap()]));
    let reception = AcceptSettings {
        tls: Arc::new(ArcSwapOption::from(Some(config))),
        trusted_proxies: proxies.clone(),
        other_protocol: None,
    };
    tokio::spawn(serve_tls(listener, reception, router, Limits::default(), CancellationToken::new()));
    // Returns the address that the server sees.
    let seen = async |header: &str| {
        let mut stream = TcpStream::connect(remote.address).await?;
        stream.write_all(header.as_bytes()).await?;
        let name = ServerName::try_from("basalt").unwrap();
        let mut stream = tokio_rustls::TlsConnector::from(remote.config.clone()).connect(name, stream).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        Ok::<_, std::io::Error>(String::from_utf8(answer).unwrap().rsplit('\n').next().unwrap().to_owned())
    };
    let header = "PROXY TCP4 192.0.2.7 192.0.2.1 4000 443\r\n";
    assert_eq!(seen(header).await.unwrap(), "192.0.2.7:4000");
    assert!(seen("").await.unwrap().starts_with("127.0.0.1:"), "it may speak for itself");
    proxies.store(Arc::default());
    assert!(seen(header).await.is_err(), "nobody else is believed");
}

#[tokio::test]
async fn each_member_has_its_own_address_for_metrics() {
    let world = World::of(2).await;
    let client = world.client();
    let set = |value: &str| json!({"config": {"core.metrics_address": value, "core.dns_address": "192.0.2.1"}});
    assert!(client.patch("/1.0", set("monitoring:9100")).await.error(400).contains("core.metrics_address"));
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let error = client.patch("/1.0", set(&address)).await.error(400);
    assert!(error.contains("core.metrics_address") && error.contains(&address), "{error}");
    drop(taken);
    client.patch("/1.0", set(&address)).await.ok();
    let shown = async |member: &str| client.get(&format!("/1.0?target={member}")).await.ok()["config"].clone();
    let first = shown("node1").await;
    let second = shown("node2").await;
    assert_eq!([&first["core.metrics_address"], &first["core.dns_address"]], [address.as_str(), "192.0.2.1"]);
    assert_eq!(second["core.metrics_address"], json!(null));
}

#[tokio::test]
async fn trust_tokens_work_once_and_on_any_member() {
    let world = World::of(2).await;
    let token = add_token(&world, json!({"name": "laptop", "type": "client", "token": true})).await;
    let address = listen(&world, 1).await;
    let first = Remote::new(address, true);
    let second = Remote::new(address, true);
    first.post("/1.0/certificates", json!({"type": "client", "trust_token": "nonsense"})).await.error(403);
    let added = first.post("/1.0/certificates", json!({"type": "client", "trust_token": token})).await;
    let fingerprint = secret::sha256(&first.der);
    assert_eq!((added.code.as_u16(), added.header("location")), (201, &*format!("/1.0/certificates/{fingerprint}")));
    assert_eq!(first.get("/1.0").await.ok()["auth"], "trusted");
    assert_eq!(first.get("/1.0/instances").await.ok(), json!([]));
    second.post("/1.0/certificates", json!({"type": "client", "password": token})).await.error(403);
    second.get("/1.0/instances").await.error(403);
    let again = first.post("/1.0/certificates", json!({"type": "client"})).await;
    assert_eq!(again.error(400), "Client is already trusted");

    // The older field name for the token, and a certificate in the body, with line breaks in its base64.
    use base64::Engine;
    let token = add_token(&world, json!({"name": "script", "token": true})).await;
    let text = base64::engine::general_purpose::STANDARD.encode(&second.der);
    let folded: Vec<&str> = text.as_bytes().chunks(60).map(|c| std::str::from_utf8(c).unwrap()).collect();
    let body = json!({"type": "client", "password": token, "certificate": folded.join("\n")});
    assert_eq!(Remote::new(address, false).post("/1.0/certificates", body.clone()).await.code, 201);
    assert_eq!(second.get("/1.0/certificates").await.ok().as_array().unwrap().len(), 2);
    let body = json!({"type": "client", "certificate": folded.join("")});
    assert_eq!(first.post("/1.0/certificates", body).await.error(409), "Certificate already in trust store");

    let removed = first.send(Method::DELETE, &format!("/1.0/certificates/{fingerprint}"), json!(null)).await;
    removed.ok();
    first.get("/1.0/instances").await.error(403);
}

#[tokio::test]
async fn restricted_certificates_see_their_projects_only() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "p1"})).await.ok();
    client.post("/1.0/projects", json!({"name": "p2"})).await.ok();
    world.create("c1", false).await;
    let token =
        add_token(&world, json!({"name": "guest", "token": true, "restricted": true, "projects": ["p1"]})).await;
    let remote = Remote::new(listen(&world, 0).await, true);
    remote.post("/1.0/certificates", json!({"trust_token": token})).await.ok();
    assert_eq!(remote.get("/1.0/projects").await.ok(), json!(["/1.0/projects/p1"]));
    assert_eq!(remote.get("/1.0/instances?project=p1").await.ok(), json!([]));
    // Projects of others, instances in them, and objects that do not exist look the same.
    let shape = |text: String, name: &str| text.replace(name, "X");
    let hidden = remote.get("/1.0/instances/c1?project=p2").await.error(404);
    let missing = remote.get("/1.0/instances/c1?project=p3").await.error(404);
    assert_eq!(shape(hidden, "p2"), shape(missing, "p3"));
    remote.get("/1.0/instances/c1").await.error(404);
    assert_eq!(remote.get("/1.0/instances?all-projects=true").await.ok(), json!([]));
    assert_eq!(remote.get("/1.0").await.ok()["config"], json!({}));
    let access = client.get("/1.0/projects/p1/access").await.ok();
    assert_eq!((&access[0]["role"], &access[0]["provider"]), (&json!("operator"), &json!("tls")));
    assert_eq!(client.get("/1.0/instances/c1/access").await.ok(), json!([]));
    remote.get("/1.0/projects/p2/access").await.error(404);
    for (method, path) in [
        (Method::GET, "/1.0/cluster"),
        (Method::GET, "/1.0/certificates"),
        (Method::PUT, "/1.0"),
        (Method::POST, "/1.0/storage-pools"),
        (Method::POST, "/1.0/networks"),
        (Method::POST, "/1.0/projects"),
        (Method::DELETE, "/1.0/images/x"),
        (Method::GET, "/1.0/warnings"),
    ] {
        remote.send(method, path, json!({})).await.error(403);
    }
    let refused = remote.get("/1.0/cluster/members").await.error(403);
    assert!(refused.contains("restricted to project p1:"), "{refused}");
}

#[tokio::test]
async fn metrics_certificates_scrape_only() {
    let world = World::of(1).await;
    let token = add_token(&world, json!({"name": "prometheus", "type": "metrics", "token": true})).await;
    let remote = Remote::new(listen(&world, 0).await, true);
    remote.post("/1.0/certificates", json!({"trust_token": token})).await.ok();
    assert_eq!(remote.get("/1.0/metrics").await.code, 200);
    assert_eq!(remote.get("/1.0").await.ok()["auth"], "untrusted");
    remote.get("/1.0/instances").await.error(403);
}

#[tokio::test]
async fn a_restricted_metrics_certificate_does_not_see_the_whole_member() {
    let world = World::of(1).await;
    world.client().post("/1.0/projects", json!({"name": "p1"})).await.ok();
    let address = listen(&world, 0).await;
    for restricted in [false, true] {
        let projects = if restricted { json!(["p1"]) } else { json!([]) };
        let name = format!("prometheus-{restricted}");
        let asked =
            json!({"name": name, "type": "metrics", "token": true, "restricted": restricted, "projects": projects});
        let remote = Remote::new(address, true);
        remote.post("/1.0/certificates", json!({"trust_token": add_token(&world, asked).await})).await.ok();
        let page = remote.get("/1.0/metrics").await;
        let text = String::from_utf8_lossy(&page.bytes);
        assert_eq!((page.code.as_u16(), text.contains("uptime_seconds")), (200, !restricted), "{text}");
    }
}

#[tokio::test]
async fn clients_renew_their_own_certificate() {
    use base64::Engine;
    let world = World::of(1).await;
    world.client().post("/1.0/projects", json!({"name": "p1"})).await.ok();
    let address = listen(&world, 0).await;
    let old = tenant(&world, address, "p1").await;
    let new = Remote::new(address, true);
    let other = tenant(&world, address, "p1").await;
    let own = format!("/1.0/certificates/{}", old.fingerprint());
    assert_eq!(old.get(&own).await.ok()["name"], "tenant");
    old.get(&format!("/1.0/certificates/{}", other.fingerprint())).await.error(404);
    let more = json!({"projects": ["p1", "default"]});
    assert!(old.send(Method::PATCH, &own, more).await.error(403).contains("only the certificate"));

    let renewed = json!({"certificate": base64::engine::general_purpose::STANDARD.encode(&new.der)});
    other.send(Method::PATCH, &own, renewed.clone()).await.error(404);
    old.send(Method::PATCH, &own, renewed).await.ok();
    old.get("/1.0/projects").await.error(403);
    assert_eq!(new.get("/1.0/projects").await.ok(), json!(["/1.0/projects/p1"]));
    let kept = world.client().get(&format!("/1.0/certificates/{}", new.fingerprint())).await.ok();
    assert_eq!(
        (&kept["name"], &kept["restricted"], &kept["projects"]),
        (&json!("tenant"), &json!(true), &json!(["p1"]))
    );
}

/// A member of a later release may support more protocols. This one could not detect when such a caller loses its
/// permissions.
#[tokio::test]
async fn a_forwarded_caller_with_an_unknown_protocol_is_not_trusted() {
    let world = World::of(2).await;
    let peers = world.peers.of(NodeId(1));
    for (protocol, code) in [("unix", 200), ("tls", 200), ("cluster", 200), ("kerberos", 403), ("", 403)] {
        let caller = token::encode(&json!({"access": "full", "protocol": protocol, "username": "a", "address": ""}));
        let request = Request::get("/1.0/profiles").header("host", "x").header("x-basalt-forwarded", caller);
        let answer = peers.forward(NodeId(2), request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(answer.status().as_u16(), code, "{protocol:?}");
    }
}
