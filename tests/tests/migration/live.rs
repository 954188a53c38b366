//! Containers that are moved while they run.

use std::ops::Range;

use anyhow::Result;
use basalt_model::instance::Kind;
use basalt_tests::api::Api;
use basalt_tests::migration::{cluster, owner, relocate};
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{census, facility, require, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::migration::counter::{self, last};
use crate::migration::subject::Subject;
use crate::migration::{SECOND, attached};

/// Everything that the counter has written.
pub(super) fn counted(api: &Api) -> Result<String> {
    api.read_file("c", "/root/count")
}

/// How far the counter is. It never goes back.
pub(super) fn count(api: &Api) -> Result<u64> {
    last(&counted(api)?)
}

/// Makes a container that counts while it runs.
pub(super) fn make(api: &Api, name: &str, owner: &Node, config: &Value) -> Result<()> {
    api.create(name, "busybox", Some(&owner.name), config)?;
    let first = format!("if [ -d /data ]; then {}; fi", attached::write(Kind::Container));
    api.write_file(name, "/root/counter", counter::program(&first, "", "0.02").as_bytes())?;
    api.write_file(name, "/etc/inittab", format!("::sysinit:/etc/init.d/rcS\n{}", counter::INIT).as_bytes())
}

/// Numbers of the files that take time to copy: `/root/noise0` and so on.
pub(super) const NOISE: Range<u32> = 0..8;

/// The content of each, 8 MiB.
pub(super) fn noise() -> Vec<u8> {
    let mut noise = vec![0; 8 << 20];
    StdRng::seed_from_u64(1).fill(&mut noise[..]);
    noise
}

/// Three nodes, with a container `c` that counts and has 64 MiB of other files, and a storage volume if `has_volume`.
pub(super) fn counting(has_volume: bool) -> Result<Testbed> {
    let bed = cluster()?;
    let api = bed.nodes[0].api();
    make(&api, "c", &bed.nodes[0], &Value::Null)?;
    // The image shuts down at once, but faults have to hit that phase of a move, too.
    let inittab = api.read_file("c", "/etc/inittab")? + "::shutdown:/bin/sleep 0.6\n";
    api.write_file("c", "/etc/inittab", inittab.as_bytes())?;
    let noise = noise();
    for number in NOISE {
        api.write_file("c", &format!("/root/noise{number}"), &noise)?;
    }
    if has_volume {
        attached::attach(&bed.nodes[0], "c", Kind::Container)?;
    }
    api.act("c", "start", false)?;
    wait::until_true("the counter runs", 30 * SECOND, || Ok(count(&api).is_ok_and(|n| n > 0)))?;
    Ok(bed)
}

#[test]
fn a_container_runs_while_it_is_moved() {
    require!(facility::containers());
    let bed = counting(true).unwrap();
    let api = bed.nodes[0].api();
    // More than its user allows: it stays where it is, and runs on.
    let error = relocate(&api, "c", &bed.nodes[2].name, Some(1)).unwrap_err();
    let error = format!("{error:#}");
    assert!(error.contains("the last changes would take") && error.contains("allow more"), "{error}");
    assert_eq!((owner(&api, "c").unwrap(), api.status("c").unwrap()), (bed.nodes[0].name.clone(), "Running".into()));
    let before = count(&api).unwrap();
    let moved = relocate(&api, "c", &bed.nodes[1].name, Some(5000)).unwrap();
    let down = moved["metadata"]["downtime_ms"].as_u64().unwrap_or_else(|| panic!("{moved}"));
    assert!(down > 0 && moved["metadata"]["rounds"].as_u64().is_some_and(|rounds| rounds > 1), "{moved}");
    assert_eq!((owner(&api, "c").unwrap(), api.status("c").unwrap()), (bed.nodes[1].name.clone(), "Running".into()));
    wait::until_true("the counter continues", 30 * SECOND, || Ok(count(&api)? > before + 10)).unwrap();
    let metrics = bed.nodes[1].api().call("GET", "/1.0/metrics", &Value::Null).unwrap();
    let metrics = String::from_utf8(metrics.bytes).unwrap();
    assert!(metrics.contains("basalt_migration_downtime_seconds_count 1"), "{metrics}");
    // Now it is known how long it is down. Members ask each other every two seconds.
    let path = format!("/1.0/instances/c/plan?target={}", bed.nodes[2].name);
    wait::until_true("its plan says how long it will be down", 10 * SECOND, || {
        let plan = api.call("POST", &path, &json!({"migration": true}))?.metadata()?;
        Ok(plan["downtime_ms"].as_u64().is_some_and(|expected| expected > 0))
    })
    .unwrap();
    // The whole member is emptied, and filled again.
    let evacuate = |action: &str| {
        let path = format!("/1.0/cluster/members/{}/state", bed.nodes[1].name);
        api.run("POST", &path, &json!({"action": action})).unwrap();
    };
    evacuate("evacuate");
    assert_ne!(owner(&api, "c").unwrap(), bed.nodes[1].name);
    assert_eq!(api.status("c").unwrap(), "Running");
    evacuate("restore");
    assert_eq!((owner(&api, "c").unwrap(), api.status("c").unwrap()), (bed.nodes[1].name.clone(), "Running".into()));
    count(&api).unwrap();
    census::agree(&bed, 60 * SECOND).unwrap();
    let subject = Subject::find(&bed, Kind::Container).unwrap();
    subject.is_whole(&bed.nodes[1], &counted(&api).unwrap()).unwrap();
}
