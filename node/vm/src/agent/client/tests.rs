use basalt_driver::ExecRequest;
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::agent::exec;

const DEADLINE: Duration = Duration::from_secs(10);

fn keys() -> Keys {
    let directory = tempfile::tempdir().unwrap();
    Keys::load_or_make(directory.path()).unwrap()
}

/// Accepts connections as an agent does: only our client certificate is trusted.
fn acceptor(keys: &Keys) -> TlsAcceptor {
    let certificate = |pair: &Identity| CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap();
    let provider = basalt_tls::provider();
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate(&keys.client)).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(trusted.into(), provider.clone()).build().unwrap();
    let key = PrivateKeyDer::from_pem_slice(keys.agent.key.as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_client_cert_verifier(verifier).with_single_cert(vec![certificate(&keys.agent)], key);
    Arc::new(config.unwrap()).into()
}

/// Accepts one connection as vhost-device-vsock and an agent would.
async fn accept(listener: &UnixListener, keys: &Keys) -> tokio_rustls::server::TlsStream<UnixStream> {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut line = [0; 13];
    stream.read_exact(&mut line).await.unwrap();
    assert_eq!(&line, b"CONNECT 8443\n");
    stream.write_all(b"OK 1073741824\n").await.unwrap();
    acceptor(keys).accept(stream).await.unwrap()
}

/// Serves one call, and returns the request.
async fn serve(listener: &UnixListener, keys: &Keys, answer: &Value) -> String {
    let mut stream = accept(listener, keys).await;
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap());
    }
    let answer = answer.to_string();
    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{answer}", answer.len());
    stream.write_all(answer.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    String::from_utf8(request).unwrap()
}

#[tokio::test]
async fn calls_use_the_socket_and_both_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let path = directory.path().join("guest");
    let listener = UnixListener::bind(&path).unwrap();
    let client = Client::new(Transport::VmmSocket(path), &keys).unwrap();

    let answer = json!({"type": "sync", "error": "", "metadata": {"a": 1}});
    let (got, asked) = tokio::join!(client.get::<Value>("/1.0", DEADLINE), serve(&listener, &keys, &answer));
    assert_eq!(got.unwrap(), json!({"a": 1}));
    assert!(asked.starts_with("GET /1.0 HTTP/1.1\r\n"), "{asked}");

    let answer = json!({"type": "error", "error": "no", "error_code": 500, "metadata": null});
    let (got, _) = tokio::join!(client.get::<Value>("/1.0", DEADLINE), serve(&listener, &keys, &answer));
    assert!(matches!(got, Err(Error::Refused(why)) if why == "no"));
}

#[tokio::test]
async fn an_agent_with_other_keys_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let ours = keys();
    let path = directory.path().join("guest");
    let listener = UnixListener::bind(&path).unwrap();
    let client = Client::new(Transport::VmmSocket(path), &ours).unwrap();
    let other = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut [0; 13]).await.unwrap();
        stream.write_all(b"OK 1\n").await.unwrap();
        acceptor(&keys()).accept(stream).await.err()
    };
    let (got, refused) = tokio::join!(client.get::<Value>("/1.0", DEADLINE), other);
    assert!(matches!(got, Err(Error::Failed { .. })), "{got:?}");
    assert!(refused.is_some());
}

#[tokio::test]
async fn a_missing_agent_is_reported_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let path = directory.path().join("guest");
    let client = Client::new(Transport::VmmSocket(path.clone()), &keys).unwrap();
    let absent = async || matches!(client.get::<Value>("/1.0", DEADLINE).await, Err(Error::Absent));
    assert!(absent().await, "there is no socket");

    let listener = UnixListener::bind(&path).unwrap();
    let close = async { drop(listener.accept().await) };
    assert!(tokio::join!(absent(), close).0, "no agent listens in the guest");
    drop(listener);
    assert!(absent().await, "the program has ended");
}

/// Gives up a call before the guest has accepted it. Returns whether the guest's answer can still be delivered.
async fn takes_a_late_answer(transport: fn(PathBuf) -> Transport) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let path = directory.path().join("guest");
    let listener = UnixListener::bind(&path).unwrap();
    let client = Client::new(transport(path), &keys).unwrap();
    let asked = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut [0; 13]).await.unwrap();
        stream
    };
    let mut stream = tokio::select! {
        got = client.get::<Value>("/1.0", DEADLINE) => panic!("{got:?}"),
        stream = asked => stream,
    };
    // A task that was aborted drops its socket only now.
    tokio::task::yield_now().await;
    let is_delivered = stream.write_all(b"OK 1\n").await.is_ok();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "the connection ends in any case");
    is_delivered
}

#[tokio::test]
async fn vhost_device_vsock_can_deliver_a_late_answer() {
    assert!(takes_a_late_answer(Transport::HelperSocket).await);
}

#[tokio::test]
async fn no_connection_to_a_microvm_outlives_its_caller() {
    assert!(!takes_a_late_answer(Transport::VmmSocket).await);
}

/// A real agent does this only if its timer expires during the upgrade of the last websocket.
#[tokio::test]
async fn a_command_is_repeated_only_if_the_agent_has_not_started_it() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let path = directory.path().join("guest");
    let listener = UnixListener::bind(&path).unwrap();
    let client = Client::new(Transport::VmmSocket(path), &keys).unwrap();
    let attempt = async |end: Value| {
        let operation = json!({"id": "a", "metadata": {"fds": {"control": "c", "0": "t"}}});
        assert!(serve(&listener, &keys, &json!({"metadata": operation})).await.starts_with("POST /1.0/exec "));
        tokio::time::sleep(Duration::from_secs(5)).await;
        let socket = async || tokio_tungstenite::accept_async(accept(&listener, &keys).await).await.unwrap();
        let sockets = [socket().await, socket().await];
        serve(&listener, &keys, &json!({"metadata": end})).await;
        sockets
    };
    let agent = async {
        let _open = attempt(json!({"status_code": 400, "err": "Timed out waiting for websockets to connect"})).await;
        attempt(json!({"status_code": 200, "metadata": {"return": 3}})).await;
    };
    let run = async {
        let id = "00000000-0000-0000-0000-000000000001".parse().unwrap();
        let request = ExecRequest { command: vec!["id".into()], terminal: Some((80, 24)), ..Default::default() };
        let (_io, mut process) = exec::start(id, &client, request).await.unwrap();
        process.wait().await.unwrap()
    };
    let both = Box::pin(async { tokio::join!(run, agent).0 });
    assert_eq!(tokio::time::timeout(4 * DEADLINE, both).await.unwrap(), 3);
}

#[tokio::test]
async fn an_upgrade_may_be_repeated_if_the_agent_abandons_it_but_not_if_the_connection_breaks() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let path = directory.path().join("guest");
    let listener = UnixListener::bind(&path).unwrap();
    let client = Client::new(Transport::VmmSocket(path), &keys).unwrap();
    let receive_request = async || {
        let mut stream = accept(&listener, &keys).await;
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        stream
    };

    let abandon = async { receive_request().await.shutdown().await.unwrap() };
    let (result, ()) = tokio::join!(client.websocket("/socket", DEADLINE), abandon);
    assert!(matches!(result, Err(Error::AttachTimedOut)), "{result:?}");

    let disconnect = async { drop(receive_request().await) };
    let (result, ()) = tokio::join!(client.websocket("/socket", DEADLINE), disconnect);
    assert!(matches!(result, Err(Error::Failed { .. })), "{result:?}");
}
