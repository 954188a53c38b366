//! A copy of a running container. Its owner's agent is killed while the copy is being updated.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use basalt_tests::api::Api;
use basalt_tests::migration::{owner, relocate, standby_file};
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{census, facility, require, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::migration::SECOND;
use crate::migration::counter::last;
use crate::migration::live::{count, counting};

const ROUNDS: usize = 4;

fn configure(api: &Api, config: &Value) {
    api.run("PATCH", "/1.0/instances/c", &json!({"config": config})).unwrap();
}

/// The node that keeps the copy, and the file of the counter in that.
fn copy(bed: &Testbed) -> Result<Option<(&Node, PathBuf)>> {
    for node in &bed.nodes {
        if let Some(file) = standby_file(node, "root/count")? {
            return Ok(Some((node, file)));
        }
    }
    Ok(None)
}

#[test]
fn a_copy_follows_and_a_move_begins_with_it() {
    require!(facility::containers());
    let seed = std::env::var("HOST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("HOST_SEED={seed} replays this run");
    let mut random = StdRng::seed_from_u64(seed);
    let bed = counting(false).unwrap();
    let first = &bed.nodes[0];
    let api = bed.nodes[0].api().timeout(180 * SECOND);
    configure(&api, &json!({"replication.targets": "1", "replication.interval": "1s"}));
    let (keeper, file) = wait::until("there is a copy", 60 * SECOND, || copy(&bed)).unwrap();
    assert_ne!(keeper.name, first.name);

    let copied = || last(&std::fs::read_to_string(&file)?);
    for round in 0..ROUNDS {
        let written = count(&api).unwrap();
        wait::until_true("the copy has what was written", 20 * SECOND, || Ok(copied()? >= written)).unwrap();
        std::thread::sleep(Duration::from_millis(random.random_range(0..1500)));
        first.kill();
        // Whatever was cut off, the copy is whole.
        let whole = copied().unwrap_or_else(|error| panic!("round {round}: {error:#}"));
        assert!(whole >= written, "round {round}: {written} were there, now {whole}");
        first.start().unwrap();
        first.wait_ready().unwrap();
    }
    wait::until_true("the state has its age", 20 * SECOND, || {
        Ok(api.get("/1.0/instances/c/state")?["standby_age"].as_u64().is_some_and(|age| age < 60))
    })
    .unwrap();
    let metrics = keeper.api().call("GET", "/1.0/metrics", &Value::Null).unwrap();
    assert!(String::from_utf8(metrics.bytes).unwrap().contains("basalt_standby_age_seconds{"));

    // All of its files would take more than two minutes.
    let pool = api.get("/1.0/storage-pools").unwrap()[0].as_str().unwrap().to_owned();
    let limit = |rate: &str| api.run("PATCH", &pool, &json!({"config": {"rsync.bwlimit": rate}})).unwrap();
    limit("500KiB");
    let before = count(&api).unwrap();
    let begun = Instant::now();
    relocate(&api, "c", &keeper.name, None).unwrap();
    assert!(begun.elapsed() < 90 * SECOND, "{:?}", begun.elapsed());
    limit("");
    assert_eq!(owner(&api, "c").unwrap(), keeper.name);
    wait::until_true("the counter continues", 30 * SECOND, || Ok(count(&api)? > before)).unwrap();

    // The next copy may have begun under the limit, and then takes more than two minutes.
    wait::until_true("another member keeps a copy", 240 * SECOND, || {
        Ok(copy(&bed)?.is_some_and(|(node, _)| node.name != keeper.name))
    })
    .unwrap();
    configure(&api, &json!({"replication.targets": "0"}));
    wait::until_true("no copy is left", 90 * SECOND, || Ok(copy(&bed)?.is_none())).unwrap();
    census::agree(&bed, 60 * SECOND).unwrap();
}
