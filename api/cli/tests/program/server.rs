//! The test server, and the program that talks to it.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use basalt_types::instance::{Exec, running};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::snapshots::{self, Snapshots};

/// A command that edits an object, the path of the object, and an input with an unknown nested field.
pub(crate) type Edited = (&'static [&'static str], &'static str, Option<(&'static str, &'static str)>);

pub(crate) const EDITED: [Edited; 15] = [
    (&["profile", "edit", "p1"], "/1.0/profiles/p1", None),
    (&["project", "edit", "lab"], "/1.0/projects/lab", None),
    (&["storage", "edit", "fast"], "/1.0/storage-pools/fast", None),
    (&["network", "edit", "net0"], "/1.0/networks/net0", None),
    (&["config", "edit", "c1"], "/1.0/instances/c1", None),
    (&["cluster", "edit", "node2"], "/1.0/cluster/members/node2", None),
    (&["cluster", "group", "edit", "gpu"], "/1.0/cluster/groups/gpu", None),
    (
        &["network", "acl", "edit", "web"],
        "/1.0/network-acls/web",
        Some(("ingress:\n- action: allow\n  destnation: 10.0.0.1\n", "destnation")),
    ),
    (&["network", "zone", "edit", "lab.example"], "/1.0/network-zones/lab.example", None),
    (
        &["network", "forward", "edit", "net0", "192.0.2.1"],
        "/1.0/networks/net0/forwards/192.0.2.1",
        Some(("ports:\n- protocol: tcp\n  listen: 80\n", "listen")),
    ),
    (&["network", "address-set", "edit", "office"], "/1.0/network-address-sets/office", None),
    (
        &["network", "load-balancer", "edit", "net0", "192.0.2.2"],
        "/1.0/networks/net0/load-balancers/192.0.2.2",
        Some(("backends:\n- name: one\n  target: 10.0.0.2\n", "target")),
    ),
    (&["network", "peer", "edit", "net0", "there"], "/1.0/networks/net0/peers/there", None),
    (
        &["network", "zone", "record", "edit", "lab.example", "www"],
        "/1.0/network-zones/lab.example/records/www",
        Some(("entries:\n- type: A\n  adress: 192.0.2.9\n", "adress")),
    ),
    (&["storage", "volume", "edit", "fast", "data"], "/1.0/storage-pools/fast/volumes/custom/data", None),
];

const OPERATION: &str = "/1.0/operations/11111111-1111-8111-8111-111111111111";

#[derive(Clone, Default)]
pub(crate) struct Server {
    /// Method, path with query, and body.
    pub(crate) requests: Arc<Mutex<Vec<(String, String, Value)>>>,
    pub(crate) controls: Arc<Mutex<Vec<Value>>>,
    initialised: Arc<Mutex<bool>>,
    /// Number of the next `PUT`s before which somebody else changes the object.
    pub(crate) overtaken: Arc<Mutex<usize>>,
    pub(crate) snapshots: Arc<Mutex<Snapshots>>,
    pub(crate) exit: Arc<watch::Sender<Option<i64>>>,
}

pub(crate) struct Running {
    pub(crate) server: Server,
    pub(crate) directory: tempfile::TempDir,
    _runtime: tokio::runtime::Runtime,
}

