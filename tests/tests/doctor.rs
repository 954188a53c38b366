//! `basalt doctor` and `basaltd --doctor` on a real cluster.

#![allow(clippy::unwrap_used)] // fails by panicking

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require};
use serde_json::Value;

const MARKER: &str = "s3cr3t-marker";

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn unpacked(file: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(file).unwrap()));
    let mut files = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut content = String::new();
        entry.read_to_string(&mut content).unwrap();
        files.insert(entry.path().unwrap().display().to_string(), content);
    }
    files
}

#[test]
fn a_cluster_is_checked_with_and_without_a_member() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    let run = |line: &str| first.basalt(&line.replace("MARKER", MARKER).split(' ').collect::<Vec<_>>()).unwrap();
    run(
        "create c --empty -c user.MARKER=MARKER -c environment.A=MARKER -c cloud-init.user-data=MARKER -c limits.cpu=1",
    );
    run("config set core.proxy_https=http://me:MARKER@127.0.0.1:9 oidc.client.secret=MARKER");

    let file = bed.dir().join("support.tar.gz");
    let done = second.basalt_raw(&["doctor", "--format", "json", "--bundle", file.to_str().unwrap()]).unwrap();
    let checkup: Value = serde_json::from_slice(&done.stdout).unwrap_or_else(|_| panic!("{}", text(&done)));
    // What the host that runs this test lacks is not known.
    assert_eq!(done.status.success(), checkup["healthy"] == true, "{checkup}");
    for check in ["members", "ports", "mtu", "releases", "certificates"] {
        assert!(checkup["passed"].as_array().unwrap().contains(&check.into()), "{check}: {checkup}");
    }
    assert!(checkup["hosts"][&first.name]["links"][&second.name]["mtu"].as_u64().unwrap() >= 1280, "{checkup}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let files = unpacked(&file);
    assert!(files[&format!("basalt-support/members/{}/agent.log", first.name)].contains("basaltd is up"));
    assert!(files["basalt-support/instances.json"].contains(r#""limits.cpu": "1""#));
    for (name, content) in &files {
        assert!(!content.contains(MARKER) && !content.contains("-----BEGIN"), "{name}: {content}");
    }

    second.kill();
    let done = first.basalt_raw(&["doctor"]).unwrap();
    let report = String::from_utf8_lossy(&done.stdout);
    assert!(report.contains(&format!("error [members] ({}): the member does not answer", second.name)), "{report}");
    assert!(done.status.code() == Some(1) && report.lines().all(|line| line.chars().count() <= 100), "{report}");
    let done = second.basalt_raw(&["doctor"]).unwrap();
    assert!(done.status.code() == Some(1) && text(&done).contains("`basaltd --doctor`"), "{}", text(&done));
    let line = second.command_line();
    let done = second.inside(Path::new(&line[0])).args(&line[1..]).arg("--doctor").output().unwrap();
    assert!(done.status.code() == Some(1) && text(&done).contains("error [agent]"), "{}", text(&done));
}
