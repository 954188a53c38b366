//! What confinement costs a tenant among many, compared with guests of an unrestricted project on the same member.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_tests::api::Api;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{migration, wait};
use serde_json::json;

use super::{Report, Sample, Target, in_parallel, repeats, span};

const ROUNDS: usize = repeats(15);
const PROJECTS: usize = 500;
/// They are stopped, but have their elements in the sets like running ones.
const INSTANCES: usize = 1000;
const CLIENTS: usize = 8;
/// Lets the member finish the background work that a change causes.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("confinement: one node, {INSTANCES} instances in {PROJECTS} restricted projects");
    let bed = Testbed::cluster(&Options::real(1))?;
    migration::import_busybox(&bed)?;
    let node = &bed.nodes[0];
    let api = node.api();
    in_parallel(CLIENTS, PROJECTS, |number| create_project(&node.api(), &format!("p{number}"), true))?;
    in_parallel(CLIENTS, INSTANCES, |number| {
        let mac = format!("00:16:3e:ff:{:02x}:{:02x}", number / 256, number % 256);
        let body =
            json!({"name": format!("c{number}"), "source": {"type": "none"}, "config": {"volatile.eth0.hwaddr": mac}});
        node.api().run("POST", &format!("/1.0/instances?project=p{}", number % PROJECTS), &body).map(drop)
    })?;
    create_project(&api, "confined", true)?;
    create_project(&api, "free", false)?;
    let pairs = [launch_pair(node, "confined")?, launch_pair(node, "free")?];

    let mut rates = [Sample::default(), Sample::default()];
    for _ in 0..ROUNDS {
        for (sample, (guests, address)) in rates.iter_mut().zip(pairs) {
            sample.push(span::rate(guests, address)?);
        }
    }
    report.pairs(("TCP between two guests of a tenant", "Gbit/s"), &rates, "unrestricted", Target::AtLeast(0.95));

    let mut first_starts = [Sample::default(), Sample::default()];
    let mut later_starts = [Sample::default(), Sample::default()];
    for round in 0..ROUNDS {
        for (index, project) in ["confined", "free"].into_iter().enumerate() {
            let name = format!("new{round}");
            node.basalt(&["create", "busybox", &name, "--project", project])?;
            first_starts[index].push_time(start_time(&api, project, &name)?);
            later_starts[index].push_time(start_time(&api, project, &name)?);
        }
    }
    report.pairs(("first start of a tenant's container", "ms"), &first_starts, "unrestricted", Target::AtMost(1.05));
    report.pairs(("later start", "ms"), &later_starts, "unrestricted", Target::AtMost(1.05));
    Ok(())
}

fn create_project(api: &Api, name: &str, is_restricted: bool) -> Result<()> {
    let config =
        json!({"restricted": is_restricted.to_string(), "features.images": "false", "features.profiles": "false"});
    api.run("POST", "/1.0/projects", &json!({"name": name, "config": config})).map(drop)
}

/// Launches two containers. Returns their processes, and the address of the second.
fn launch_pair(node: &Node, project: &str) -> Result<([i64; 2], IpAddr)> {
    let launch = |name: &str| -> Result<(i64, IpAddr)> {
        node.basalt(&["launch", "busybox", name, "--project", project])?;
        wait::until(&format!("{name} has an address"), Duration::from_secs(30), || {
            let state = node.api().get(&format!("/1.0/instances/{name}/state?project={project}"))?;
            let pid = state["pid"].as_i64().context("its process")?;
            let listed = state["network"]["eth0"]["addresses"].as_array().into_iter().flatten();
            let mut addresses = listed.filter_map(|entry| entry["address"].as_str()?.parse::<IpAddr>().ok());
            Ok(addresses.find(IpAddr::is_ipv4).map(|address| (pid, address)))
        })
    };
    let (sender, _) = launch("sender")?;
    let (receiver, address) = launch("receiver")?;
    Ok(([sender, receiver], address))
}

/// Starts a container, and stops it again.
fn start_time(api: &Api, project: &str, name: &str) -> Result<Duration> {
    let path = format!("/1.0/instances/{name}/state?project={project}");
    std::thread::sleep(SETTLING_TIME);
    let begun = Instant::now();
    api.run("PUT", &path, &json!({"action": "start"}))?;
    let elapsed = begun.elapsed();
    api.run("PUT", &path, &json!({"action": "stop", "force": true}))?;
    Ok(elapsed)
}
