//! What confinement costs a tenant among many. Two members have the same projects and instances, but only one has them
//! restricted, so the comparison includes what the other tenants cost.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{host, migration, wait};
use serde_json::json;

use super::comparison::alternate;
use super::daemons::Daemons;
use super::{Report, Sample, Target, in_parallel, repeats, tcp};

/// Each has the instances `first` and `second`.
const PROJECTS: usize = if cfg!(debug_assertions) { 100 } else { 500 };
/// The projects whose `first` runs throughout.
const RUNNING_PROJECTS: usize = PROJECTS / 5;
/// Each of these rounds uses another of the remaining projects.
const START_ROUNDS: usize = PROJECTS / 5;
const TCP_ROUNDS: usize = repeats(120);
/// Short, so that the host has the same speed for all connections of a round.
const TCP_DURATION: Duration = Duration::from_millis(25);
const CLIENTS: usize = 4;
/// An unrestricted project beside the tenants.
const PROVIDER: &str = "provider";
/// A public address (RFC 5737) that a container of the testbed has.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const WITHOUT_TENANTS: &str = "on a member without tenants";

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("confinement: two separate nodes, each with {} instances in {PROJECTS} projects", 2 * PROJECTS);
    let beds = [populate(true)?, populate(false)?];
    let [confining, plain] = beds.each_ref().map(|bed| &bed.nodes[0]);
    let agents = Daemons::of([confining, plain]);
    throughput(report, &agents, confining, plain)?;
    starts(report, &agents, confining, plain)
}

/// Starts a member with all projects and instances.
fn populate(is_restricted: bool) -> Result<Testbed> {
    let bed = Testbed::cluster(&Options::real(1))?;
    migration::import_busybox(&bed)?;
    let node = &bed.nodes[0];
    // With br_netfilter built in or loaded by Docker, the member without tenants would pay for it, too.
    let switch_off = "for key in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e $key ] || echo 0 >$key; done";
    let status = node.inside(Path::new("sh")).args(["-ec", switch_off]).status()?;
    ensure!(status.success(), "cannot switch br_netfilter off");
    in_parallel(CLIENTS, PROJECTS, |number| create_project(node, &format!("p{number}"), is_restricted))?;
    in_parallel(CLIENTS, PROJECTS, |number| {
        let project = format!("p{number}");
        if number < RUNNING_PROJECTS + START_ROUNDS {
            create(node, &project, "first")?;
        } else {
            create_empty(node, &project, "first", 2 * number)?;
        }
        create_empty(node, &project, "second", 2 * number + 1)
    })?;
    in_parallel(CLIENTS, RUNNING_PROJECTS, |number| act(node, &format!("p{number}"), "first", "start"))?;
    Ok(bed)
}

fn create_project(node: &Node, name: &str, is_restricted: bool) -> Result<()> {
    let config =
        json!({"restricted": is_restricted.to_string(), "features.images": "false", "features.profiles": "false"});
    node.api().run("POST", "/1.0/projects", &json!({"name": name, "config": config})).map(drop)
}

fn create(node: &Node, project: &str, name: &str) -> Result<()> {
    let body = json!({"name": name, "source": {"type": "image", "alias": "busybox"}});
    node.api().run("POST", &format!("/1.0/instances?project={project}"), &body).map(drop)
}

/// Creates an instance that never starts. With a MAC address, it has the same elements in the sets as a running one.
fn create_empty(node: &Node, project: &str, name: &str, number: usize) -> Result<()> {
    let mac = format!("02:00:00:00:{:02x}:{:02x}", number / 256, number % 256);
    let body = json!({"name": name, "source": {"type": "none"}, "config": {"volatile.eth0.hwaddr": mac}});
    node.api().run("POST", &format!("/1.0/instances?project={project}"), &body).map(drop)
}

fn act(node: &Node, project: &str, name: &str, action: &str) -> Result<()> {
    let body = json!({"action": action, "force": action == "stop"});
    node.api().run("PUT", &format!("/1.0/instances/{name}/state?project={project}"), &body).map(drop)
}

