//! `basalt audit` on a real cluster, and the log of a member that is killed.

#![allow(clippy::unwrap_used)] // fails by panicking

use std::time::Duration;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require, wait};
use serde_json::Value;

#[test]
fn records_of_all_members_survive_a_crash() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    let run = |node: usize, line: &str| bed.nodes[node].basalt(&line.split(' ').collect::<Vec<_>>()).unwrap();
    run(1, &format!("create c --empty --target {}", first.name));
    run(1, "config set c user.a=hunter2");
    let table = run(0, "audit --instance c --since 1h");
    assert!(table.contains("| Updating instance: user.a | started ") && table.contains("| finished "), "{table}");
    let csv = run(0, "audit --all --format csv,header");
    assert!(csv.starts_with("ID,TIME,MEMBER,") && csv.contains(",user.a,") && !csv.contains("hunter2"), "{csv}");
    assert_eq!(run(0, "audit --limit 2 --format csv").lines().count(), 2);
    assert_eq!(run(0, "audit --search USER.A --limit 1 --format csv").lines().count(), 1);
    assert_eq!(run(0, "audit --search nonesuch --format json").trim(), "[]");
    run(0, "create brief --empty --ephemeral");
    run(0, "start brief");
    run(0, "stop brief --force");
    let is_recorded = || Ok(run(0, "audit --instance brief").contains("Instance deleted: ephemeral"));
    wait::until_true("the deletion is recorded", Duration::from_secs(60), is_recorded).unwrap();
    assert_eq!(run(0, "audit --identity nobody --format json").trim(), "[]");
    let ids = || {
        let records: Vec<Value> = serde_json::from_str(&run(0, "audit --all --format json")).unwrap();
        let own = records.into_iter().filter(|record| record["member"] == second.name.as_str());
        own.map(|record| record["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let before = ids();

    second.kill();
    let partial = first.basalt_raw(&["audit"]).unwrap();
    let warning = String::from_utf8_lossy(&partial.stderr);
    assert!(partial.status.success() && warning.contains(&format!("of {} are missing", second.name)), "{warning}");
    second.start().unwrap();
    second.wait_ready().unwrap();
    let changes = || Ok(second.basalt(&["profile", "create", "later"]).is_ok());
    wait::until_true("the member accepts changes", Duration::from_secs(60), changes).unwrap();
    wait::until_true("the member answers", Duration::from_secs(60), || Ok(ids().len() > before.len())).unwrap();
    let after = ids();
    assert!(after.ends_with(&before) && after[0] > before[0], "{before:?} {after:?}");
}
