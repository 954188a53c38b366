//! Virtual machines that are moved while they run.

use anyhow::{Context, Result, ensure};
use basalt_model::instance::Kind;
use basalt_tests::migration::{BOOT, SMALL, import_busybox, launch_vm, owner, relocate, wait_for_agent};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require, vms, wait};
use serde_json::{Value, json};

use crate::migration::counter::{self, last, run};
use crate::migration::monitor::Monitor;
use crate::migration::phase::Phase;
use crate::migration::subject::Subject;
use crate::migration::{SECOND, attached, kill};

/// What the counter writes to the console before each line that is on the disk.
pub(super) const SAVED: &str = "saved ";
/// Makes its first argument the counter, and has the guest's init start it.
const INSTALL: &str = "printf %s \"$0\" > /root/counter; printf %s \"$1\" >> /etc/inittab; sync; kill -HUP 1";

/// Everything that the counter has written. The guest's agent answers again some time after a move.
pub(super) fn counted(node: &Node) -> Result<String> {
    let read = || node.basalt(&["exec", "v1", "--", "cat", "/root/count"]).map(Some);
    vms::until(node, "v1", "the agent of v1 responds", read)
}

/// Three nodes, with a virtual machine `v1` that counts. With `has_volume`, it has a disk volume and a CD.
pub(super) fn counting(has_volume: bool) -> Result<Testbed> {
    counting_in(Testbed::cluster(&Options::real(3))?, has_volume)
}

/// The same in an existing cluster.
pub(super) fn counting_in(bed: Testbed, has_volume: bool) -> Result<Testbed> {
    let node = &bed.nodes[0];
    launch_vm(&bed, "v1", node, &SMALL)?;
    wait_for_agent(node, "v1")?;
    let mut first = String::new();
    if has_volume {
        give_volumes(&bed, node)?;
        first = attached::write(Kind::VirtualMachine);
    }
    let program = counter::program(&first, &format!("echo {SAVED}$n $run > /dev/ttyS0"), "0.3");
    node.basalt(&["exec", "v1", "--", "sh", "-c", INSTALL, &program, counter::INIT])?;
    wait::until_true("the counter runs", 30 * SECOND, || Ok(last(&counted(node)?)? > 0))?;
    Ok(bed)
}

fn give_volumes(bed: &Testbed, node: &Node) -> Result<()> {
    attached::attach(node, "v1", Kind::VirtualMachine)?;
    let file = bed.dir().join("setup.iso");
    std::fs::write(&file, [&b"hello"[..], &[0; (64 << 10) - 5]].concat())?;
    node.basalt(&["storage", "volume", "import", "default", file.to_str().context("a plain path")?, "setup"])?;
    node.basalt(&["config", "device", "add", "v1", "cd", "disk", "pool=default", "source=setup"])?;
    let has_both =
        || node.basalt(&["exec", "v1", "--", "sh", "-c", "[ -b /dev/sdb ] && [ -b /dev/sr0 ]"]).map(|_| true);
    wait::until_true("the guest has its volumes", 30 * SECOND, has_both)
}

/// Opens one TCP connection from the VM to a container on `member`, and sends a line over it every second. The container
/// accepts no second one.
fn connect(bed: &Testbed, member: &Node) -> Result<()> {
    import_busybox(bed)?;
    member.basalt(&["launch", "busybox", "peer", "--target", &member.name])?;
    let detached = |name: &str, script: &str| {
        member.basalt(&["exec", name, "--", "sh", "-c", "setsid sh -c \"$0\" </dev/null >/dev/null 2>&1 &", script])
    };
    detached("peer", "sleep 3600 | nc -l -p 5001 >/root/lines")?;
    detached("v1", "until { while echo line; do sleep 1; done; } | nc peer.basalt 5001; do sleep 1; done")?;
    still_connected(member)
}

/// Waits until more lines arrive over that connection.
fn still_connected(member: &Node) -> Result<()> {
    let lines = || member.api().read_file("peer", "/root/lines").map(|text| text.len()).unwrap_or(0);
    let before = lines();
    wait::until_true("the VM's connection carries data", 60 * SECOND, || Ok(lines() > before))
}

