//! A VM without a system, `v2`: nothing has to boot.

use basalt_tests::wait;
use serde_json::json;

use crate::stock::{Bed, TIMEOUT};

fn create(bed: &Bed) {
    let line = [bed.create(), "v2", "--empty", "--vm", "-p", "default", "-d", "root,size=64MiB"];
    bed.run(&[&line[..], &["-c", "limits.memory=256MiB", "--target", &bed.home]].concat());
}

/// Only QEMU reports what the VM has.
pub(super) fn info(bed: &Bed) {
    create(bed);
    bed.run(&["start", "v2"]);
    // With an agent, the interface would have the guest's name. Other members get the state a moment later.
    let shown = || Ok(bed.try_run(&["info", "v2"])?.contains("eth0"));
    wait::until_true("v2 has an interface", TIMEOUT, shown).unwrap();
    let state = bed.json(&["query", "/1.0/instances/v2/state"]);
    assert_eq!(
        (state["processes"].as_i64(), state["memory"]["total"].as_i64()),
        (Some(-1), Some(256 << 20)),
        "{state}"
    );
    for line in [&["exec", "v2", "--", "true"][..], &["file", "pull", "v2/etc/hostname", "-"]] {
        let error = bed.refused(line);
        assert!(error.contains("VM agent isn't currently running"), "{error}");
    }
    let engines = bed.json(&["query", "/1.0"])["environment"]["driver"].clone();
    assert!(engines == "lxc | qemu" || engines == "lxc | qemu | micro", "{engines}");
    let error = bed.refused(&["config", "device", "set", "v2", "root", "size=32MiB"]);
    assert!(error.contains("it is 64 MiB") && error.contains("not saved"), "{error}");
    assert_eq!(bed.line(&["config", "device", "get", "v2", "root", "size"]), "64MiB");
    if engines == "lxc | qemu" {
        no_microvms(bed);
    }
    bed.run(&["delete", "--force", "v2"]);
}

/// A member without KVM says so, and does not stop a VM that it could not start again.
fn no_microvms(bed: &Bed) {
    let pid = || bed.json(&["query", "/1.0/instances/v2/state"])["pid"].clone();
    let before = pid();
    bed.run(&["config", "set", "v2", "vm.engine=micro"]);
    let create = [bed.create(), "v3", "--empty", "--vm", "-c", "vm.engine=micro"];
    for line in [&create[..], &["restart", "--force", "v2"]] {
        let error = bed.refused(line);
        assert!(error.contains("cannot run microVMs") && error.contains("use vm.engine=qemu"), "{error}");
    }
    assert_eq!(pid(), before);
}

pub(super) fn publish(bed: &Bed) {
    create(bed);
    bed.run(&["start", "v2"]);
    let error = bed.refused(&["publish", "v2"]);
    assert!(error.contains("running"), "{error}");
    bed.run(&["publish", "v2", "--alias", "made", "--force"]);
    assert_eq!(bed.line(&["list", "v2", "--format", "csv", "-c", "s"]), "RUNNING");
    let found = bed.json(&["image", "list", "made", "--format", "json"]);
    assert_eq!(found[0]["type"], "virtual-machine", "{found}");
    bed.run(&["image", "delete", "made"]);
    bed.run(&["delete", "--force", "v2"]);
}

/// A SATA disk stays in a running VM that it is detached from. Moving or deleting its volume would lose what the guest
/// writes, and an export or copy would be inconsistent.
pub(super) fn keeps_a_detached_volume(bed: &Bed) {
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let run = |line| bed.run(&words(line));
    let is_held = |line| {
        let error = bed.refused(&words(line));
        assert!(error.contains("v2 has not released storage volume held"), "{line}: {error}");
    };
    create(bed);
    run("storage create aside dir");
    bed.run(&[words("storage volume create default held --type block size=8MiB --target"), vec![&bed.home]].concat());
    run("storage volume snapshot create default held early");
    run("config device add v2 held disk pool=default source=held io.bus=sata");
    run("start v2");
    run("config device remove v2 held");
    let relocate = "storage volume move default/held aside/held";
    is_held(relocate);
    is_held("storage volume snapshot restore default held early");
    is_held("storage volume export default held held.tar.gz");
    is_held("storage volume delete default held");
    // A stopped user must not hide the VM that holds the volume.
    bed.run(
        &[words("create v3 --empty --vm -d root,size=64MiB -c limits.memory=256MiB --target"), vec![&bed.home]]
            .concat(),
    );
    run("snapshot create v3 bare");
    run("config device add v3 held disk pool=default source=held");
    is_held("storage volume copy default/held aside/copy");
    let error = bed.refused(&words("start v3"));
    assert!(error.contains("lock"), "{error}");
    // A restore must not repeat the failed start, which would now succeed.
    run("snapshot restore v3 bare");
    assert_eq!(bed.line(&words("list v3 --format csv -c s")), "STOPPED");
    run("delete v3");
    run("stop --force v2");
    for line in [relocate, "storage volume delete aside held", "storage delete aside", "delete v2"] {
        run(line);
    }
}

/// VMs awaiting installation get their CDs, and are placed where those are.
pub(super) fn installation(bed: &Bed) {
    let small = ["-d", "root,size=64MiB", "-c", "limits.memory=256MiB"];
    let create = |line: &[&str]| bed.output(&[line, &small].concat());
    let show = |name: &str| bed.json(&["query", &format!("/1.0/instances/{name}")]);
    std::fs::write(bed.home().join("installer.iso"), vec![0; 1 << 20]).unwrap();
    let made = create(&["create", "w1", "--iso", "installer.iso", "--windows", "--target", &bed.home]);
    let advice = String::from_utf8_lossy(&made.stderr);
    assert!(made.status.success() && advice.contains("import default virtio-win.iso --target"), "{advice}");
    assert!(bed.refused(&["create", "w2", "--iso", "installer.iso"]).contains("--iso installer,"));

    bed.run(&["storage", "volume", "import", "default", "installer.iso", "virtio-win", "--target", &bed.home]);
    let made = create(&["launch", "w2", "--vm", "--empty", "--iso", "installer", "--windows"]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let found = show("w2");
    assert_eq!((&found["location"], &found["status"]), (&json!(bed.home), &json!("Running")));
    let wanted = json!({
        "root": {"type": "disk", "path": "/", "pool": "default", "size": "64MiB", "io.bus": "sata"},
        "eth0": {"type": "nic", "name": "eth0", "network": "basaltbr0", "io.bus": "e1000e"},
        "setup": {"type": "disk", "pool": "default", "source": "installer", "io.bus": "usb", "boot.priority": "0"},
        "drivers": {"type": "disk", "pool": "default", "source": "virtio-win", "io.bus": "usb"},
        "tpm": {"type": "tpm"},
    });
    assert_eq!(found["devices"], wanted);
    bed.run(&["delete", "--force", "w2"]);

    // An image identifies itself as Windows.
    bed.run(&["publish", "w1", "--alias", "windows", "os=Windows 11"]);
    assert!(create(&["create", "windows", "w2", "--vm"]).status.success());
    let found = show("w2");
    assert_eq!(
        (&found["config"]["image.os"], &found["devices"]["drivers"]),
        (&json!("Windows 11"), &wanted["drivers"])
    );
    bed.run(&["delete", "w1", "w2"]);
    bed.run(&["image", "delete", "windows"]);
    for volume in ["installer", "virtio-win"] {
        bed.run(&["storage", "volume", "delete", "default", volume]);
    }
}
