//! TCP between guests on two members: over the default network, and over a VXLAN that is set up by hand on the same link.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{host, migration, wait};
use nix::sched::{CloneFlags, setns};

use super::{Report, Sample, Target, repeats};

const ROUNDS: usize = repeats(15);
const DURATION: Duration = Duration::from_millis(500);
const CHUNK: usize = 128 << 10;
/// The second container's address on the VXLAN that is set up by hand.
const BY_HAND: [u8; 4] = [192, 168, 77, 2];

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("default network: two nodes, one container on each");
    let bed = Testbed::cluster(&Options::real(2))?;
    migration::import_busybox(&bed)?;
    let (first, second) = (&bed.nodes[0], &bed.nodes[1]);
    let guests = [guest(first, second, 1)?, guest(second, first, 2)?];
    let reach = ["exec", "c1", "--", "ping", "-c", "1", "-W", "1", "c2"];
    wait::until_true("c1 reaches c2", Duration::from_secs(30), || first.basalt(&reach).map(|_| true))?;
    let leases = first.api().get("/1.0/networks/basaltbr0/leases")?;
    let own = leases.as_array().into_iter().flatten().filter(|lease| lease["hostname"] == "c2");
    let ours = own.filter_map(|lease| lease["address"].as_str()?.parse().ok()).find(IpAddr::is_ipv4);
    let addresses = [ours.context("the address of c2")?, IpAddr::from(BY_HAND)];
    let mut samples = [Sample::default(), Sample::default()];
    for _ in 0..ROUNDS {
        for (sample, address) in samples.iter_mut().zip(addresses) {
            sample.push(rate(guests, address)?);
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
    let (local, remote) = (node.address, other.address);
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

/// Makes a socket in the network namespace of a process. The thread that enters the namespace ends afterwards.
fn inside<T: Send>(pid: i64, make: impl FnOnce() -> std::io::Result<T> + Send) -> Result<T> {
    let enter = move || -> Result<T> {
        setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        Ok(make()?)
    };
    std::thread::scope(|scope| scope.spawn(enter).join().expect("making a socket does not panic"))
}

/// Returns the rate of one connection, in Gbit/s.
pub(crate) fn rate([from, to]: [i64; 2], address: IpAddr) -> Result<f64> {
    let listener = inside(to, || TcpListener::bind(SocketAddr::new(address, 0)))?;
    let target = listener.local_addr()?;
    let mut sender = inside(from, || TcpStream::connect_timeout(&target, Duration::from_secs(10)))?;
    let (mut receiver, _) = listener.accept()?;
    let begun = Instant::now();
    let sending = std::thread::spawn(move || {
        let chunk = vec![0; CHUNK];
        while begun.elapsed() < DURATION {
            sender.write_all(&chunk)?;
        }
        std::io::Result::Ok(())
    });
    let (mut buffer, mut bytes) = (vec![0; CHUNK], 0.0);
    loop {
        match receiver.read(&mut buffer)? {
            0 => break,
            count => bytes += f64::from(u32::try_from(count)?),
        }
    }
    let seconds = begun.elapsed().as_secs_f64();
    sending.join().expect("sending does not panic")?;
    Ok(bytes * 8.0 / seconds / 1e9)
}
