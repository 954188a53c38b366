//! The program `basalt` against a small test server: output, requests, exit codes, completion and terminal handling.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test may panic, and runs its own programs")]

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use basalt_types::instance::{Exec, running};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use serde_json::{Value, json};
use tokio::sync::watch;

/// A command that edits an object, the path of the object, and an input with an unknown nested field.
type Edited = (&'static [&'static str], &'static str, Option<(&'static str, &'static str)>);

const EDITED: [Edited; 15] = [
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
struct Server {
    /// Method, path with query, and body.
    requests: Arc<Mutex<Vec<(String, String, Value)>>>,
    controls: Arc<Mutex<Vec<Value>>>,
    initialised: Arc<Mutex<bool>>,
    /// Number of the next `PUT`s before which somebody else changes the object.
    overtaken: Arc<Mutex<usize>>,
    exit: Arc<watch::Sender<Option<i64>>>,
}

struct Running {
    server: Server,
    folder: tempfile::TempDir,
    _runtime: tokio::runtime::Runtime,
}

impl Running {
    fn start(initialised: bool) -> Self {
        let server = Server::default();
        *server.initialised.lock().unwrap() = initialised;
        let folder = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let path = folder.path().join("unix.socket");
        let router = Router::new()
            .route(&format!("{OPERATION}/websocket"), any(websocket))
            .route("/1.0/events", any(|upgrade: WebSocketUpgrade| async { upgrade.on_upgrade(silent) }))
            .fallback(answer)
            .with_state(server.clone());
        runtime.spawn(async move {
            axum::serve(tokio::net::UnixListener::bind(path).unwrap(), router).await.unwrap();
        });
        let deadline = Instant::now() + Duration::from_secs(10);
        while !folder.path().join("unix.socket").exists() {
            assert!(Instant::now() < deadline, "the server did not start");
            std::thread::yield_now();
        }
        Self { server, folder, _runtime: runtime }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_basalt"));
        command.args(words);
        self.configured(command)
    }

    /// With the environment that leads to this server.
    fn configured(&self, mut command: Command) -> Command {
        command.env("BASALT_DIR", self.folder.path()).env("BASALT_CONF", self.conf());
        for name in ["BASALT_SOCKET", "BASALT_REMOTE", "BASALT_PROJECT"] {
            command.env_remove(name);
        }
        command
    }

    fn conf(&self) -> PathBuf {
        self.folder.path().join("conf")
    }

    fn run(&self, words: &[&str]) -> Output {
        self.command(words).stdin(Stdio::null()).output().unwrap()
    }

    fn run_with(&self, words: &[&str], input: &[u8]) -> Output {
        let mut child = self.command(words);
        let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        child.wait_with_output().unwrap()
    }

    fn requests(&self) -> Vec<(String, String, Value)> {
        self.server.requests.lock().unwrap().clone()
    }
}

async fn silent(mut socket: WebSocket) {
    while socket.recv().await.is_some() {}
}

fn sync(metadata: Value) -> Response {
    Json(json!({"type": "sync", "status": "Success", "status_code": 200, "error_code": 0, "metadata": metadata}))
        .into_response()
}

fn started(metadata: Value) -> Response {
    let operation = json!({"id": OPERATION.rsplit('/').next(), "status": "Running", "status_code": 103,
                           "metadata": metadata, "resources": resources()});
    Json(json!({"type": "async", "operation": OPERATION, "metadata": operation})).into_response()
}

fn resources() -> Value {
    json!({"instances": ["/1.0/instances/calm-otter"], "backups": ["/1.0/backups/backup0"]})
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

fn failed(code: u16, text: &str) -> Response {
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
    server.requests.lock().unwrap().push((method.clone(), path.clone(), body.clone()));
    let plain = path.split('?').next().unwrap().to_owned();
    if plain.starts_with(OPERATION) {
        let code = *server.exit.subscribe().wait_for(Option::is_some).await.unwrap();
        return ended(code);
    }
    if method == "PUT" && is_overtaken(&server) {
        return failed(412, "ETag doesn't match: \"a\" is not \"b\"");
    }
    if plain == "/1.0" {
        let environment = json!({"storage_supported_drivers": [{"Name": "dir"}], "basalt_version": "0.1.0"});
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
        *server.initialised.lock().unwrap() = true;
        server.exit.send_replace(Some(0));
        return started(json!({}));
    }
    if !*server.initialised.lock().unwrap() {
        return failed(503, "not initialised: run `basalt init`");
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
            let late = "199 basalt \"saved, but not in force yet on n2 (offline)\"";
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
        ("POST", "/1.0/instances/v1/console") => started(json!({"fds": {"0": "tty", "control": "control"}})),
        ("GET", "/1.0/instances/v1/console") => "a picture".into_response(),
        ("POST", "/1.0/instances") => started(json!({})),
        ("GET", path) if path.ends_with("/backups/backup0/export") => backup(path),
        ("POST" | "DELETE", path) if path.contains("/backups") => started(json!({})),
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
                    "obstacles": ["device srv is of its member alone"], "size": 3 << 29});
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
        "/1.0/instances/saved" => json!({"name": "saved", "status_code": 102, "stateful": true}),
        "/1.0/instances/brief" => json!({"name": "brief", "status_code": 103, "ephemeral": true}),
        "/1.0/instances/calm-otter" => json!({"name": "calm-otter", "status_code": 102, "ephemeral": true}),
        "/1.0/instances/c1/metadata" => json!({"architecture": "x86_64", "properties": {"release": "22.04"}}),
        "/1.0/networks/lan" => json!({"name": "lan", "managed": true}),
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
    let mut left = server.overtaken.lock().unwrap();
    let is_overtaken = *left > 0;
    *left = left.saturating_sub(1);
    is_overtaken
}

fn sent(server: &Server, verb: &str) -> bool {
    server.requests.lock().unwrap().iter().any(|(method, ..)| method == verb)
}

fn posted(server: &Server, path: &str) -> bool {
    server.requests.lock().unwrap().iter().any(|(method, to, _)| method == "POST" && to == path)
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
            server.controls.lock().unwrap().push(serde_json::from_str(&text).unwrap());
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

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn lists_in_all_formats() {
    let running = Running::start(true);
    let table = running.run(&["list"]);
    let expected = "\
+------+---------+-----------------+------+-----------+-----------+----------+
| NAME |  STATE  |      IPV4       | IPV6 |   TYPE    | SNAPSHOTS | LOCATION |
";
    let cells = |line: &str| line.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let printed = text(&table.stdout);
    assert_eq!(cells(printed.lines().nth(1).unwrap()), cells(expected.lines().nth(1).unwrap()), "{printed}");
    assert!(printed.contains("| web  | RUNNING | 10.0.0.2 (eth0) |"), "{printed}");
    assert_eq!(text(&running.run(&["list", "-c", "nL", "-f", "csv"]).stdout), "db,node2\nweb,node1\n");
    assert_eq!(text(&running.run(&["list", "-c", "n", "-f", "csv", "status=running"]).stdout), "web\n");
    let objects: Value = serde_json::from_slice(&running.run(&["list", "-f", "json"]).stdout).unwrap();
    assert_eq!(objects[1]["state"]["network"]["eth0"]["addresses"][0]["address"], "10.0.0.2");
    assert_eq!(running.run(&["list", "-c", "?"]).status.code(), Some(1));
}

#[test]
fn a_list_of_all_projects_names_none() {
    let running = Running::start(true);
    let lists =
        [&["list"][..], &["image", "list"], &["migration", "list"], &["network", "list"], &["operation", "list"]];
    for list in lists {
        let mut command = running.command(&[list, &["--all-projects"]].concat());
        command.env("BASALT_PROJECT", "lab").stdin(Stdio::null()).output().unwrap();
    }
    let paths = running.requests().into_iter().map(|(_, path, _)| path);
    let lists_of_all: Vec<String> = paths.filter(|path| path.contains("all-projects=true")).collect();
    assert_eq!(lists_of_all.len(), lists.len(), "{lists_of_all:?}");
    assert!(!lists_of_all.iter().any(|path| path.contains("project=lab")), "{lists_of_all:?}");
}

#[test]
fn moves_are_listed_and_cancelled() {
    let running = Running::start(true);
    let listed = text(&running.run(&["migration", "list", "--all-projects", "-f", "csv"]).stdout);
    let web = "web,default,node1,node2,COPYING,Copying to node2: 42% (3.40MB/s),2026-11-23 01:02 UTC";
    assert_eq!(listed, format!("db,default,node1,,WAITING,,\n{web}\n"));
    assert_eq!(text(&running.run(&["migration", "cancel", "web"]).stdout), "Cancelled the move of web\n");
    let (method, path, _) = running.requests().pop().unwrap();
    assert_eq!((&*method, &*path), ("DELETE", "/1.0/migrations/web"));
}

#[test]
fn a_plan_moves_nothing() {
    let running = Running::start(true);
    let shown = text(&running.run(&["move", "web", "--target", "node2", "--plan"]).stdout);
    assert!(shown.contains("to: node2\n") && shown.contains("guest: runs\n"), "{shown}");
    let listed = text(&running.run(&["cluster", "evacuate", "node1", "--plan", "-f", "csv"]).stdout);
    let (db, web) = ("db,default,node1,,is stopped and stays", "web,default,node1,node2,moves while it runs,,,");
    assert_eq!(listed, format!("{db},,1.50GiB,device srv is of its member alone\n{web}\n"));
    let listed = text(&running.run(&["cluster", "rebalance", "--plan", "-f", "csv"]).stdout);
    assert_eq!(listed, "c1,default,node1,node2,moves and restarts,1.9s,,\n");
    for words in [&["move", "web/s1", "web/s2", "--target", "node2", "--plan"][..], &["move", "web", "new", "--plan"]] {
        let refused = running.run(words);
        assert!(text(&refused.stderr).contains("--plan"), "{words:?}: {}", text(&refused.stderr));
    }
    let paths: Vec<String> = running.requests().into_iter().map(|(_, path, _)| path).collect();
    let plans = ["/1.0/instances/web/plan?target=node2", "/1.0/cluster/members/node1/plan", "/1.0/cluster/rebalance"];
    assert_eq!(paths, plans);
}

#[test]
fn a_member_is_fenced_once_its_end_is_confirmed() {
    let running = Running::start(true);
    let planned = running.run(&["cluster", "fence", "node1", "-f", "csv"]);
    let (db, web) = ("db,default,,stays down,device srv is of its member alone\n", "web,default,node2,starts there,\n");
    assert_eq!((planned.status.code(), text(&planned.stdout)), (Some(0), format!("{db}{web}")));
    let said = text(&planned.stderr);
    assert!(said.starts_with("Nothing was changed: turn node1 off") && said.contains("--confirm"), "{said}");
    running.server.exit.send_replace(Some(0));
    let fenced = running.run(&["cluster", "fence", "node1", "--confirm", "-f", "csv"]);
    assert_eq!((fenced.status.code(), text(&fenced.stdout)), (Some(0), web.to_owned()));
    assert_eq!(text(&fenced.stderr), "Fenced node1\n");
    let changes = running.requests().into_iter().filter(|(method, ..)| method == "POST");
    let changes: Vec<_> = changes.map(|(_, path, body)| (path, body["action"].clone())).collect();
    let sent = |what: &str| (format!("/1.0/cluster/members/node1/{what}"), json!("fence"));
    assert_eq!(changes, [sent("plan"), sent("state")]);
}

#[test]
fn exec_passes_on_streams_and_exit_code() {
    let running = Running::start(true);
    let mut child = running
        .command(&["exec", "c1", "--env", "A=b", "--cwd", "/srv", "--", "wc", "-c"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(&vec![0; 5 << 20]).unwrap();
    drop(stdin);
    let done = child.wait_with_output().unwrap();
    assert_eq!(done.status.code(), Some(5), "{}", text(&done.stderr));
    assert_eq!((text(&done.stdout), text(&done.stderr)), ("to out".to_owned(), "to err".to_owned()));
    let (.., body) = running.requests()[0].clone();
    assert_eq!(body["command"], json!(["wc", "-c"]));
    assert_eq!(
        (&body["environment"], &body["cwd"], &body["interactive"]),
        (&json!({"A": "b"}), &json!("/srv"), &json!(false))
    );
}

#[test]
fn a_screen_is_shown_in_the_viewer_that_is_installed() {
    let running = Running::start(true);
    let viewers = running.folder.path().join("viewers");
    std::fs::create_dir(&viewers).unwrap();
    let start = |option: &[&str]| {
        let mut command = running.command(&[&["console", "v1"][..], option].concat());
        command.env("PATH", &viewers).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    // Without one, the user can connect another.
    let mut child = start(&["--vga"]);
    let mut address = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut address).unwrap();
    let socket = address.trim().strip_prefix("spice+unix://").unwrap();
    let mut viewer = std::os::unix::net::UnixStream::connect(socket).unwrap();
    let mut answer = [0; 4];
    viewer.write_all(b"REDQ").unwrap();
    viewer.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"REDQ");
    drop(viewer);
    let ended = child.wait_with_output().unwrap();
    assert!(ended.status.success() && text(&ended.stderr).contains("virt-viewer"), "{}", text(&ended.stderr));
    assert!(!Path::new(socket).exists());
    assert_eq!(running.requests()[0].2["type"], "vga");
    // Stands in for a viewer: it prints its argument, and ends.
    for (viewer, option) in [("spicy", "--uri="), ("remote-viewer", "")] {
        std::os::unix::fs::symlink("/bin/echo", viewers.join(viewer)).unwrap();
        let ended = start(&["--type", "vga"]).wait_with_output().unwrap();
        let shown = text(&ended.stdout);
        assert!(ended.status.success() && shown.starts_with(&format!("{option}spice+unix:///")), "{shown}");
    }
    std::os::unix::fs::symlink("/bin/echo", viewers.join("xtigervncviewer")).unwrap();
    let ended = start(&["--type", "vnc"]).wait_with_output().unwrap();
    assert!(ended.status.success() && text(&ended.stdout).starts_with('/'), "{}", text(&ended.stderr));
    assert_eq!(running.requests().last().unwrap().2["type"], "vnc");
    assert!(text(&running.run(&["console", "v1", "--port", "0"]).stderr).contains("--type vnc"));
    let file = running.folder.path().join("screen.png");
    assert!(running.run(&["console", "v1", "--screenshot", file.to_str().unwrap()]).status.success());
    assert_eq!(std::fs::read(file).unwrap(), b"a picture");
    assert_eq!(running.requests().last().unwrap().1, "/1.0/instances/v1/console?type=vga");
}

#[test]
fn an_empty_edit_and_one_with_unknown_fields_change_nothing() {
    let running = Running::start(true);
    for (words, path, below) in EDITED {
        let unknown = ("description: new\nConfig:\n  user.a: c\n", "line 2: unknown field \"Config\"");
        let empty = ["", "# a comment\n"].map(|input| (input, "nothing was changed"));
        for (input, named) in empty.into_iter().chain([unknown]).chain(below) {
            let refused = running.run_with(words, input.as_bytes());
            assert_eq!(refused.status.code(), Some(1), "{words:?} < {input:?}");
            assert!(text(&refused.stderr).contains(named), "{words:?} < {input:?}: {}", text(&refused.stderr));
        }
        assert!(!running.requests().iter().any(|(method, ..)| method == "PUT"), "{words:?}");
        let shown = "description: new\n";
        let wide: Vec<u8> = [0xfeff].into_iter().chain(shown.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for input in [shown.as_bytes(), &wide] {
            let done = running.run_with(words, input);
            assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
            let (method, at, body) = running.requests().pop().unwrap();
            assert_eq!((&*method, at.split('?').next().unwrap()), ("PUT", path));
            assert_eq!(body["description"], "new", "{words:?}");
        }
        running.server.requests.lock().unwrap().clear();
    }
}

#[test]
fn what_show_prints_is_valid_input() {
    let running = Running::start(true);
    for (words, ..) in EDITED {
        let show: Vec<&str> = words.iter().map(|word| if *word == "edit" { "show" } else { *word }).collect();
        let shown = text(&running.run(&show).stdout);
        assert!(shown.contains("description: d"), "{show:?}: {shown}");
        let done = running.run_with(words, shown.as_bytes());
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
    }
    let created: [&[&str]; 6] = [
        &["profile", "create", "p2"],
        &["network", "create", "n2"],
        &["storage", "create", "s2", "dir"],
        &["project", "create", "q2"],
        &["network", "acl", "create", "a2"],
        &["network", "zone", "create", "z2"],
    ];
    for (words, (shown, ..)) in
        created.into_iter().zip([EDITED[0], EDITED[3], EDITED[2], EDITED[1], EDITED[7], EDITED[8]])
    {
        let show: Vec<&str> = shown.iter().map(|word| if *word == "edit" { "show" } else { *word }).collect();
        let shown = text(&running.run(&show).stdout);
        let done = running.run_with(words, shown.as_bytes());
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
        let (method, _, body) = running.requests().pop().unwrap();
        assert_eq!(
            (method.as_str(), &body["name"]),
            ("POST", &json!(words.iter().rfind(|w| w.ends_with('2')).unwrap()))
        );
        assert_eq!((&body["config"], &body["description"]), (&json!({"user.a": "b"}), &json!("d")), "{words:?}");
    }
}

/// Files as people save them, with the right result.
#[test]
fn files_of_people_are_read_as_meant_or_refused_by_name() {
    let running = Running::start(true);
    let edit = ["profile", "edit", "p1"];
    let sent = || running.requests().pop().unwrap().2;
    let empty = "description: Small web servers\nconfig:\n  limits.cpu: 2\n  user.v: 22.10\n  user.note:\n";
    assert_eq!(running.run_with(&edit, empty.as_bytes()).status.code(), Some(0));
    assert_eq!(sent()["config"], json!({"limits.cpu": "2", "user.v": "22.10", "user.note": ""}));
    let wrong = running.run_with(&edit, b"config:\n  limits.cpu: [2]\n");
    assert_eq!(text(&wrong.stderr), "Error: line 2: config.limits.cpu: must be a single value, not a list or group\n");

    let script = b"#cloud-config\npackages: [nginx]\n";
    let puts: [&[&str]; 4] = [
        &["config", "set", "c1", "cloud-init.user-data", "-"],
        &["config", "set", "c1", "cloud-init.user-data=-"],
        &["profile", "set", "p1", "cloud-init.user-data", "-"],
        &["profile", "set", "p1", "cloud-init.user-data=-"],
    ];
    for words in puts {
        assert_eq!(running.run_with(words, script).status.code(), Some(0), "{words:?}");
        let put = running.requests().into_iter().rfind(|(method, ..)| method == "PUT").unwrap().2;
        assert_eq!(put["config"]["cloud-init.user-data"], "#cloud-config\npackages: [nginx]\n", "{words:?}");
    }
    let two = running.run_with(&["profile", "set", "p1", "user.a=-", "user.b=-"], script);
    assert!(text(&two.stderr).contains("only one value"), "{}", text(&two.stderr));

    running.server.exit.send_replace(Some(0));
    let given = b"config:\n  limits.cpu: 4\n  limits.memory: 64MiB\n  volatile.x: y\nprofiles: [web]\n";
    let launched = running.run_with(&["launch", "debian", "-c", "limits.cpu=2"], given);
    assert_eq!(launched.status.code(), Some(0), "{}", text(&launched.stderr));
    let (.., body) = running.requests().into_iter().rfind(|(method, ..)| method == "POST").unwrap();
    assert_eq!(body["config"], json!({"limits.cpu": "2", "limits.memory": "64MiB"}));
    assert_eq!(body["profiles"], json!(["web"]));
    let refused = running.run_with(&["launch", "debian"], b"confg: {}\n");
    assert!(text(&refused.stderr).contains("line 1: unknown field \"confg\""), "{}", text(&refused.stderr));
}

#[test]
fn image_metadata_of_an_instance_is_text_as_written() {
    let running = Running::start(true);
    let shown = text(&running.run(&["config", "metadata", "show", "c1"]).stdout);
    let edited = running.run_with(&["config", "metadata", "edit", "c1"], shown.replace("22.04", "22.10").as_bytes());
    assert_eq!(edited.status.code(), Some(0), "{}", text(&edited.stderr));
    assert_eq!(running.requests().pop().unwrap().2["properties"], json!({"release": "22.10"}));
    let made = running.run_with(&["config", "template", "edit", "c1", "hosts.tpl"], b"{{ container.name }}");
    assert_eq!(made.status.code(), Some(0), "{}", text(&made.stderr));
    let (method, path, _) = running.requests().pop().unwrap();
    assert_eq!((&*method, &*path), ("POST", "/1.0/instances/c1/metadata/templates?path=hosts.tpl"));
}

#[test]
fn a_loop_keeps_the_rest_of_its_list() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let list = running.folder.path().join("names");
    std::fs::write(&list, "web1\nweb2\n").unwrap();
    let mut list = std::fs::File::open(list).unwrap();
    list.read_exact(&mut [0; 5]).unwrap();
    let launched = running.command(&["launch", "debian"]).stdin(list.try_clone().unwrap()).output().unwrap();
    assert_eq!(launched.status.code(), Some(0), "{}", text(&launched.stderr));
    let mut rest = String::new();
    list.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "web2\n");
}

#[test]
fn a_new_profile_waits_for_its_description() {
    let running = Running::start(true);
    let mut create = running.command(&["profile", "create", "p2"]);
    let mut create = create.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Longer than other commands wait.
    std::thread::sleep(Duration::from_secs(6));
    create.stdin.take().unwrap().write_all(b"description: late\n").unwrap();
    let created = create.wait_with_output().unwrap();
    assert_eq!(created.status.code(), Some(0), "{}", text(&created.stderr));
    assert_eq!(running.requests().pop().unwrap().2["description"], "late");
}

#[test]
fn a_preseed_with_unknown_fields_makes_nothing() {
    let running = Running::start(true);
    let wide = |text: &str| -> Vec<u8> {
        [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let cases = [
        ("storage_pools:\n- name: oppool\n  driver: dir\n  source: /srv/oppool\n", "line 4: unknown field \"source\""),
        ("networks:\n- name: opbr0\n  typ: ovn\n", "line 3: unknown field \"typ\""),
    ];
    for (preseed, named) in cases {
        for input in [preseed.as_bytes(), &wide(preseed)] {
            let file = running.folder.path().join("preseed.yaml");
            std::fs::write(&file, input).unwrap();
            for refused in [
                running.run(&["init", "--preseed", file.to_str().unwrap()]),
                running.run_with(&["init", "--preseed", "-"], input),
            ] {
                assert_eq!(refused.status.code(), Some(1));
                assert!(text(&refused.stderr).contains(named), "{}", text(&refused.stderr));
            }
        }
    }
    assert!(running.requests().iter().all(|(method, ..)| method == "GET"));
}

#[test]
fn a_preseed_says_what_it_leaves_as_it_is() {
    let running = Running::start(true);
    let preseed = "\
networks:
- name: net0
  config: {user.a: c, ipv4.address: auto}
profiles:
- name: default
  config: {user.a: c, user.b: new}
";
    let done = running.run_with(&["init", "--preseed"], preseed.as_bytes());
    let said = text(&done.stderr);
    assert_eq!(done.status.code(), Some(0), "{said}");
    for object in ["network net0", "profile default"] {
        assert!(said.contains(&format!("{object} already exists and keeps its own user.a\n")), "{said}");
    }
}

#[test]
fn names_may_have_a_remote() {
    let running = Running::start(true);
    assert_eq!(text(&running.run(&["list", "local:w", "-f", "csv", "-c", "n"]).stdout), "web\n");
    let unknown = running.run(&["list", "prod:"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert_eq!(text(&unknown.stderr), "Error: there is no remote \"prod\": see `basalt remote list`\n");
}

#[test]
fn errors_use_no_words_of_libraries() {
    let running = Running::start(true);
    let lines: [&[&str]; 7] = [
        &["stop", "c1", "--timeout", "soon"],
        &["exec", "c1", "--user", "root", "--", "id"],
        &["file", "create", "c1/x", "--uid", "-1"],
        &["network", "trace", "c1", "10.0.0.1", "--port", "x"],
        &["network", "zone", "record", "entry", "add", "z", "www", "A", "192.0.2.1", "--ttl", "x"],
        &["top", "--interval", "x"],
        &["top", "--interval", "0"],
    ];
    let inputs =
        ["config: {a: 1, a: 2}", "config: [1]", "devices: x", "description: [x]", "a: b: c", "- x", "{", "\t- a: b"];
    let refused = lines.map(|words| running.run(words));
    let refused =
        refused.into_iter().chain(inputs.map(|input| running.run_with(&["profile", "edit", "p1"], input.as_bytes())));
    for refused in refused {
        let said = text(&refused.stderr);
        assert!([Some(1), Some(2)].contains(&refused.status.code()), "{said}");
        for word in ["Option<", "Policy", "invalid digit", "expected a ", "struct ", "deserialize", "sequence start"] {
            assert!(!said.contains(word), "{said}");
        }
    }
}

#[test]
fn keys_that_wait_for_the_next_start_are_named() {
    let running = Running::start(true);
    let set = |name: &str| text(&running.run(&["config", "set", name, "limits.cpu=2", "limits.memory=1GiB"]).stderr);
    assert_eq!(set("running"), "limits.memory takes effect at the next start of running\n");
    assert_eq!(set("c1"), "");
}

#[test]
fn text_of_strangers_cannot_control_the_terminal() {
    let running = Running::start(true);
    let listed = text(&running.run(&["image", "list", "-c", "fd"]).stdout);
    assert!(listed.contains("\\x1b[2Jnice"), "{listed}");
    let csv = text(&running.run(&["image", "list", "-c", "fd", "-f", "csv,header"]).stdout);
    assert_eq!(csv, "FINGERPRINT,DESCRIPTION\nabababababab,\\x1b[2Jnice\n");
    let warnings = text(&running.run(&["warning", "list", "-f", "csv,header"]).stdout);
    let ends: Vec<&str> = warnings.lines().filter_map(|line| line.rsplit(',').next()).collect();
    assert_eq!(ends, ["MESSAGE", "lab: \\x1b[2Jno such device"]);
    let bare = text(&running.run(&["image", "list", "-c", "f", "-f", "table,noheader"]).stdout);
    assert!(!bare.contains("FINGERPRINT") && bare.contains("| abababababab |"), "{bare}");
}

#[test]
fn a_warning_of_a_member_is_shown_once_and_beside_the_data() {
    let running = Running::start(true);
    // Both the request that reads the network and the one that changes it are answered with the warning.
    let set = running.run(&["network", "set", "slow", "user.a=b"]);
    assert_eq!(text(&set.stderr), "Warning: saved, but not in force yet on n2 (offline)\n");
    assert_eq!((set.status.code(), text(&set.stdout)), (Some(0), String::new()));
    assert_eq!(text(&running.run(&["-q", "network", "set", "slow", "user.a=b"]).stderr), "");
}

#[test]
fn debug_shows_each_request_without_secrets() {
    let running = Running::start(true);
    let listed = running.run(&["--debug", "list", "-c", "n", "-f", "csv"]);
    assert_eq!(text(&listed.stdout), "db\nweb\n");
    let said = text(&listed.stderr);
    assert!(said.starts_with("DEBUG GET /1.0/instances?recursion=2: 200 OK after "), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    let said = text(&running.run(&["--debug", "exec", "c1", "--", "true"]).stderr);
    assert!(said.contains("/websocket?secret=...: 101 Switching Protocols after "), "{said}");
    assert!(!said.contains("secret=in") && !said.contains("secret=control"), "{said}");
}

#[test]
fn commands_of_other_clients_lead_to_ours() {
    let running = Running::start(true);
    for (line, ours) in [
        (&["snapshot", "c1", "s1"][..], "basalt snapshot create"),
        (&["restore", "c1", "s1"], "basalt snapshot restore"),
        (&["init", "debian", "c1"], "basalt create IMAGE"),
    ] {
        let refused = running.run(line);
        assert_eq!(refused.status.code(), Some(2));
        assert!(text(&refused.stderr).contains(ours), "{}", text(&refused.stderr));
    }
}

#[test]
fn a_recovery_says_first_what_it_has_found() {
    let running = Running::start(true);
    let looked = running.run(&["recover", "--pool", "fast,driver=dir,source=/srv/fast,location=node2"]);
    let (found, said) = (text(&looked.stdout), text(&looked.stderr));
    assert_eq!(looked.status.code(), Some(0), "{said}");
    assert!(
        found.contains("mail") && said.contains("Missing: Network \"lab\"") && said.contains("--yes"),
        "{found}{said}"
    );
    let pool = json!({"name": "fast", "driver": "dir", "config": {"source": "/srv/fast"}, "location": "node2"});
    assert_eq!(running.requests()[0].2["pools"], json!([pool]));
    let refused = running.run(&["recover", "--yes"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("--partial"));
    assert!(running.requests().iter().all(|(_, path, _)| path == "/internal/recover/validate"));
    assert_eq!(running.run(&["recover", "--yes", "--partial"]).status.code(), Some(0));
    let (_, path, body) = running.requests().pop().unwrap();
    assert_eq!((path.as_str(), &body["partial"]), ("/internal/recover/import", &json!(true)));
}

#[test]
fn a_project_can_be_the_default_on_this_machine() {
    let running = Running::start(true);
    assert_eq!(running.run(&["project", "switch", "lab"]).status.code(), Some(0));
    assert_eq!(text(&running.run(&["project", "get-current"]).stdout), "lab\n");
    assert_eq!(text(&running.run(&["remote", "get-default"]).stdout), "local\n");
    running.run(&["list"]);
    assert_eq!(running.requests().pop().unwrap().1, "/1.0/instances?recursion=2&project=lab");
    running.run(&["list", "--project", "default"]);
    assert_eq!(running.requests().pop().unwrap().1, "/1.0/instances?recursion=2&project=default");
    // The choice ends with the project.
    assert_eq!(running.run(&["project", "delete", "lab", "--force"]).status.code(), Some(0));
    assert!(running.requests().iter().any(|(method, path, _)| method == "DELETE" && path.contains("force=1")));
    running.run(&["list"]);
    assert_eq!(running.requests().pop().unwrap().1, "/1.0/instances?recursion=2");
}

#[test]
fn members_and_images_have_keys_and_groups_new_names() {
    let running = Running::start(true);
    let sent = |words: &[&str]| {
        let done = running.run(words);
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
        running.requests().into_iter().rfind(|(method, ..)| method != "GET").unwrap()
    };
    let (_, path, body) = sent(&["cluster", "set", "node2", "scheduler.instance", "manual"]);
    assert_eq!(
        (path.as_str(), &body["config"]["scheduler.instance"]),
        ("/1.0/cluster/members/node2", &json!("manual"))
    );
    assert_eq!(sent(&["cluster", "unset", "node2", "user.a"]).2["config"], json!({}));
    assert_eq!(text(&running.run(&["cluster", "get", "node2", "user.a"]).stdout), "b\n");
    assert_eq!(text(&running.run(&["image", "get-property", "debian", "os"]).stdout), "Debian\n");
    let properties = sent(&["image", "set-property", "debian", "release", "22.10"]).2["properties"].clone();
    assert_eq!(properties, json!({"os": "Debian", "release": "22.10"}));
    assert_eq!(sent(&["image", "unset-property", "debian", "os"]).2["properties"], json!({}));
    for words in [&["profile", "set", "p1"][..], &["network", "set", "net0"], &["config", "set", "c1"]] {
        let (method, _, body) = sent(&[words, &["--property", "description=new"]].concat());
        assert_eq!((&*method, body), ("PATCH", json!({"description": "new"})), "{words:?}");
    }
    assert_eq!(text(&running.run(&["project", "get", "lab", "description", "-p"]).stdout), "d\n");
    let (_, path, body) = sent(&["cluster", "group", "rename", "gpu", "fast"]);
    assert_eq!((path.as_str(), body), ("/1.0/cluster/groups/gpu", json!({"name": "fast"})));
}

#[test]
fn instances_are_connected_and_disconnected() {
    let running = Running::start(true);
    let devices = |words: &[&str]| {
        let done = running.run(words);
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
        running.requests().into_iter().rfind(|(method, ..)| method == "PUT").unwrap().2["devices"].clone()
    };
    let nic = json!({"type": "nic", "network": "lan", "name": "eth1"});
    assert_eq!(devices(&["network", "attach", "lan", "c1", "second", "eth1"]), json!({ "second": nic }));
    assert_eq!(devices(&["network", "detach", "lan", "running"]), json!({}));
}

#[test]
fn pools_grow_and_volumes_are_made_moved_and_attached() {
    const VOLUMES: &str = "/1.0/storage-pools/fast/volumes/custom";
    let running = Running::start(true);
    let sent = |line: &str| {
        let done = running.run_with(&line.split(' ').collect::<Vec<_>>(), b"");
        assert_eq!(done.status.code(), Some(0), "{line}: {}", text(&done.stderr));
        running.requests().into_iter().rfind(|(method, ..)| method != "GET").unwrap()
    };
    let (method, path, body) = sent("storage set fast size=20GiB --target node2");
    assert_eq!((&*method, &*path), ("PUT", "/1.0/storage-pools/fast?target=node2"));
    assert_eq!(body["config"]["size"], "20GiB");
    let (method, path, body) = sent("storage volume create fast data size=1GiB --type block --target node2");
    assert_eq!((&*method, path), ("POST", format!("{VOLUMES}?target=node2")));
    assert_eq!(
        (&body["name"], &body["content_type"], &body["config"]),
        (&json!("data"), &json!("block"), &json!({"size": "1GiB"}))
    );
    let (_, path, body) = sent("storage volume move fast/data slow/old --target-project lab");
    assert_eq!((path, body), (format!("{VOLUMES}/data"), json!({"name": "old", "pool": "slow", "project": "lab"})));
    let (_, path, body) = sent("storage volume move fast/data fast/data --target node1 --destination-target node2");
    assert_eq!(path, format!("{VOLUMES}/data?target=node2"), "the cluster moves it in one step");
    assert_eq!((&body["migration"], &body["source"]["location"]), (&json!(true), &json!("node1")));
    let (_, path, body) = sent("storage volume snapshot restore fast data snap0 --target node2");
    assert_eq!((path, &body["restore"]), (format!("{VOLUMES}/data?target=node2"), &json!("snap0")));
    let disk = json!({"type": "disk", "pool": "fast", "source": "data", "path": "/srv"});
    assert_eq!(sent("storage volume attach fast data c1 /srv").2["devices"], json!({ "data": disk }));
    let (_, path, _) = sent("storage volume file delete fast data/notes.txt");
    assert_eq!(path, format!("{VOLUMES}/data/files?path=%2Fnotes.txt"));
}

#[test]
fn the_space_of_a_pool_is_shown_without_a_broken_member() {
    let running = Running::start(true);
    let done = running.run(&["storage", "info", "half", "--format", "csv"]);
    let said = text(&done.stderr);
    assert_eq!((done.status.code(), &*text(&done.stdout)), (Some(0), "node2,1.00KiB,2.00KiB\n"), "{said}");
    assert!(said.contains("Warning: member node1: storage pool half is not available"), "{said}");
    let done = running.run(&["storage", "info", "half", "--target", "node1"]);
    let said = text(&done.stderr);
    assert!(done.status.code() == Some(1) && said.contains("disk is missing") && !said.contains("Hint"), "{said}");
}

#[test]
fn an_export_is_a_whole_file_or_none() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let folder = running.folder.path().join("exports");
    std::fs::create_dir(&folder).unwrap();
    let export = |name: &str, to: &Path| {
        let done = running.run(&["export", name, to.to_str().unwrap(), "--instance-only", "--compression", "zstd"]);
        let files = std::fs::read_dir(&folder).unwrap().count();
        (done.status.code().unwrap(), files, text(&done.stderr))
    };
    let (code, files, said) = export("c1", &folder);
    assert_eq!((code, files), (0, 1), "{said}");
    let file = folder.join("c1.tar.gz");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "a backup");
    let requests = running.requests();
    let (_, path, body) = requests.iter().find(|(method, ..)| method == "POST").unwrap();
    assert_eq!((path.as_str(), &body["instance_only"]), ("/1.0/instances/c1/backups", &json!(true)));
    assert_eq!(body["compression_algorithm"], "zstd");
    assert!(body["expires_at"].as_str().unwrap().starts_with("20"), "nobody may be left to delete it: {body}");
    let deleted = |name: &str| {
        let path = format!("/1.0/instances/{name}/backups/backup0");
        running.requests().iter().any(|(method, to, _)| method == "DELETE" && *to == path)
    };
    assert!(deleted("c1"));

    let (code, _, said) = export("c1", &file);
    assert!(code == 1 && said.contains("exists already"), "{said}");
    assert_eq!(running.requests().len(), requests.len(), "nothing was asked for");
    std::fs::remove_file(&file).unwrap();
    let (code, files, said) = export("cut", &folder);
    assert_eq!((code, files), (1, 0), "{said}");
    assert!(deleted("cut"));

    let piped = running.run(&["export", "c1", "-"]);
    assert_eq!((piped.status.code(), text(&piped.stdout)), (Some(0), "a backup".to_owned()), "and nothing else");
    assert_ne!(running.run(&["export", "cut", "-"]).status.code(), Some(0));
    let imported = running.run_with(&["import", "-", "c2"], &piped.stdout);
    assert_eq!(text(&imported.stdout), "Created instance c2\n", "{}", text(&imported.stderr));
}

#[test]
fn a_disk_becomes_a_virtual_machine() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let file = running.folder.path().join("old server.img");
    let mut disk = vec![0u8; 4 << 20];
    // An MBR with code, and some data.
    for (at, byte) in [(0, 0xeb), (510, 0x55), (511, 0xaa), (3 << 20, 7)] {
        disk[at] = byte;
    }
    std::fs::write(&file, disk).unwrap();
    let words = ["import-vm", file.to_str().unwrap(), "--network", "lan"];
    let bare = running.command(&words).env("PATH", running.folder.path()).output().unwrap();
    assert!(text(&bare.stderr).contains("install the package qemu-utils"), "{}", text(&bare.stderr));
    if !Path::new("/usr/bin/qemu-nbd").exists() {
        return basalt_facility::skip("basalt import-vm", "there is no qemu-nbd");
    }
    let refused = running.run(&words);
    assert!(text(&refused.stderr).contains("starts with a BIOS"), "{}", text(&refused.stderr));

    let words = [&words[..], &["--firmware", "uefi"]].concat();
    let unknown = running.run(&[&words[..], &["--network", "a=lam"]].concat());
    assert!(text(&unknown.stderr).contains("--network lam"), "{}", text(&unknown.stderr));
    let plan = text(&running.run(&[&words[..], &["--plan"]].concat()).stdout);
    assert!(plan.contains("name: old-server\n") && plan.contains("size: 4MiB\n"), "{plan}");
    assert!(running.requests().iter().all(|(method, ..)| method == "GET"));
    let made = running.run(&words);
    assert_eq!(text(&made.stdout), "Created instance old-server\n", "{}", text(&made.stderr));
    assert!(running.requests().iter().any(|(method, path, _)| method == "POST" && path == "/1.0/instances"));
}

#[test]
fn a_small_change_is_made_again_if_another_was_first() {
    let running = Running::start(true);
    let run = |words: &[&str], overtaken: usize| {
        running.server.requests.lock().unwrap().clear();
        *running.server.overtaken.lock().unwrap() = overtaken;
        let done = match words.contains(&"edit") {
            true => running.run_with(words, b"description: new\n"),
            false => running.run(words),
        };
        let puts = running.requests().into_iter().filter(|(method, ..)| method == "PUT").count();
        (done.status.code(), puts, text(&done.stderr))
    };
    let small: [&[&str]; 11] = [
        &["config", "device", "add", "c1", "second", "nic", "network=lan"],
        &["profile", "device", "add", "p1", "second", "nic", "network=lan"],
        &["config", "set", "c1", "user.b=c"],
        &["config", "set", "core.dns_address=192.0.2.1"],
        &["profile", "set", "p1", "user.b=c"],
        &["profile", "add", "c1", "p1"],
        &["network", "set", "net0", "user.b=c"],
        &["network", "acl", "set", "web", "user.b=c"],
        &["cluster", "set", "node2", "user.b=c"],
        &["storage", "volume", "set", "fast", "data", "user.b=c"],
        &["image", "set-property", "debian", "release", "22.10"],
    ];
    for words in small {
        assert_eq!(run(words, 2), (Some(0), 3, String::new()), "{words:?}");
    }
    // Not for ever, and not with a whole object: its user has not seen the other change.
    for (words, puts) in [(small[0], 10), (EDITED[4].0, 1)] {
        let (code, sent, error) = run(words, usize::MAX);
        assert_eq!((code, sent), (Some(1), puts), "{words:?}");
        assert!(error.contains("changed by somebody else"), "{error}");
    }
}

#[test]
fn failures_have_exit_code_1_and_a_hint() {
    let running = Running::start(true);
    let missing = running.run(&["start", "nobody"]);
    assert_eq!(missing.status.code(), Some(1));
    assert_eq!(text(&missing.stderr), "Error: nobody: Instance not found\n");
    assert!(missing.stdout.is_empty());
    for line in ["config set nobody user.a=b", "config device list nobody", "info nobody", "snapshot list nobody"] {
        let missing = running.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(text(&missing.stderr), "Error: nobody: Instance not found\n", "{line}");
    }
    let nowhere = running.command(&["list"]).env("BASALT_SOCKET", "/nonexistent").output().unwrap();
    assert_eq!(nowhere.status.code(), Some(1));
    assert!(text(&nowhere.stderr).contains("Hint: is basaltd running"), "{}", text(&nowhere.stderr));
    assert_eq!(running.run(&["list", "--wrong"]).status.code(), Some(2));
    let fresh = Running::start(false);
    assert!(text(&fresh.run(&["list"]).stderr).contains("run `basalt init`"));
}

#[test]
fn init_creates_a_cluster_with_a_pool_a_network_and_a_profile() {
    let running = Running::start(false);
    let made = running.run(&["init", "--auto", "--name", "node1", "--address", "10.0.0.1"]);
    assert_eq!(made.status.code(), Some(0), "{}", text(&made.stderr));
    let changes: Vec<_> = running.requests().into_iter().filter(|(method, ..)| method != "GET").collect();
    let done: Vec<_> = changes.iter().map(|(method, path, _)| (method.as_str(), path.as_str())).collect();
    let expected = [
        ("PUT", "/1.0/cluster"),
        ("POST", "/1.0/storage-pools"),
        ("POST", "/1.0/networks"),
        ("PUT", "/1.0/profiles/default"),
    ];
    assert_eq!(done, expected);
    assert_eq!(changes[0].2["server_name"], "node1");
    assert_eq!(changes[0].2["server_address"], "10.0.0.1:8443");
    assert_eq!((&changes[1].2["name"], &changes[1].2["driver"]), (&json!("default"), &json!("dir")));
    assert_eq!((&changes[2].2["name"], &changes[2].2["type"]), (&json!("basaltbr0"), &json!("bridge")));
    assert_eq!(changes[3].2["devices"]["root"], json!({"type": "disk", "path": "/", "pool": "default"}));
    assert_eq!(changes[3].2["config"], json!({"user.a": "b"}));
    // A second run creates nothing.
    assert_eq!(running.run(&["init", "--auto"]).status.code(), Some(0));
    let posts = running.requests().iter().filter(|(method, ..)| method == "POST").count();
    assert_eq!(posts, 2);
}

#[test]
fn launch_sends_the_options_of_the_user() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let line = ["launch", "debian", "-c", "limits.cpu=2", "-d", "root,size=1GiB", "--target", "@fast", "-t", "c1-m2"];
    let launched = running.run(&line);
    assert_eq!(text(&launched.stdout), "Launched calm-otter\n", "{}", text(&launched.stderr));
    let (_, path, body) = running.requests().into_iter().find(|(method, ..)| method == "POST").unwrap();
    assert_eq!(path, "/1.0/instances?target=%40fast");
    assert_eq!((&body["start"], &body["config"]["limits.cpu"]), (&json!(true), &json!("2")));
    assert_eq!(body["instance_type"], "c1-m2");
    assert_eq!(body["source"], json!({"type": "image", "fingerprint": "ab".repeat(32)}));
    let missing = running.run(&["launch", "fedora"]);
    assert!(text(&missing.stderr).contains("there is no image \"fedora\""), "{}", text(&missing.stderr));
    let missing = running.run(&["launch", "imags:debian"]);
    assert!(text(&missing.stderr).contains("no remote \"imags\""), "{}", text(&missing.stderr));
}

#[test]
fn an_ephemeral_instance_survives_being_killed_for_another_command() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let done = running.run(&["rebuild", "brief", "--empty", "--force"]);
    assert_eq!(done.status.code(), Some(0), "{}", text(&done.stderr));
    let sent = running.requests().into_iter().filter(|(method, ..)| method != "GET");
    let sent: Vec<_> = sent.map(|(method, _, body)| format!("{method} {}", body["ephemeral"])).collect();
    // Nothing else is wrong, so it is killed while it is not ephemeral, then rebuilt and started.
    assert_eq!(sent, ["POST null", "PATCH false", "PUT null", "PATCH true", "POST null", "PUT null"]);
}

#[test]
fn nothing_is_stopped_for_a_request_that_is_refused_anyway() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let changes = || running.requests().into_iter().map(|(method, ..)| method).filter(|method| method != "GET").count();
    for more in [&[][..], &["--reuse"]] {
        let done = running.run(&[&["publish", "running", "--force", "--alias", "taken"][..], more].concat());
        assert!(text(&done.stderr).contains("alias already exists"), "{}", text(&done.stderr));
    }
    assert_eq!(changes(), 2, "only the requests for an image");
    let refused = running.run(&["publish", "running", "--alias", "free"]);
    assert_eq!(text(&refused.stderr), "Error: running is running: stop it first, or use --force\n");
    running.run(&["publish", "running", "--force", "--alias", "free"]);
    assert!(sent(&running.server, "PUT"), "here the guest was the only obstacle");
}

#[test]
fn saved_memory_is_used_unless_the_user_gives_it_up() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    for (line, stateful) in
        [("start saved", true), ("start saved --stateless", false), ("stop c1 --stateful", true), ("stop c1", false)]
    {
        let done = running.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(done.status.code(), Some(0), "{line}: {}", text(&done.stderr));
        let (_, _, body) = running.requests().into_iter().rfind(|(method, ..)| method == "PUT").unwrap();
        assert_eq!(body["stateful"], stateful, "{line}");
    }
}

#[test]
fn copies_and_moves_may_change_devices_and_profiles() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let nic = json!({"eth0": {"type": "nic", "network": "lan", "mtu": "1400"}});
    let copy = running.run(&["copy", "running", "other", "-d", "eth0,mtu=1400", "--no-profiles"]);
    let (_, path, body) = running.requests().into_iter().find(|(method, ..)| method == "POST").unwrap();
    assert_eq!((path.as_str(), &body["devices"], &body["profiles"]), ("/1.0/instances", &nic, &json!([])), "{copy:?}");
    let refused = running.run(&["move", "running/s1", "other/s2"]);
    assert!(text(&refused.stderr).contains("running/NAME"), "{}", text(&refused.stderr));
    assert_eq!(running.run(&["move", "running/s1", "running/s2"]).status.code(), Some(0));
    let (_, path, body) = running.requests().pop().unwrap();
    assert_eq!((path.as_str(), &body["name"]), ("/1.0/instances/running/snapshots/s1", &json!("s2")));
}

