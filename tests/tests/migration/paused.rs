//! A VM that is moved while it is paused. It has no system, so nothing has to boot.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_tests::api::Answer;
use basalt_tests::census::{self, Guest};
use basalt_tests::migration::{ask, owner};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

use crate::migration::SECOND;
use crate::migration::monitor::Monitor;

/// Time between two looks for the target's runtime directory. Its QEMU needs much longer to start.
const POLL: Duration = Duration::from_millis(1);

/// Returns the CPU registers, and the memory with the BIOS's timer count. Both change whenever the guest runs.
fn fingerprint(node: &Node) -> Result<Vec<Value>> {
    let mut monitor = Monitor::of(node)?;
    let status = monitor.ask("query-status", json!({}))?;
    ensure!(status["status"] == "paused", "{status}");
    let disks = monitor.ask("query-named-block-nodes", json!({}))?;
    ensure!(disks.as_array().context("a list")?.iter().all(|disk| disk["active"] != false), "{disks}");
    let commands = ["info registers", "xp /512xg 0"];
    commands.iter().map(|line| monitor.ask("human-monitor-command", json!({ "command-line": line }))).collect()
}

fn assert_paused_on(node: &Node) {
    let api = node.api();
    assert_eq!((owner(&api, "v1").unwrap(), api.status("v1").unwrap()), (node.name.clone(), "Frozen".to_owned()));
}

/// A move whose target waits for the VM, and whose source cannot send it yet.
struct HeldMove {
    answer: Answer,
    source: Monitor,
    target: Monitor,
    target_qemu: Guest,
}

fn hold_move(bed: &Testbed, from: &Node, to: &Node) -> Result<HeldMove> {
    census::agree(bed, 60 * SECOND)?;
    let id = census::guests(from).into_keys().next().context("a VM")?;
    let answer = ask(&from.api(), "v1", &to.name, None)?;
    let begun = Instant::now();
    while !to.dir.join("qemu").join(&id).exists() {
        ensure!(begun.elapsed() < 60 * SECOND, "the target does not create the VM: {}", answer.json());
        std::thread::sleep(POLL);
    }
    let source = Monitor::of(from)?;
    let target = wait::until("the target waits for the VM", 30 * SECOND, || {
        ensure!(to.dir.join("qemu").join(&id).join("disk.sock").exists(), "it has no socket for the disk");
        let mut target = Monitor::of(to)?;
        Ok((target.ask("query-block-exports", json!({}))? != json!([])).then_some(target))
    })?;
    let target_qemu = census::guests(to).remove(&id).context("the target's QEMU")?;
    Ok(HeldMove { answer, source, target, target_qemu })
}

/// The target's QEMU hangs, and the move fails. Without any query to that QEMU timing out, it is killed.
fn a_hanging_target_is_killed(bed: &Testbed, from: &Node, to: &Node) -> Result<()> {
    let held = hold_move(bed, from, to)?;
    host::run(&["kill", "-STOP", &held.target_qemu.pid.to_string()])?;
    from.basalt(&["migration", "cancel", "v1"])?;
    drop(held.source);
    wait::until_true("the target's QEMU is killed", 8 * SECOND, || Ok(!held.target_qemu.is_running()))?;
    let why = format!("{:#}", from.api().finish(&held.answer).unwrap_err());
    ensure!(why.contains(&format!("It is paused on {}", from.name)), "{why}");
    Ok(())
}

/// The move fails after QEMU has sent everything, and has given up its disks.
fn the_target_dies_before_the_commit(bed: &Testbed, from: &Node, to: &Node) -> Result<()> {
    let held = hold_move(bed, from, to)?;
    drop(held.source);
    let operation = held.answer.json()["operation"].as_str().context("an operation")?.to_owned();
    wait::until_true("the VM was sent", 30 * SECOND, || {
        let shown = from.api().get(&operation)?;
        Ok(shown["metadata"]["fs_progress"] == "Resuming the instance" || shown["status"] == "Failure")
    })?;
    // On a busy host, the agent may have given up on it already.
    host::try_run(&["kill", "-9", &held.target_qemu.pid.to_string()]);
    drop(held.target);
    let why = format!("{:#}", from.api().finish(&held.answer).unwrap_err());
    ensure!(why.contains(&format!("It is paused on {}", from.name)), "{why}");
    Ok(())
}

#[test]
fn a_paused_vm_is_migrated_paused() {
    require!(facility::live_migration());
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    let [first, second] = &bed.nodes[..] else { panic!("two nodes") };
    let create = "create v1 --empty --vm -climits.memory=64MiB -csecurity.csm=true -csecurity.secureboot=false \
                  -d root,size=8MiB --target";
    first.basalt(&create.split(' ').chain([first.name.as_str()]).collect::<Vec<_>>()).unwrap();
    first.basalt(&["start", "v1"]).unwrap();
    first.basalt(&["pause", "v1"]).unwrap();
    let refusal = format!("{:#}", first.basalt(&["move", "v1", "--target", &second.name]).unwrap_err());
    assert!(refusal.contains("vhost-device-vsock") && refusal.contains("resume or stop it first"), "{refusal}");
    for command in [format!("move v1 --target {}", second.name), format!("cluster evacuate {}", first.name)] {
        let words: Vec<&str> = command.split(' ').chain(["--plan"]).collect();
        let plan = String::from_utf8(first.basalt_raw(&words).unwrap().stdout).unwrap();
        assert!(plan.contains("vhost-device-vsock") && !plan.contains("stays paused"), "{command}: {plan}");
    }
    assert_paused_on(first);

    // Members on one kernel cannot use its vsock for a migration, so they continue without any.
    first.basalt(&["stop", "v1", "--force"]).unwrap();
    let program = host::which("vhost-device-vsock").unwrap();
    for node in &bed.nodes {
        assert!(
            node.inside(Path::new("mount")).args(["--bind", "/dev/null"]).arg(&program).status().unwrap().success()
        );
    }
    first.basalt(&["start", "v1"]).unwrap();
    wait::until_true("the BIOS has set up its interrupts", 60 * SECOND, || {
        let vector = Monitor::of(first)?.ask("human-monitor-command", json!({ "command-line": "xp /1xw 0" }))?;
        Ok(vector.as_str().is_some_and(|text| !text.contains("0x00000000")))
    })
    .unwrap();
    first.basalt(&["pause", "v1"]).unwrap();
    let before = fingerprint(first).unwrap();

    first.basalt(&["cluster", "evacuate", &first.name]).unwrap();
    assert_paused_on(second);
    assert_eq!(fingerprint(second).unwrap(), before);
    census::agree(&bed, 60 * SECOND).unwrap();
    first.basalt(&["cluster", "restore", &first.name]).unwrap();
    assert_paused_on(first);
    assert_eq!(fingerprint(first).unwrap(), before);

    a_hanging_target_is_killed(&bed, first, second).unwrap();
    assert_eq!(fingerprint(first).unwrap(), before);
    the_target_dies_before_the_commit(&bed, first, second).unwrap();
    let before = fingerprint(first).unwrap();
    first.basalt(&["move", "v1", "--target", &second.name]).unwrap();
    assert_paused_on(second);
    assert_eq!(fingerprint(second).unwrap(), before);

    first.basalt(&["resume", "v1"]).unwrap();
    assert_eq!(Monitor::of(second).unwrap().ask("query-status", json!({})).unwrap()["status"], "running");
}