impl Running {
    pub(crate) fn start(initialised: bool) -> Self {
        let server = Server::default();
        *server.initialised.lock() = initialised;
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let path = directory.path().join("unix.socket");
        let router = Router::new()
            .route(&format!("{OPERATION}/websocket"), any(websocket))
            .route("/1.0/events", any(|upgrade: WebSocketUpgrade| async { upgrade.on_upgrade(silent) }))
            .fallback(answer)
            .with_state(server.clone());
        runtime.spawn(async move {
            axum::serve(tokio::net::UnixListener::bind(path).unwrap(), router).await.unwrap();
        });
        let deadline = Instant::now() + Duration::from_secs(10);
        while !directory.path().join("unix.socket").exists() {
            assert!(Instant::now() < deadline, "the server did not start");
            std::thread::yield_now();
        }
        Self { server, directory, _runtime: runtime }
    }

    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_basalt"));
        command.args(words);
        self.configured(command)
    }

    /// With the environment that leads to this server.
    pub(crate) fn configured(&self, mut command: Command) -> Command {
        command.env("BASALT_DIR", self.directory.path()).env("BASALT_CONF", self.conf());
        for name in ["BASALT_SOCKET", "BASALT_REMOTE", "BASALT_PROJECT"] {
            command.env_remove(name);
        }
        command
    }

    pub(crate) fn conf(&self) -> PathBuf {
        self.directory.path().join("conf")
    }

    pub(crate) fn run(&self, words: &[&str]) -> Output {
        self.command(words).stdin(Stdio::null()).output().unwrap()
    }

    pub(crate) fn run_with(&self, words: &[&str], input: &[u8]) -> Output {
        let mut child = self.command(words);
        let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        child.wait_with_output().unwrap()
    }

    pub(crate) fn requests(&self) -> Vec<(String, String, Value)> {
        self.server.requests.lock().clone()
    }
}

async fn silent(mut socket: WebSocket) {
    while socket.recv().await.is_some() {}
}

pub(crate) fn sync(metadata: Value) -> Response {
    Json(json!({"type": "sync", "status": "Success", "status_code": 200, "error_code": 0, "metadata": metadata}))
        .into_response()
}

pub(crate) fn started(metadata: Value) -> Response {
    let operation = json!({"id": OPERATION.rsplit('/').next(), "status": "Running", "status_code": 103,
                           "metadata": metadata, "resources": resources()});
    Json(json!({"type": "async", "operation": OPERATION, "metadata": operation})).into_response()
}

fn resources() -> Value {
    json!({"instances": ["/1.0/instances/calm-otter"], "backups": ["/1.0/backups/backup0"],
           "instances_snapshots": ["/1.0/snapshots/s"], "storage_volume_snapshots": ["/1.0/snapshots/s"]})
}