#[test]
fn a_copy_that_does_not_last_is_announced() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let warned = |words: &[&str]| text(&running.run(words).stderr).contains("ephemeral=false");
    assert!(warned(&["copy", "brief"]));
    assert!(!warned(&["copy", "brief", "--ephemeral"]) && !warned(&["copy", "running"]));
}

/// The candidates of bash at the end of a line, with the script of `basalt completion`.
fn completed(running: &Running, line: &str) -> String {
    let script = text(&running.run(&["completion", "bash"]).stdout);
    // Bash splits words at these characters too, and completes what follows the last one.
    let split = line.replace(':', " : ").replace('=', " = ");
    let current = line.rsplit([' ', ':', '=']).next().unwrap();
    let last = if line.ends_with(' ') { "''" } else { "" };
    let words = format!("COMP_WORDS=(basalt {split} {last}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))");
    let place = format!("COMP_LINE='basalt {line}'; COMP_POINT=${{#COMP_LINE}}");
    let ask = format!("_clap_complete_basalt basalt '{current}' ''; echo \"${{COMPREPLY[*]}}\"");
    let mut bash = running.configured(Command::new("bash"));
    let done = bash.args(["-c", &format!("{script}\n{words}\n{place}\n{ask}")]).output().unwrap();
    text(&done.stdout).trim().to_owned()
}

