//! Virtual machines that keep the hardware of their first start, whatever happens to their members and to their devices.

use std::path::Path;

use basalt_tests::migration::{SMALL, launch_vm, wait_for_agent};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require, vms};

/// The machine type as reported by the firmware, and the slot of an interface.
const HARDWARE: &str = "cat /sys/class/dmi/id/product_version; \
                        address=$(grep -l 00:16:3e:00:00:02 /sys/class/net/*/address) && \
                        dirname $(readlink -f $(dirname $address)/device)";

/// What a VM's guest OS sees once it has booted and has the interface.
fn hardware(node: &Node) -> String {
    wait_for_agent(node, "v1").unwrap();
    let look = || Ok(node.basalt(&["exec", "v1", "--", "sh", "-c", HARDWARE]).ok());
    vms::until(node, "v1", "the VM shows its hardware", look).unwrap()
}

#[test]
#[ignore = "make deep"]
fn a_vm_keeps_its_hardware() {
    require!(facility::machines());
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    let [first, second] = &bed.nodes[..] else { panic!("two nodes") };
    // As if it had first been started with an older QEMU.
    launch_vm(&bed, "v1", first, &[&SMALL[..], &["-craw.qemu=-machine pc-q35-7.1"]].concat()).unwrap();
    wait_for_agent(first, "v1").unwrap();
    for number in 1..3 {
        let name = format!("more{number}");
        let address = format!("hwaddr=00:16:3e:00:00:0{number}");
        first.basalt(&["config", "device", "add", "v1", &name, "nic", "nictype=p2p", &address]).unwrap();
    }
    let before = hardware(first);
    assert!(before.starts_with("pc-q35-7.1\n"), "{before}");

    // Neither a newer QEMU, nor the freed slot, nor a new owner changes its hardware.
    first.basalt(&["stop", "v1", "--force"]).unwrap();
    first.basalt(&["config", "unset", "v1", "raw.qemu"]).unwrap();
    first.basalt(&["config", "device", "remove", "v1", "more1"]).unwrap();
    first.basalt(&["move", "v1", "--target", &second.name]).unwrap();
    first.basalt(&["start", "v1"]).unwrap();
    assert_eq!(hardware(second), before);

    // A member without the machine type rejects the VM until new hardware is requested for it.
    first.basalt(&["stop", "v1", "--force"]).unwrap();
    let forge = format!("sed -i s/pc-q35-/pc-q35-9/ $(find {} -name hardware.json)", second.dir.display());
    assert!(second.inside(Path::new("sh")).args(["-c", &forge]).status().unwrap().success());
    let move_back = ["move", "v1", "--target", &first.name];
    let refused = format!("{:#}", first.basalt(&move_back).unwrap_err());
    assert!(refused.contains("does not support the machine type pc-q35-97.1"), "{refused}");
    first.basalt(&["config", "set", "v1", "hardware.version=2"]).unwrap();
    first.basalt(&move_back).unwrap();
    first.basalt(&["start", "v1"]).unwrap();
    let after = hardware(first);
    let [now, then] = [&after, &before].map(|reported| reported.split_once('\n').unwrap());
    assert!(now.0 != then.0 && now.1 != then.1, "{after}, and before {before}");
}
