//! A cluster that is older than the previous release cannot be upgraded one member at a time.

use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::ensure;
use basalt_tests::api::Api;
use basalt_tests::testbed::{self, Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::Value;

use super::{CURRENT_LEVEL, SOON, feature_level, release_file, text};

/// The state directories `m1` to `m3` of three voters at feature level 9, with the fake engine and the profile `kept`. Their
/// addresses are 127.0.0.1 to 127.0.0.3. All keys were made for this file.
const ARCHIVE: &str = "three-members.tar.zst";

/// The agent of one member of the archive.
struct Member {
    api: Api,
    agent: Child,
}

impl Member {
    fn start(node: &Node, unpacked: &Path, number: usize) -> Self {
        let directory = unpacked.join(format!("m{number}"));
        let log = std::fs::OpenOptions::new().create(true).append(true).open(node.log()).unwrap();
        let mut command = node.inside(testbed::basaltd());
        command.args(["--engine", "fake", "--state-dir", text(&directory)]);
        command.args(["--listen", &format!("127.0.0.{number}:8443")]);
        command.args(["--cluster-listen", &format!("127.0.0.{number}:8444")]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Self { api: Api::new(directory.join("unix.socket")), agent: command.spawn().unwrap() }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // An error means that the agent has already ended.
        let _ = self.agent.kill();
        let _ = self.agent.wait();
    }
}

#[test]
fn members_name_the_way_until_all_are_upgraded() {
    require!(facility::testbed());
    let bed = Testbed::unstarted(&Options::fake(1)).unwrap();
    host::run(&["tar", "--zstd", "-xf", text(&release_file("05a1929", ARCHIVE)), "-C", text(bed.dir())]).unwrap();
    let start = |number: usize| Member::start(&bed.nodes[0], bed.dir(), number);

    // They have a majority, but the last announcement of the third member keeps the level at 9.
    let mut members = vec![start(1), start(2)];
    for member in &members {
        wait::until_true("the member names the way", SOON, || {
            let response = member.api.call("GET", "/1.0/profiles/kept", &Value::Null)?.json();
            let error = response["error"].as_str().unwrap_or_default();
            ensure!(error.contains("0.1.0") && error.contains("all members"), "{response}");
            Ok(true)
        })
        .unwrap();
    }

    members.push(start(3));
    for member in &members {
        wait::until("the member serves the state", SOON, || member.api.get("/1.0/profiles/kept").map(Some)).unwrap();
    }
    wait::until_true("the level has risen", SOON, || Ok(feature_level(&members[0].api)? == CURRENT_LEVEL)).unwrap();
    members[2].api.run("DELETE", "/1.0/profiles/kept", &Value::Null).unwrap();
}
