//! A copy with volumes whose agent is killed leaves nothing behind, and can be repeated.

use std::time::Duration;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require, wait};

use super::{large_file, run, stderr};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "make deep"]
fn an_agent_is_killed_between_the_volumes_of_a_copy() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let [source, target] = &bed.nodes[..] else { panic!("two nodes") };
    let large = large_file(&bed);
    run(source, &format!("create db --empty --target {}", source.name));
    for volume in ["first", "second"] {
        run(source, &format!("storage volume create default {volume} --target {}", source.name));
        run(source, &format!("storage volume attach default {volume} db /{volume}"));
    }
    run(source, &format!("storage volume file push {large} default second/large"));
    let volumes = || run(source, "storage volume list default --format csv");
    let before = volumes();
    // The second volume takes minutes at this rate.
    run(source, "storage set default rsync.bwlimit=100kB");

    let copy = format!("copy db twin --target {}", target.name);
    std::thread::scope(|scope| {
        scope.spawn(|| stderr(source, &copy, false));
        wait::until_true("the second volume is begun", TIMEOUT, || Ok(volumes().contains("twin-second"))).unwrap();
        assert!(volumes().contains("twin-first"));
        target.kill();
        target.start().unwrap();
        target.wait_ready().unwrap();
    });
    wait::until_true("the copied volumes are gone", TIMEOUT, || Ok(volumes() == before)).unwrap();
    assert_eq!(run(source, "list -c n --format csv").trim(), "db");

    run(source, "storage unset default rsync.bwlimit");
    let printed = stderr(source, &copy, true);
    assert!(printed.contains("the copy of storage volume default/second is named default/twin-second"), "{printed}");
    for volume in ["second", "twin-second"] {
        let pulled = bed.dir().join(volume);
        run(source, &format!("storage volume file pull default {volume}/large {}", pulled.display()));
        assert!(std::fs::read(pulled).unwrap() == std::fs::read(&large).unwrap(), "{volume}");
    }
}
