//! `snapshot create --reuse`, for an instance and for a storage volume.

use std::collections::BTreeMap;
use std::process::Output;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::server::{Running, failed, started, sync, text};

/// The snapshots of the instance and of the volume `reused`.
pub(crate) const COLLECTION: &str = "/reused/snapshots";
const COMMANDS: [&str; 2] = ["snapshot create reused", "storage volume snapshot create fast reused"];
const TEMPORARY: &str = "s.basalt-reuse";

#[derive(Default)]
pub(crate) struct Snapshots {
    /// The content of each snapshot: "new" if the command under test has taken it.
    contents: BTreeMap<String, &'static str>,
    /// The key of a project limit that allows one snapshot only.
    limit: Option<&'static str>,
    has_saved_memory: bool,
    /// Requests with this method fail; "RENAME" stands for the `POST` to a snapshot.
    failing: Option<&'static str>,
}

fn limit_reached(key: &str) -> Response {
    let cause = json!({"type": "limit-reached", "key": key});
    let body = json!({"type": "error", "error_code": 400, "error": "over the limit", "error_cause": cause});
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}

impl Snapshots {
    fn with(contents: &[(&str, &'static str)]) -> Self {
        Self {
            contents: contents.iter().map(|(name, content)| ((*name).to_owned(), *content)).collect(),
            ..Self::default()
        }
    }

    /// Answers a request for the snapshot `name`, or for the collection if that is empty.
    pub(crate) fn answer(&mut self, method: &str, name: &str, body: &Value) -> Response {
        let method = if method == "POST" && !name.is_empty() { "RENAME" } else { method };
        let new_name = body["name"].as_str().unwrap_or_default().to_owned();
        if self.failing == Some(method) {
            return failed(400, "refused by the test");
        }
        if method != "POST" && !self.contents.contains_key(name) {
            return failed(404, "Snapshot not found");
        }
        if self.contents.contains_key(&new_name) || new_name.len() > 128 {
            return failed(400, "name: is taken or too long");
        }
        match (method, self.limit) {
            ("GET", _) => return sync(json!({"stateful": self.has_saved_memory})),
            ("POST", Some(key)) if !self.contents.is_empty() => return limit_reached(key),
            ("POST", _) => self.contents.insert(new_name, "new"),
            ("RENAME", _) => self.contents.remove(name).and_then(|content| self.contents.insert(new_name, content)),
            _ => self.contents.remove(name),
        };
        started(json!({}))
    }
}

/// Replaces the snapshot `name` with each command, checks the `expected` contents, and returns the outputs.
#[track_caller]
fn replace(name: &str, before: impl Fn() -> Snapshots, expected: &[(&str, &'static str)]) -> Vec<Output> {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let mut outputs = Vec::new();
    for command in COMMANDS {
        *running.server.snapshots.lock() = before();
        let output = running.run(&command.split(' ').chain([name, "--reuse"]).collect::<Vec<_>>());
        let contents = running.server.snapshots.lock().contents.clone();
        assert_eq!(contents, Snapshots::with(expected).contents, "{command}: {}", text(&output.stderr));
        outputs.push(output);
    }
    outputs
}

fn old() -> Snapshots {
    Snapshots::with(&[("s", "old")])
}

#[test]
fn a_snapshot_is_replaced_whatever_an_earlier_run_has_left() {
    for before in [&[][..], &[("s", "old")], &[("s", "old"), (TEMPORARY, "left")], &[(TEMPORARY, "left")]] {
        for output in replace("s", || Snapshots::with(before), &[("s", "new")]) {
            assert_eq!(text(&output.stdout), "Created snapshot s\n", "{before:?}");
        }
    }
    let longest: &str = &"s".repeat(128);
    replace(longest, || Snapshots::with(&[(longest, "old")]), &[(longest, "new")]);
}

#[test]
fn a_failure_leaves_a_snapshot() {
    for output in replace("s", || Snapshots { failing: Some("POST"), ..old() }, &[("s", "old")]) {
        assert_eq!(text(&output.stderr), "Error: refused by the test\n");
    }
    let interrupted = || Snapshots { failing: Some("POST"), ..Snapshots::with(&[(TEMPORARY, "left")]) };
    replace("s", interrupted, &[("s", "left")]);
    for (method, left) in [("DELETE", &[("s", "old"), (TEMPORARY, "new")][..]), ("RENAME", &[(TEMPORARY, "new")][..])] {
        for output in replace("s", || Snapshots { failing: Some(method), ..old() }, left) {
            assert!(!output.status.success() && text(&output.stderr).contains(TEMPORARY), "{method}: {output:?}");
        }
    }
}

#[test]
fn the_old_snapshot_is_deleted_first_only_if_it_counts_against_a_reached_limit() {
    replace("s", || Snapshots { limit: Some("limits.snapshots"), ..old() }, &[("s", "new")]);
    replace("s", || Snapshots { limit: Some("limits.disk"), has_saved_memory: true, ..old() }, &[("s", "new")]);
    replace("s", || Snapshots { limit: Some("limits.disk"), ..old() }, &[("s", "old")]);
}
