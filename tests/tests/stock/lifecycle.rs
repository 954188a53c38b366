//! The lifecycle of instances: create, start, stop, delete.

use basalt_tests::compat::Rows;
use basalt_tests::wait;

use super::{Bed, TIMEOUT};

pub(crate) fn rows(rows: &mut Rows, bed: &Bed) {
    rows.row("launch: image, by name and without one", || launch(bed));
    rows.row("launch: config, device, profile, target", || launch_with(bed));
    rows.row("init: from an image, empty, from YAML", || init(bed));
    rows.row("start, stop, restart", || restart(bed));
    rows.row("stop: force, timeout", || force_stop(bed));
    rows.row("start, stop: all", || all(bed));
    rows.row("pause, resume", || pause(bed));
    rows.row("delete: stopped, running by force, ephemeral", || delete(bed));
}

fn status(bed: &Bed, name: &str) -> String {
    column_of(bed, name, "s")
}

/// The value of a column for one instance.
fn column_of(bed: &Bed, name: &str, column: &str) -> String {
    let csv = bed.run(&["list", "--format", "csv", "-c", &format!("n{column}")]);
    let line = csv.lines().find_map(|line| line.strip_prefix(&format!("{name},")));
    line.unwrap_or_else(|| panic!("{name}: {csv}")).to_owned()
}

fn launch(bed: &Bed) {
    bed.run(&["launch", "busybox", "l1"]);
    assert_eq!(status(bed, "l1"), "RUNNING");
    let output = bed.run(&["launch", "busybox"]);
    // The client prints the name that the server has chosen.
    let mark = if bed.ours() { "Launched " } else { "name is: " };
    let name = output.lines().find_map(|l| l.split_once(mark)).unwrap_or_else(|| panic!("{output}")).1.trim();
    assert_eq!(status(bed, name), "RUNNING");
    let error = bed.refused(&["launch", "nosuchimage", "l2"]);
    assert!(error.to_lowercase().contains("not found") || error.contains("no image"), "{error}");
    let error = bed.refused(&["launch", "busybox", "l1"]);
    assert!(error.to_lowercase().contains("already exists"), "{error}");
    bed.run(&["delete", "--force", "l1", name]);
}

fn launch_with(bed: &Bed) {
    bed.run(&["profile", "create", "tiny"]);
    bed.run(&["profile", "set", "tiny", "limits.processes=200"]);
    let target = &bed.bed.nodes[1].name;
    let line = ["launch", "busybox", "l3", "-c", "user.a=b", "-c", "limits.memory=64MiB", "-d", "eth0,mtu=1400"];
    bed.run(&[&line[..], &["-p", "default", "-p", "tiny", "--target", target]].concat());
    let made = &bed.json(&["list", "l3", "--format", "json"])[0];
    assert_eq!(made["location"], target.as_str());
    assert_eq!(made["config"]["user.a"], "b");
    assert_eq!(made["expanded_config"]["limits.processes"], "200");
    assert_eq!(made["profiles"], serde_json::json!(["default", "tiny"]));
    assert_eq!(made["devices"]["eth0"]["mtu"], "1400");
    assert_eq!(bed.line(&["exec", "l3", "--", "cat", "/sys/class/net/eth0/mtu"]), "1400");
    bed.run(&["delete", "--force", "l3"]);
    bed.run(&["profile", "delete", "tiny"]);
    let error = bed.refused(&["launch", "busybox", "l4", "-c", "limits.memory=lots"]);
    assert!(error.contains("limits.memory"), "{error}");
    let error = bed.refused(&["launch", "busybox", "l4", "--target", "nowhere"]);
    assert!(error.contains("nowhere"), "{error}");
}

fn init(bed: &Bed) {
    let verb = bed.create();
    bed.run(&[verb, "busybox", "i1"]);
    bed.run(&[verb, "i2", "--empty"]);
    bed.run_with_input(&[verb, "busybox", "i3"], "config:\n  user.x: from yaml\n");
    assert_eq!((status(bed, "i1").as_str(), status(bed, "i2").as_str()), ("STOPPED", "STOPPED"));
    assert_eq!(bed.line(&["config", "get", "i3", "user.x"]), "from yaml");
    let error = bed.refused(&["start", "i2"]);
    assert!(!error.is_empty());
    bed.run(&["delete", "i1", "i2", "i3"]);
}

