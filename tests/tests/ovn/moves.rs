//! Connections into a virtual machine that is moved while it runs: over OVN, and over bridges that are one network.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use basalt_tests::{facility, host, image, migration, require, wait};
use serde_json::json;

use super::world::{SECOND, TIMEOUT, World};

/// The VM's addresses on the networks `inner` and `lan`.
const INNER: Ipv4Addr = Ipv4Addr::new(10, 200, 1, 50);
const LAN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const PORT: u16 = 7000;
/// Time between two numbers.
const PAUSE: Duration = Duration::from_millis(20);

/// Creates the network `lan`, a bridge on each member. Externally, a switch connects them, and a server has an address
/// for the VM.
fn lan(world: &World) {
    let switch = world.bed.fabric.netns();
    let ip = |arguments: &[&str]| host::run(&[&["ip", "-n", switch.as_str()], arguments].concat()).unwrap();
    ip(&["link", "add", "br3", "type", "bridge"]);
    ip(&["link", "set", "br3", "up"]);
    ip(&["addr", "add", "192.0.2.1/24", "dev", "br3"]);
    for (number, node) in world.bed.nodes.iter().enumerate() {
        let port = format!("l{number}");
        ip(&["link", "add", "eth3", "netns", &node.netns, "type", "veth", "peer", "name", &port]);
        ip(&["link", "set", &port, "master", "br3", "up"]);
    }
    let range = format!("--dhcp-range={LAN},{LAN}");
    let leases = format!("--dhcp-leasefile={}", world.bed.dir().join("lan.leases").display());
    let server = ["dnsmasq", "--conf-file=/dev/null", "--pid-file", "--user=root", "--port=0", "--interface=br3"];
    let lease =
        ["--bind-interfaces", "--no-ping", "--dhcp-authoritative", "--dhcp-option=option:router", &range, &leases];
    world.outside(&[&server[..], &lease].concat()).unwrap();
    let config = json!({"ipv4.address": "none", "ipv6.address": "none", "bridge.external_interfaces": "eth3"});
    world.network("lan", "bridge", &config);
}

/// Starts the VM `v1` on the first node. It has not booted yet.
fn start_vm(world: &World) {
    let file = world.bed.dir().join("tiny.tar.gz");
    image::machine(&file).unwrap();
    world.first().basalt(&["image", "import", file.to_str().unwrap(), "--alias", "tiny"]).unwrap();
    let body = json!({
        "name": "v1", "type": "virtual-machine", "source": {"type": "image", "alias": "tiny"},
        "devices": {
            "eth0": {"type": "nic", "network": "inner", "ipv4.address": INNER.to_string()},
            "eth1": {"type": "nic", "network": "lan"},
        },
        // It boots sooner, and has less to move.
        "config": {"limits.memory": "192MiB", "security.csm": "true", "security.secureboot": "false"},
    });
    world.run("POST", &format!("/1.0/instances?target={}", world.first().name), &body);
    world.first().api().act("v1", "start", false).unwrap();
}

/// Does the `work` while numbers go to the other end of a connection, and come back. Returns the longest time without one.
fn counted(stream: &TcpStream, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let over = AtomicBool::new(false);
    let received = AtomicU64::new(0);
    let last = || received.load(Ordering::Relaxed);
    let some_more = || {
        let seen = last();
        wait::until_true("more numbers come back", TIMEOUT, || Ok(last() > seen + 10))
    };
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| -> Result<u64> {
            let mut stream = stream;
            let mut sent = 0;
            while !over.load(Ordering::Relaxed) {
                sent += 1;
                stream.write_all(format!("{sent}\n").as_bytes())?;
                std::thread::sleep(PAUSE);
            }
            stream.shutdown(Shutdown::Write)?;
            Ok(sent)
        });
        let receiver = scope.spawn(|| -> Result<Duration> {
            let mut longest = Duration::ZERO;
            let mut since = Instant::now();
            for line in BufReader::new(stream).lines() {
                let number: u64 = line?.parse()?;
                ensure!(number == last() + 1, "{number} comes after {}", last());
                received.store(number, Ordering::Relaxed);
                longest = longest.max(since.elapsed());
                since = Instant::now();
            }
            Ok(longest)
        });
        let done = some_more().and_then(|()| work()).and_then(|()| some_more());
        over.store(true, Ordering::Relaxed);
        let sent = sender.join().unwrap();
        let longest = receiver.join().unwrap()?;
        done?;
        let sent = sent?;
        ensure!(sent == last(), "{sent} numbers were sent, and {} came back", last());
        Ok(longest)
    })
}

/// Live-migrates the VM to the second node, and checks that OVN sends its packets to both nodes before that completes.
fn relocate(world: &World) -> Result<()> {
    let node = world.first();
    let to = &world.bed.nodes[1].name;
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| node.basalt(&["move", "v1", "--target", to]));
        let is_at_both = wait::until("the move", TIMEOUT, || {
            let list = ["--bare", "--columns=additional_chassis", "list", "port_binding"];
            let is_at_both = !world.bed.central()?.sbctl(&list)?.trim().is_empty();
            Ok((is_at_both || moving.is_finished()).then_some(is_at_both))
        });
        println!("{}", moving.join().unwrap()?.trim());
        ensure!(is_at_both?, "OVN learned of the VM's target after the move");
        Ok(())
    })
}

#[test]
#[ignore = "make deep"]
fn connections_survive_the_move_of_a_vm() {
    require!(facility::ovn().or_else(facility::machines));
    let world = World::new();
    world.inner();
    lan(&world);
    start_vm(&world);
    world.launch("c3", 3, "inner");
    migration::wait_for_agent(world.first(), "v1").unwrap();
    // Sends everything back.
    world.exec("v1", &format!("nc -ll -p {PORT} -e cat </dev/null >/dev/null 2>&1 &"));

    let inner = world.endpoint("c3").connect((INNER, PORT).into());
    let lan = world.external().connect((LAN, PORT).into());
    let mut on_lan = Duration::ZERO;
    let on_inner = counted(&inner, || {
        on_lan = counted(&lan, || relocate(&world))?;
        Ok(())
    });
    let [on_inner, on_lan] = [on_inner.unwrap(), on_lan].map(|longest| longest.as_secs_f64());
    println!("measured: connections stood still for {on_inner:.2} s over OVN, and for {on_lan:.2} s over bridges");
    let home = world.first().api().get("/1.0/instances/v1").unwrap()["location"].clone();
    assert_eq!(home, world.bed.nodes[1].name.as_str());
    world.wait_output("c3", "nslookup v1.basalt 2>&1 || true", &[&INNER.to_string()]);
    // Nothing of it remains on the source.
    wait::until_true("each interface is on one switch", 30 * SECOND, || Ok(world.bound() == [0, 1, 1])).unwrap();
}
