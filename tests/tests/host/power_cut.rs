//! A host loses its power just after its guests have started, and its disk forgets everything that was not synced.

use basalt_tests::migration::import_busybox;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require, wait};
use serde_json::json;

use super::{TIMEOUT, exec, launch};

/// A `sync` in any other test writes the records to disk, so a cut may lose nothing.
const MAX_CUTS: usize = 5;
const RUNNING: [&str; 3] = ["automatic", "ephemeral", "plain"];

/// Whether a guest has lost the record of its start.
fn has_lost_a_record(node: &Node) -> bool {
    let directories = std::fs::read_dir(node.dir.join("lxc")).unwrap().map(|entry| entry.unwrap().path());
    let mut guests = directories.filter(|directory| directory.join("runtime.json").exists());
    guests.any(|guest| std::fs::read(guest.join("run.json")).unwrap_or_default().is_empty())
}

#[test]
fn guests_come_back_after_a_power_cut_that_loses_their_records() {
    require!(facility::containers());
    let bed = Testbed::unstarted(&Options::real(1)).unwrap();
    let node = &bed.nodes[0];
    node.add_state_disk().unwrap();
    node.start().unwrap();
    node.wait_ready().unwrap();
    bed.form().unwrap();
    import_busybox(&bed).unwrap();
    let api = node.api();
    api.create("automatic", "busybox", None, &json!({"boot.autostart": "true"})).unwrap();
    api.create("plain", "busybox", None, &json!({})).unwrap();
    node.basalt(&["create", "busybox", "ephemeral", "--ephemeral"]).unwrap();
    launch(&api, "stopped", None, &json!({}));
    node.basalt(&["snapshot", "create", "stopped", "s0"]).unwrap();
    api.act("stopped", "stop", true).unwrap();
    node.basalt(&[&["start"], &RUNNING[..]].concat()).unwrap();

    let mut was_lost = false;
    for _ in 0..MAX_CUTS {
        node.lose_power_and_cache().unwrap();
        was_lost = has_lost_a_record(node);
        node.change_boot_id().unwrap();
        node.start().unwrap();
        node.wait_ready().unwrap();
        for name in RUNNING {
            // The cluster's record still says that it runs.
            let answers = || Ok(node.basalt(&["exec", name, "--", "hostname"]).is_ok_and(|text| text.trim() == name));
            wait::until_true(&format!("{name} runs again"), TIMEOUT, answers).unwrap();
        }
        assert_eq!(api.status("stopped").unwrap(), "Stopped");
        if was_lost {
            break;
        }
    }
    assert!(was_lost, "no cut has lost a record");
    node.basalt(&["snapshot", "restore", "stopped", "s0"]).unwrap();
    node.basalt(&["start", "stopped"]).unwrap();
    assert_eq!(exec(node, "stopped", "hostname"), "stopped");
}