fn throughput(report: &mut Report, agents: &Daemons, confining: &Node, plain: &Node) -> Result<()> {
    create_project(confining, PROVIDER, false)?;
    let tenant = launch_pair(confining, "p0")?;
    let provider = launch_pair(confining, PROVIDER)?;
    let unfiltered = launch_pair(plain, "p0")?;
    let confining_outside = launch_outside(confining)?;
    let plain_outside = launch_outside(plain)?;
    let outward = |path: tcp::Path, receiver| tcp::Path { receiver, address: OUTSIDE.into(), ..path };
    let outward_paths =
        [outward(tenant, confining_outside), outward(provider, confining_outside), outward(unfiltered, plain_outside)];
    for (figure, paths) in
        [("TCP within a project", [tenant, provider, unfiltered]), ("TCP through NAT", outward_paths)]
    {
        let mut rates: [Sample; 3] = Default::default();
        for round in 0..TCP_ROUNDS {
            agents.wait_until_idle()?;
            for turn in 0..paths.len() {
                let side = (round + turn) % paths.len();
                rates[side].push(tcp::rate_on_one_core(paths[side], TCP_DURATION)?);
            }
        }
        let [of_tenant, of_provider, of_unfiltered] = rates;
        let target = Target::AtLeast(0.95);
        report.pairs((figure, "Gbit/s"), &[of_tenant.clone(), of_provider], "unrestricted, on the same member", target);
        report.pairs((figure, "Gbit/s"), &[of_tenant, of_unfiltered], WITHOUT_TENANTS, target);
    }
    Ok(())
}

/// Launches a container. Returns its process and its IPv4 address.
fn launch(node: &Node, project: &str, name: &str) -> Result<(i64, IpAddr)> {
    create(node, project, name)?;
    act(node, project, name, "start")?;
    wait::until(&format!("{name} has an address"), Duration::from_secs(30), || {
        let state = node.api().get(&format!("/1.0/instances/{name}/state?project={project}"))?;
        let pid = state["pid"].as_i64().context("its process")?;
        let listed = state["network"]["eth0"]["addresses"].as_array().into_iter().flatten();
        let mut addresses = listed.filter_map(|entry| entry["address"].as_str()?.parse::<IpAddr>().ok());
        Ok(addresses.find(IpAddr::is_ipv4).map(|address| (pid, address)))
    })
}

fn launch_pair(node: &Node, project: &str) -> Result<tcp::Path> {
    let (sender, _) = launch(node, project, "sender")?;
    let (receiver, address) = launch(node, project, "receiver")?;
    Ok(tcp::Path { sender, receiver, address })
}

/// Launches a container that has [`OUTSIDE`] behind a routed link of the member. Returns its process.
fn launch_outside(node: &Node) -> Result<i64> {
    let (pid, _) = launch(node, "default", "outside")?;
    for line in [
        format!("link add outside up type veth peer name eth1 netns {pid}"),
        "address add 203.0.113.1/24 dev outside".to_owned(),
        format!("route add {OUTSIDE} via 203.0.113.2"),
    ] {
        host::run(&["ip", "-n", &node.netns].into_iter().chain(line.split(' ')).collect::<Vec<_>>())?;
    }
    let configure =
        format!("ip addr add 203.0.113.2/24 dev eth1 && ip addr add {OUTSIDE}/32 dev eth1 && ip link set eth1 up");
    node.basalt(&["exec", "outside", "--", "sh", "-c", &configure])?;
    Ok(pid)
}

/// The first start is the most expensive one: the guest gets a MAC address, and with it new elements and names.
fn starts(report: &mut Report, agents: &Daemons, confining: &Node, plain: &Node) -> Result<()> {
    for figure in ["first start", "later start"] {
        let times = alternate([confining, plain], START_ROUNDS, |node, round| {
            let project = format!("p{}", RUNNING_PROJECTS + round);
            agents.wait_until_idle()?;
            let begun = Instant::now();
            act(node, &project, "first", "start")?;
            let elapsed = begun.elapsed();
            act(node, &project, "first", "stop")?;
            Ok(elapsed.as_secs_f64() * 1000.0)
        })?;
        report.pairs((figure, "ms"), &times.map(Sample), WITHOUT_TENANTS, Target::AtMost(1.05));
    }
    Ok(())
}