fn restart(bed: &Bed) {
    bed.run(&[bed.create(), "busybox", "t1"]);
    bed.run(&["start", "t1"]);
    // Other members get a guest's state from its owner with a delay of a few seconds.
    let pid = || column_of(bed, "t1", "p").parse::<u32>().ok().filter(|pid| *pid > 0);
    let first = wait::until("the process id of init", TIMEOUT, || Ok(pid())).unwrap();
    bed.run(&["restart", "t1"]);
    wait::until("a new process id of init", TIMEOUT, || Ok(pid().filter(|pid| *pid != first))).unwrap();
    bed.run(&["stop", "t1"]);
    assert_eq!(status(bed, "t1"), "STOPPED");
    let error = bed.refused(&["stop", "t1"]);
    assert!(error.to_lowercase().contains("already stopped"), "{error}");
    bed.run(&["start", "t1"]);
    let error = bed.refused(&["start", "t1"]);
    assert!(error.to_lowercase().contains("already running"), "{error}");
    bed.run(&["restart", "t1", "--force"]);
    bed.run(&["delete", "--force", "t1"]);
    let error = bed.refused(&["start", "t1"]);
    assert!(error.to_lowercase().contains("not found"), "{error}");
}

fn force_stop(bed: &Bed) {
    bed.run(&["launch", "busybox", "h1"]);
    // A clean shutdown would now never end.
    bed.run(&["exec", "h1", "--", "sh", "-c", "echo '::shutdown:/bin/sleep inf' >>/etc/inittab"]);
    bed.run(&["stop", "h1", "--force"]);
    assert_eq!(status(bed, "h1"), "STOPPED");
    bed.run(&["start", "h1"]);
    bed.run(&["exec", "h1", "--", "sed", "-i", "$d", "/etc/inittab"]);
    bed.run(&["stop", "h1", "--timeout", "20"]);
    assert_eq!(status(bed, "h1"), "STOPPED");
    bed.run(&["delete", "h1"]);
}

fn all(bed: &Bed) {
    bed.run(&["project", "create", "bulk", "-c", "features.images=false"]);
    for name in ["a1", "a2"] {
        bed.run(&[bed.create(), "busybox", name, "-s", "default", "--project", "bulk"]);
    }
    let running = || {
        let csv = bed.run(&["list", "--project", "bulk", "--format", "csv", "-c", "s"]);
        csv.lines().filter(|s| *s == "RUNNING").count()
    };
    bed.run(&["start", "--all", "--project", "bulk"]);
    assert_eq!(running(), 2);
    bed.run(&["restart", "--all", "--force", "--project", "bulk"]);
    assert_eq!(running(), 2);
    bed.run(&["stop", "--all", "--force", "--project", "bulk"]);
    assert_eq!(running(), 0);
    assert_eq!(status(bed, "c1"), "RUNNING", "an instance of another project still runs");
    bed.run(&["delete", "a1", "a2", "--project", "bulk"]);
    bed.run(&["project", "delete", "bulk"]);
}

fn pause(bed: &Bed) {
    bed.run(&["launch", "busybox", "p1"]);
    bed.run(&["pause", "p1"]);
    assert_eq!(status(bed, "p1"), "FROZEN");
    let error = bed.refused(&["exec", "p1", "--", "true"]);
    assert!(error.contains("Instance is frozen"), "{error}");
    // LXD's client uses `start` for this.
    bed.run(&[if bed.lxc() { "start" } else { "resume" }, "p1"]);
    assert_eq!(status(bed, "p1"), "RUNNING");
    bed.run(&["exec", "p1", "--", "true"]);
    bed.run(&["pause", "p1"]);
    bed.run(&["delete", "--force", "p1"]);
}

fn delete(bed: &Bed) {
    bed.run(&[bed.create(), "busybox", "d1"]);
    bed.run(&["launch", "busybox", "d2"]);
    bed.run(&["launch", "busybox", "d3", "--ephemeral"]);
    let _ = bed.output_with_input(&["delete", "-i", "d1"], b"no\n");
    assert_eq!(status(bed, "d1"), "STOPPED", "who says no keeps it");
    bed.run_with_input(&["delete", "-i", "d1"], "yes\n");
    let error = bed.refused(&["delete", "d2"]);
    assert!(error.to_lowercase().contains("running"), "{error}");
    bed.run(&["delete", "-f", "d2"]);
    bed.run(&["stop", "-f", "d3"]);
    wait::until_true("an ephemeral instance is deleted when it stops", TIMEOUT, || {
        Ok(bed.try_run(&["list", "d", "--format", "csv", "-c", "n"])?.trim().is_empty())
    })
    .unwrap();
    let error = bed.refused(&["delete", "d1"]);
    assert!(error.to_lowercase().contains("not found"), "{error}");
}