/// The file of a backup. The connection breaks within that of the instance `cut`.
fn backup(path: &str) -> Response {
    let mut pieces = vec![Ok("a backup")];
    if path.contains("/cut/") {
        pieces.push(Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
    }
    let body = Body::from_stream(futures_util::stream::iter(pieces));
    ([("content-disposition", "attachment;filename=c1.tar.gz")], body).into_response()
}

pub(crate) fn failed(code: u16, text: &str) -> Response {
    let body = json!({"type": "error", "error_code": code, "error": text, "metadata": null});
    (http_code(code), Json(body)).into_response()
}

fn http_code(code: u16) -> axum::http::StatusCode {
    axum::http::StatusCode::from_u16(code).unwrap()
}

async fn answer(State(server): State<Server>, request: Request) -> Response {
    let method = request.method().to_string();
    let path = request.uri().to_string();
    let bytes = axum::body::to_bytes(request.into_body(), 1 << 20).await.unwrap();
    let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    server.requests.lock().push((method.clone(), path.clone(), body.clone()));
    let plain = path.split('?').next().unwrap().to_owned();
    if plain.starts_with(OPERATION) {
        let code = *server.exit.subscribe().wait_for(Option::is_some).await.unwrap();
        return ended(code);
    }
    if method == "PUT" && is_overtaken(&server) {
        return failed(412, "ETag doesn't match: \"a\" is not \"b\"");
    }
    if plain == "/1.0" {
        let mut environment = json!({"storage_supported_drivers": [{"Name": "dir"}], "basalt_version": "0.1.0"});
        if *server.initialised.lock() {
            environment["certificate"] = "PEM".into();
        }
        return sync(json!({"environment": environment}));
    }
    if plain == "/1.0/metadata/configuration" {
        let live = |name: &str| if name == "limits.memory" { "no" } else { "yes" };
        let keys = |names: [&str; 2]| names.map(|name| json!({name: {"shortdesc": "help", "liveupdate": live(name)}}));
        return sync(json!({"configs": {
            "server": {"common": {"keys": keys(["cluster.max_voters", "core.dns_address"])}},
            "instance": {"limits": {"keys": keys(["limits.cpu", "limits.memory"])}},
            "device-disk": {"common": {"keys": keys(["path", "size"])}},
            "network_zone_record": {"common": {"keys": keys(["user.a", "user.b"])}},
        }}));
    }
    if plain == "/1.0/cluster" {
        *server.initialised.lock() = true;
        server.exit.send_replace(Some(0));
        return started(json!({}));
    }
    if !*server.initialised.lock() {
        return failed(503, "not initialised: run `basalt init`");
    }
    if let Some((_, name)) = plain.split_once(snapshots::COLLECTION) {
        return server.snapshots.lock().answer(&method, name.trim_prefix('/'), &body);
    }
    if let Some(answer) = half_a_pool(&path).or_else(|| moves(&plain)) {
        return answer;
    }
    if method == "GET"
        && let Some(object) = object(&plain)
    {
        return sync(object);
    }
    match (method.as_str(), plain.as_str()) {
        (_, "/1.0/networks/slow") => {
            let late = "199 basalt \"saved, but not yet applied on n2 (offline)\"";
            ([("warning", late)], sync(json!({"name": "slow"}))).into_response()
        }
        ("POST", "/1.0/instances/c1/exec") => {
            server.exit.send_replace(None);
            let wanted: Exec = serde_json::from_value(body).unwrap();
            let fds = if wanted.interactive {
                json!({"0": "tty", "control": "control"})
            } else {
                json!({"0": "in", "1": "out", "2": "err", "control": "control"})
            };
            started(json!({"fds": fds}))
        }
        // Its member is restarted, and then no longer knows the operation.
        ("POST", "/1.0/instances/adrift") => {
            let operation = json!({"id": "forgotten", "status": "Running", "status_code": 103});
            Json(json!({"type": "async", "operation": "/1.0/operations/forgotten", "metadata": operation}))
                .into_response()
        }
        ("POST", "/1.0/instances/v1/console") => started(json!({"fds": {"0": "tty", "control": "control"}})),
        ("GET", "/1.0/instances/v1/console") => "a picture".into_response(),
        ("POST", "/1.0/certificates") if body["token"] == true => started(trust_token(&body)),
        ("GET", path) if path.ends_with("/backups/backup0/export") => backup(path),
        ("POST" | "DELETE", path) if path == "/1.0/instances" || path.contains("/backups") => started(json!({})),
        ("POST", path) if path.starts_with("/internal/recover/") => sync(lost()),
        ("POST", "/1.0/images") if body["aliases"][0]["name"] == "taken" => failed(409, "image alias already exists"),
        // The instance runs until somebody stops it.
        ("POST", "/1.0/images") if !sent(&server, "PUT") => failed(400, running::PUBLISH),
        ("POST", path) if path.ends_with("/rebuild") && !sent(&server, "PUT") => failed(400, running::REBUILD),
        ("PUT" | "POST", path) if path.ends_with("/state") || path.ends_with("/rebuild") => started(json!({})),
        ("GET", "/1.0/storage-pools/default") if posted(&server, "/1.0/storage-pools") => {
            sync(json!({"name": "default", "status": "Created"}))
        }
        ("GET", "/1.0/networks/basaltbr0") if posted(&server, "/1.0/networks") => {
            sync(json!({"name": "basaltbr0", "status": "Created"}))
        }
        ("DELETE", "/1.0/projects/lab" | "/1.0/storage-pools/fast/volumes/custom/data/files")
        | ("POST" | "PUT" | "PATCH", _) => sync(json!(null)),
        _ => failed(404, "Instance not found"),
    }
}

/// The metadata of the token for a request. Restricted ones expire.
fn trust_token(request: &Value) -> Value {
    let expiry = if request["restricted"] == true { "2030-01-02T03:04:05Z" } else { "0001-01-01T00:00:00Z" };
    json!({"request": request, "secret": "1:ff", "fingerprint": "ab", "addresses": ["a:8443"], "expiresAt": expiry})
}

/// Trust tokens that nobody has used yet. Projects mean nothing without `restricted`.
fn tokens() -> Value {
    let token = |(name, restricted): (&str, bool)| {
        let request = json!({"name": name, "type": "client", "restricted": restricted, "projects": ["lab"]});
        json!({"id": name, "class": "token", "metadata": trust_token(&request)})
    };
    let running = [("acme", true), ("admin", false)].map(token);
    json!({"running": running})
}

/// A pool that is broken on one of its members.
fn half_a_pool(path: &str) -> Option<Response> {
    Some(match path.strip_prefix("/1.0/storage-pools/half")? {
        "" => sync(json!({"name": "half", "locations": ["node1", "node2"]})),
        "/resources?target=node2" => sync(json!({"space": {"used": 1024, "total": 2048}})),
        _ => failed(503, "storage pool half is not available: its disk is missing"),
    })
}

fn ended(code: Option<i64>) -> Response {
    let metadata = json!({"return": code, "instances": [web()]});
    sync(json!({"id": OPERATION.rsplit('/').next(), "status": "Success", "status_code": 200, "metadata": metadata,
                "resources": resources()}))
}

/// An instance that gets another member.
fn web() -> Value {
    json!({"instance": "web", "project": "default", "from": "node1", "to": "node2", "guest": "runs"})
}

/// Moves in progress, the end of one, and plans.
fn moves(path: &str) -> Option<Response> {
    let web = web();
    let db = json!({"instance": "db", "project": "default", "from": "node1", "to": "", "guest": "stops",
                    "obstacles": ["device srv is tied to this member"], "size": 3 << 29});
    Some(sync(match path {
        "/1.0/migrations" => json!([
            {"instance": "web", "project": "default", "from": "node1", "to": "node2", "status": "copying",
             "progress": "Copying to node2: 42% (3.40MB/s)", "since": "2026-11-23T01:02:03Z"},
            {"instance": "db", "project": "default", "from": "node1", "status": "waiting"}
        ]),
        "/1.0/migrations/web" => json!({}),
        "/1.0/instances/web/plan" => web,
        "/1.0/cluster/members/node1/plan" => json!([web, db]),
        "/1.0/cluster/rebalance" => {
            json!([{"instance": "c1", "project": "default", "from": "node1", "to": "node2", "guest": "restarts",
                    "downtime_ms": 1900}])
        }
        _ => return None,
    }))
}

/// What a recovery finds.
fn lost() -> Value {
    let volume = json!({"project": "default", "type": "container", "name": "mail", "pool": "fast", "location": "node2",
                        "snapshotCount": 3});
    json!({"UnknownVolumes": [volume], "DependencyErrors": ["Network \"lab\" in project \"default\""]})
}

/// Objects that do not change.
fn object(path: &str) -> Option<Value> {
    let lan = json!({"eth0": {"type": "nic", "network": "lan"}});
    Some(match path {
        "/1.0/images/aliases/debian" => json!({"name": "debian", "target": "ab".repeat(32)}),
        path if path.starts_with("/1.0/images/abab") => {
            json!({"fingerprint": "ab".repeat(32), "properties": {"os": "Debian"}})
        }
        "/1.0/instances" => json!([
            {"name": "web", "status": "Running", "type": "container", "location": "node1", "snapshots": [],
             "state": {"network": {"eth0": {"addresses": [{"family": "inet", "address": "10.0.0.2", "scope": "global"}]}}}},
            {"name": "db", "status": "Stopped", "type": "container", "location": "node2", "snapshots": []}
        ]),
        "/1.0/images" => {
            let properties = json!({"description": "\u{1b}[2Jnice"});
            json!([{"fingerprint": "ab".repeat(32), "properties": properties}])
        }
        "/1.0/instances/running" => {
            json!({"name": "running", "status_code": 103, "config": {}, "devices": lan, "expanded_devices": lan})
        }
        "/1.0/instances/imported" => {
            let devices = json!({"data": {"type": "disk", "pool": "fast", "source": "data", "path": "/srv"}});
            json!({"name": "imported", "status_code": 102, "expanded_devices": devices})
        }
        "/1.0/instances/imported/snapshots/s1" => json!({"name": "s1"}),
        "/1.0/instances/adrift" => {
            json!({"name": "adrift", "status": "Running", "status_code": 103, "location": "node2"})
        }
        "/1.0/instances/saved" => json!({"name": "saved", "status_code": 102, "stateful": true}),
        "/1.0/instances/brief" => json!({"name": "brief", "status_code": 103, "ephemeral": true}),
        "/1.0/instances/calm-otter" => json!({"name": "calm-otter", "status_code": 102, "ephemeral": true}),
        "/1.0/instances/c1/metadata" => json!({"architecture": "x86_64", "properties": {"release": "22.04"}}),
        "/1.0/networks/lan" => json!({"name": "lan", "managed": true}),
        "/1.0/operations" => tokens(),
        "/1.0/storage-pools" => json!([]),
        "/1.0/warnings" => json!([{"uuid": "u1", "status": "new", "last_message": "lab: \u{1b}[2Jno such device"}]),
        "/1.0/profiles/default" => json!({"name": "default", "config": {"user.a": "b"}, "devices": {}}),
        path if EDITED.iter().any(|(_, object, _)| *object == path) => {
            json!({"config": {"user.a": "b"}, "description": "d"})
        }
        _ => return None,
    })
}

fn is_overtaken(server: &Server) -> bool {
    let mut left = server.overtaken.lock();
    let is_overtaken = *left > 0;
    *left = left.saturating_sub(1);
    is_overtaken
}

pub(crate) fn sent(server: &Server, verb: &str) -> bool {
    server.requests.lock().iter().any(|(method, ..)| method == verb)
}

fn posted(server: &Server, path: &str) -> bool {
    server.requests.lock().iter().any(|(method, to, _)| method == "POST" && to == path)
}

async fn websocket(
    State(server): State<Server>,
    Query(query): Query<std::collections::BTreeMap<String, String>>,
    upgrade: WebSocketUpgrade,
) -> Response {
    let secret = query["secret"].clone();
    upgrade.on_upgrade(move |socket| async move {
        match secret.as_str() {
            "control" => control(server, socket).await,
            "in" => count(server, socket).await,
            "tty" => echo(server, socket).await,
            name => output(server, socket, name).await,
        }
    })
}

async fn control(server: Server, mut socket: WebSocket) {
    while let Some(Ok(message)) = socket.recv().await {
        if let Message::Text(text) = message {
            server.controls.lock().push(serde_json::from_str(&text).unwrap());
        }
    }
}

/// Counts the input; the exit code is the number of MiB.
async fn count(server: Server, mut socket: WebSocket) {
    let mut bytes = 0;
    while let Some(Ok(message)) = socket.recv().await {
        match message {
            Message::Binary(data) => bytes += data.len(),
            Message::Text(_) => break,
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) => {}
        }
    }
    server.exit.send_replace(Some((bytes >> 20) as i64));
}

async fn output(server: Server, mut socket: WebSocket, name: &str) {
    server.exit.subscribe().wait_for(Option::is_some).await.unwrap();
    socket.send(Message::Binary(format!("to {name}").into_bytes().into())).await.unwrap();
    socket.send(Message::Text("".into())).await.unwrap();
    let _ = socket.recv().await;
}

async fn echo(server: Server, mut socket: WebSocket) {
    while let Some(Ok(message)) = socket.recv().await {
        let Message::Binary(data) = message else { continue };
        socket.send(Message::Binary(data.clone())).await.unwrap();
        if data.contains(&b'q') {
            server.exit.send_replace(Some(3));
            socket.send(Message::Text("".into())).await.unwrap();
            return;
        }
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
