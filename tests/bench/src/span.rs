//! TCP between guests on two members: over the default network, and over a VXLAN that is set up by hand on the same link.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{host, migration, wait};

use super::{Report, Sample, Target, repeats, tcp};

const ROUNDS: usize = repeats(15);
const DURATION: Duration = Duration::from_millis(500);
/// The second container's address on the VXLAN that is set up by hand.
const BY_HAND: [u8; 4] = [192, 168, 77, 2];

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("default network: two nodes, one container on each");
    let bed = Testbed::cluster(&Options::real(2))?;
    migration::import_busybox(&bed)?;
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    let sender = guest(first, second, 1)?;
    let receiver = guest(second, first, 2)?;
    let reach = ["exec", "c1", "--", "ping", "-c", "1", "-W", "1", "c2"];
    wait::until_true("c1 reaches c2", Duration::from_secs(30), || first.basalt(&reach).map(|_| true))?;
    let leases = first.api().get("/1.0/networks/basaltbr0/leases")?;
    let own = leases.as_array().into_iter().flatten().filter(|lease| lease["hostname"] == "c2");
    let ours = own.filter_map(|lease| lease["address"].as_str()?.parse().ok()).find(IpAddr::is_ipv4);
    let addresses = [ours.context("the address of c2")?, IpAddr::from(BY_HAND)];
    let mut samples = [Sample::default(), Sample::default()];
    for _ in 0..ROUNDS {
        for (sample, address) in samples.iter_mut().zip(addresses) {
            sample.push(tcp::rate(tcp::Path { sender, receiver, address }, DURATION)?);
        }
    }
    report.pairs(("TCP between guests on two members", "Gbit/s"), &samples, "VXLAN by hand", Target::AtLeast(0.9));
    report.remark("Both members are namespaces of one host, so the CPU limits the rate, not a link.");
    Ok(())
}

/// Launches a container, and gives it a second interface on a plain bridge with a VXLAN to `other`. Returns its process.
fn guest(node: &Node, other: &Node, number: u8) -> Result<i64> {
    let name = format!("c{number}");
    node.basalt(&["launch", "busybox", &name, "--target", &node.name])?;
    let pid = node.api().get(&format!("/1.0/instances/{name}/state"))?["pid"].as_i64().context("its process")?;
    let local = node.address;
    let remote = other.address;
    for line in [
        "link add hand up type bridge".to_owned(),
        format!("link add hand-vx mtu 1450 master hand up type vxlan id 77 dstport 4789 local {local} remote {remote}"),
        format!("link add hand-port mtu 1450 master hand up type veth peer name eth1 mtu 1450 netns {pid}"),
    ] {
        host::run(&["ip", "-n", &node.netns].into_iter().chain(line.split(' ')).collect::<Vec<_>>())?;
    }
    let configure = format!("ip addr add 192.168.77.{number}/24 dev eth1 && ip link set eth1 up");
    node.basalt(&["exec", &name, "--", "sh", "-c", &configure])?;
    Ok(pid)
}
