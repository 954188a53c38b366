//! pylxd, the Python library of LXD, on a cluster of three real nodes, over HTTPS to a follower. The test itself is in
//! `walk.py`; each feature is a row in the table of clients.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;

use basalt_tests::compat::{Cli, Client, Rows, token};
use basalt_tests::{facility, python, require};

const PYLXD: &str = "pylxd==2.4.3";

#[test]
fn library_features() {
    require!(facility::containers());
    let python = match python::with(PYLXD) {
        Ok(python) => python,
        Err(error) => return facility::skip("pylxd", &format!("{PYLXD} is not available: {error:#}")),
    };
    let bed = Cli::cluster().unwrap();
    let secret = token(&bed, "pylxd").unwrap();
    let follower = bed.follower().unwrap();
    // Any of our clients provides the namespace and the directory for the script.
    let client = Cli::named(Client::Basalt, &bed, "pylxd").unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/pylxd/walk.py");
    let python = python.display().to_string();
    let script = script.display().to_string();
    let image = bed.dir().join("busybox.tar.gz").display().to_string();
    let socket = follower.dir.join("unix.socket").display().to_string();
    let line = [&python, &script, &follower.url(), &socket, &secret, &image, &bed.nodes[2].name];
    let line: Vec<&str> = line.into_iter().map(String::as_str).collect();
    let output = client.tool(&line).output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    let mut rows = Rows::of(Client::Pylxd);
    let mut count = 0;
    // The script prints `ok: FEATURE` or `failed: FEATURE` after the output of each feature.
    for line in out.lines() {
        if let Some(skipped) = line.strip_prefix("skipped: ") {
            facility::skip("pylxd", skipped);
        }
        let Some((word @ ("ok" | "failed"), feature)) = line.split_once(": ") else { continue };
        count += 1;
        rows.row(feature, || assert_eq!(word, "ok", "{out}{err}"));
    }
    assert!(output.status.success() && count > 10, "{}: {out}{err}", output.status);
    rows.done();
}