/// Empties the member of the VM, which also gets a container, and brings both back.
fn evacuate_and_restore(bed: &Testbed, member: &Node) -> Result<()> {
    member.basalt(&["launch", "busybox", "c", "--target", &member.name])?;
    let api = bed.nodes[0].api().timeout(BOOT);
    let path = format!("/1.0/cluster/members/{}/state", member.name);
    for (action, is_there, key, value, wanted) in [
        ("evacuate", false, "cluster.migration_channels", "3", (3, "none".to_owned())),
        ("restore", true, "cluster.transfer_compression", "true", (1, "zstd".to_owned())),
    ] {
        member.basalt(&["config", "set", &format!("{key}={value}")])?;
        api.run("POST", &path, &json!({"action": action}))?;
        let used = multifd(bed.node(&owner(&api, "v1")?)?)?;
        ensure!(used == Some(wanted), "{action} has used {used:?}");
        member.basalt(&["config", "unset", key])?;
        for name in ["c", "v1"] {
            let found = (owner(&api, name)? == member.name, api.status(name)?);
            ensure!(found == (is_there, "Running".to_owned()), "{name} after {action}: {found:?}");
        }
    }
    member.basalt(&["delete", "--force", "c"]).map(drop)
}

/// Asks the QEMU of `v1` with how many channels and which compression it has received the VM; `None` without multifd.
fn multifd(node: &Node) -> Result<Option<(u64, String)>> {
    let mut monitor = Monitor::of(node)?;
    let capabilities = monitor.ask("query-migrate-capabilities", json!({}))?;
    let parameters = monitor.ask("query-migrate-parameters", json!({}))?;
    let is_on = capabilities.as_array().context("a list")?.contains(&json!({"capability": "multifd", "state": true}));
    if !is_on {
        return Ok(None);
    }
    let compression = parameters["multifd-compression"].as_str().map(str::to_owned);
    Ok(parameters["multifd-channels"].as_u64().zip(compression))
}

/// Moves the VM, and checks that the progress of its memory is shown. Returns the operation.
fn move_and_watch(source: &Node, target: &Node) -> Value {
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| relocate(&source.api(), "v1", &target.name, None).unwrap());
        let mut shown = String::new();
        let has_memory = |shown: &str| shown.contains("Copying memory to") && shown.contains('%');
        while !has_memory(&shown) && !moving.is_finished() {
            shown = source.api().get("/1.0/migrations?recursion=1").unwrap().to_string();
            std::thread::sleep(SECOND / 50);
        }
        let moved = moving.join().unwrap();
        assert!(has_memory(&shown), "{shown}");
        moved
    })
}

#[test]
fn a_vm_keeps_its_memory() {
    require!(facility::live_migration());
    let bed = counting(true).unwrap();
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    let api = first.api();
    let before = counted(first).unwrap();
    let third = &bed.nodes[2];
    connect(&bed, third).unwrap();
    let plan = first.basalt(&["move", "v1", "--target", &second.name, "--plan"]).unwrap();
    let size: u64 = plan.lines().find_map(|line| line.strip_prefix("size: ")?.parse().ok()).expect(&plan);
    let memory = api.get("/1.0/instances/v1").unwrap()["config"]["limits.memory"].as_str().unwrap().to_owned();
    let memory = memory.strip_suffix("MiB").unwrap().parse::<u64>().unwrap() << 20;
    assert!((memory..2 * memory).contains(&size), "the plan has the memory and the small disks: {plan}");
    let moved = move_and_watch(first, second);
    let down = moved["metadata"]["downtime_ms"].as_u64().unwrap_or_else(|| panic!("{moved}"));
    println!("the VM was paused for {down} ms");
    // The target copies the disk once. All further rounds happen while the VM runs, not during the pause.
    assert!(moved["metadata"]["rounds"].as_u64().is_some_and(|rounds| rounds > 1), "{moved}");
    assert_eq!((owner(&api, "v1").unwrap(), api.status("v1").unwrap()), (second.name.clone(), "Running".into()));
    assert_eq!(multifd(second).unwrap(), None, "multifd is not the default");
    // Without retries: both commands wait for the guest's agent.
    let after = std::thread::scope(|scope| {
        scope.spawn(|| assert!(second.basalt(&["file", "pull", "v1/root/counter", "-"]).unwrap().contains(SAVED)));
        second.basalt(&["exec", "v1", "--", "cat", "/root/count"]).unwrap()
    });
    assert_eq!(run(&after), run(&before), "the counter has restarted");
    wait::until_true("the counter continues", 30 * SECOND, || Ok(last(&counted(second)?)? > last(&after)?)).unwrap();
    still_connected(third).unwrap();
    third.basalt(&["delete", "--force", "peer"]).unwrap();
    evacuate_and_restore(&bed, second).unwrap();
    assert_eq!(run(&counted(second).unwrap()), run(&before), "the counter has restarted");
    assert_eq!(second.basalt(&["exec", "v1", "--", "head", "-c", "5", "/dev/sr0"]).unwrap().trim(), "hello");
    Subject::find(&bed, Kind::VirtualMachine).unwrap().is_whole(second, &counted(second).unwrap()).unwrap();
    // Here, as another VM would take long to boot.
    kill::sample(&bed, Kind::VirtualMachine, &[Phase::Memory, Phase::Paused, Phase::Sent]);
}