#[test]
fn bash_completes_commands_and_configuration_keys() {
    let running = Running::start(true);
    assert_eq!(completed(&running, "lau"), "launch");
    assert_eq!(completed(&running, "config set c"), "cluster.max_voters= core.dns_address=");
    assert_eq!(completed(&running, "config set c1 limits.m"), "limits.memory=");
    assert_eq!(completed(&running, "config get c1 limits.m"), "limits.memory");
    assert_eq!(completed(&running, "profile set p1 limits.c"), "limits.cpu=");
    assert_eq!(completed(&running, "stop w"), "web");
    assert_eq!(completed(&running, "config set w"), "web");
    // No key follows an equals sign.
    let value = completed(&running, "config set c1 limits.cpu=");
    assert!(!value.contains("limits"), "{value}");
}

#[test]
fn bash_completes_remotes_and_names_after_them() {
    let running = Running::start(true);
    std::fs::create_dir_all(running.conf()).unwrap();
    let remotes = "[remotes.prod]\naddress = \"https://prod.example:8443\"\n";
    std::fs::write(running.conf().join("remotes.toml"), remotes).unwrap();
    assert_eq!(completed(&running, "stop p"), "prod:");
    assert_eq!(completed(&running, "stop local:w"), "web");
    assert_eq!(completed(&running, "config set local:"), "db web");
    assert_eq!(completed(&running, "config set local: c"), "cluster.max_voters= core.dns_address=");
    assert_eq!(completed(&running, "launch im"), "images:");
    assert_eq!(completed(&running, "--remote p"), "prod");
    assert_eq!(completed(&running, "--remote=p"), "prod");
    assert_eq!(completed(&running, "file pull w"), "web/");
}

#[test]
fn bash_completes_keys_of_the_object_that_the_commands_are_named_like() {
    let running = Running::start(true);
    assert_eq!(completed(&running, "network zone record get example.org www user.a"), "user.a");
}

#[test]
fn bash_completes_keys_of_devices() {
    let running = Running::start(true);
    assert_eq!(completed(&running, "config device set c1 root si"), "size=");
    assert_eq!(completed(&running, "profile device get p1 root p"), "path");
}

/// Reads from the terminal until `wanted` appears.
fn expect(screen: &mut std::fs::File, wanted: &str) {
    let (mut seen, mut buffer) = (Vec::new(), [0; 256]);
    while !text(&seen).contains(wanted) {
        let length = screen.read(&mut buffer).unwrap();
        assert!(length > 0, "the terminal closed: {}", text(&seen));
        seen.extend_from_slice(&buffer[..length]);
    }
}

#[test]
fn an_attached_terminal_is_raw_and_sends_its_size() {
    let running = Running::start(true);
    let size = nix::pty::Winsize { ws_row: 30, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 };
    let pty = nix::pty::openpty(Some(&size), None).unwrap();
    let end = || -> OwnedFd { pty.slave.try_clone().unwrap() };
    let mut command = running.command(&["exec", "c1", "--", "sh"]);
    let mut child = command.env("TERM", "xterm").stdin(end()).stdout(end()).stderr(end()).spawn().unwrap();
    let cooked = || tcgetattr(&pty.slave).unwrap().local_modes.contains(LocalModes::ICANON);
    let mut screen = std::fs::File::from(pty.master.try_clone().unwrap());

    let deadline = Instant::now() + Duration::from_secs(20);
    while cooked() {
        assert!(Instant::now() < deadline, "the terminal did not become raw");
        std::thread::sleep(Duration::from_millis(5));
    }
    screen.write_all(b"hello\x03").unwrap();
    expect(&mut screen, "hello\x03");
    let (.., body) = running.requests()[0].clone();
    assert_eq!((&body["interactive"], &body["width"], &body["height"]), (&json!(true), &json!(100), &json!(30)));
    assert_eq!(body["environment"]["TERM"], "xterm");

    tcsetwinsize(&pty.master, Winsize { ws_row: 50, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGWINCH).unwrap();
    let resized = json!({"command": "window-resize", "args": {"width": "120", "height": "50"}});
    while !running.server.controls.lock().unwrap().contains(&resized) {
        assert!(Instant::now() < deadline, "the new size was not sent");
        std::thread::sleep(Duration::from_millis(5));
    }
    screen.write_all(b"q").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert!(cooked(), "the terminal is still in raw mode");
}
