//! An inventory of the hosts, taken from outside the product and compared with what the cluster reports: no orphaned
//! volume, runtime directory, cgroup, link or guest, and no instance with two owners.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use crate::testbed::{Node, Testbed};
use crate::{host, wait};

/// A running guest, identified by its process id and start time: no other process ever has both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guest {
    pub pid: i32,
    pub started: u64,
}

impl Guest {
    /// Whether the guest still runs.
    pub fn is_running(&self) -> bool {
        host::alive(self.pid) && started(self.pid) == Some(self.started)
    }
}

/// Everything on one node that belongs to instances, by instance id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Census {
    pub volumes: BTreeSet<String>,
    /// Volumes that hold copies of instances on other nodes.
    pub standbys: BTreeSet<String>,
    pub runtimes: BTreeSet<String>,
    pub cgroups: BTreeSet<String>,
    pub guests: BTreeMap<String, Guest>,
    /// Host ends of the guests' interfaces.
    pub links: BTreeSet<String>,
}

/// Takes the census of one node.
///
/// # Errors
/// If the node's links cannot be listed.
pub fn of(node: &Node) -> Result<Census> {
    let runtimes = ["lxc", "qemu", "micro"].iter().flat_map(|engine| ids_in(&node.dir.join(engine))).collect();
    let mut census = Census { runtimes, ..Census::default() };
    for pool in directories(&node.dir.join("storage-pools")) {
        census.volumes.extend(ids_in(&Path::new(&pool).join("instances")));
    }
    for line in host::try_run(&["zfs", "list", "-H", "-o", "name,basalt:state-dir"]).unwrap_or_default().lines() {
        let (dataset, owner) = line.split_once('\t').unwrap_or((line, ""));
        if dataset.contains("/instances/") && Path::new(owner) == node.dir {
            census.volumes.extend(dataset.rsplit('/').next().filter(|n| is_id(n)).map(str::to_owned));
        }
    }
    (census.standbys, census.volumes) = census.volumes.into_iter().partition(|id| is_standby(id));
    for hierarchy in directories(Path::new("/sys/fs/cgroup")) {
        census.cgroups.extend(ids_in(&Path::new(&hierarchy).join(&node.cgroup)));
    }
    census.cgroups.extend(ids_in(&Path::new("/sys/fs/cgroup").join(&node.cgroup)));
    census.guests = guests(node);
    let name = |line: &str| line.split(": ").nth(1).and_then(|n| n.split('@').next()).map(str::to_owned);
    for kind in ["veth", "tun"] {
        let links = host::run(&["ip", "-n", &node.netns, "-o", "link", "show", "type", kind])?;
        census.links.extend(links.lines().filter_map(name).filter(|n| n != "eth0"));
    }
    Ok(census)
}

/// The guests that run on a node: init processes of containers, which are the children of its LXC monitors, and QEMU.
pub fn guests(node: &Node) -> BTreeMap<String, Guest> {
    let lxc = format!("{}/lxc", node.dir.display());
    let qemu = format!("{}/qemu/", node.dir.display());
    let mut monitors = BTreeMap::new();
    let mut found = BTreeMap::new();
    for pid in host::pids() {
        let line = command_line(pid);
        if line.starts_with("[lxc monitor]") && line.contains(&lxc) {
            monitors.extend(line.split_whitespace().last().filter(|id| is_id(id)).map(|id| (pid, id.to_owned())));
        } else if line.split(' ').next().is_some_and(|program| program.contains("qemu-system"))
            && let Some((_, rest)) = line.split_once(&qemu)
            && let Some(id) = rest.get(..36).filter(|id| is_id(id))
            && let Some(started) = started(pid)
        {
            found.insert(id.to_owned(), Guest { pid, started });
        }
    }
    for pid in host::pids() {
        let parent = host::status_field(pid, "PPid:").and_then(|p| i32::try_from(p).ok());
        if let (Some(id), Some(started)) = (parent.and_then(|p| monitors.get(&p)), started(pid)) {
            found.insert(id.clone(), Guest { pid, started });
        }
    }
    found
}

/// Programs on a node whose command lines name the instance: its engine, and what that needs.
pub fn programs(node: &Node, id: &str) -> Vec<String> {
    let directory = node.dir.display().to_string();
    host::pids().into_iter().map(command_line).filter(|line| line.contains(id) && line.contains(&directory)).collect()
}

pub(crate) fn command_line(pid: i32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default().replace('\0', " ")
}

/// Start time of a process, in clock ticks since boot.
fn started(pid: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()
}

fn directories(directory: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    entries.flatten().filter(|e| e.path().is_dir()).map(|e| e.path().display().to_string()).collect()
}

fn ids_in(directory: &Path) -> BTreeSet<String> {
    let name = |path: &String| path.rsplit('/').next().map(str::to_owned);
    directories(directory).iter().filter_map(name).filter(|n| is_id(n)).collect()
}

/// A UUID in its usual form.
fn is_id(text: &str) -> bool {
    text.len() == 36
        && text
            .bytes()
            .enumerate()
            .all(|(at, b)| if [8, 13, 18, 23].contains(&at) { b == b'-' } else { b.is_ascii_hexdigit() })
}

/// Whether the version of this UUID is one that only standby copies have.
fn is_standby(id: &str) -> bool {
    id.as_bytes()[14] >= b'8'
}

/// Whether a node has no leftovers from volume transfers.
pub fn is_clean(node: &Node) -> bool {
    let is_empty = |directory: &Path| std::fs::read_dir(directory).map_or(true, |mut entries| entries.next().is_none());
    let pools = directories(&node.dir.join("storage-pools"));
    pools.iter().all(|pool| is_empty(&Path::new(pool).join("tmp"))) && is_empty(&node.dir.join("transfers"))
}

/// Waits until the hosts have exactly what the cluster reports.
///
/// # Errors
/// If they differ until the time is over; the error names the difference.
pub fn agree(bed: &Testbed, within: Duration) -> Result<()> {
    wait::until_true("hosts and cluster agree", within, || compare(bed).map(|()| true))
}

fn compare(bed: &Testbed) -> Result<()> {
    let instances = bed.leader()?.api().instances()?;
    // Their directories look like those of instances. Some clusters have no such pool.
    let volumes = bed.leader()?.api().get("/1.0/storage-pools/default/volumes/custom?recursion=1").unwrap_or_default();
    let mut seen: BTreeMap<String, String> = BTreeMap::new();
    for node in &bed.nodes {
        let census = of(node)?;
        for id in &census.volumes {
            if let Some(other) = seen.insert(id.clone(), node.name.clone()) {
                bail!("the volume of {id} is on {other} and on {}", node.name);
            }
        }
        // The location of a single member's instances is "none" in the API.
        let is_here = |i: &&Value| bed.nodes.len() == 1 || i["location"] == node.name.as_str();
        let owner: Vec<&Value> = instances.iter().filter(is_here).collect();
        let is_snapshot = |volume: &Value| volume["name"].as_str().is_some_and(|name| name.contains('/'));
        let own = volumes.as_array().into_iter().flatten().filter(is_here).filter(|found| !is_snapshot(found)).count();
        compare_node(node, &census, &owner, own)?;
    }
    Ok(())
}

fn compare_node(node: &Node, census: &Census, owner: &[&Value], own: usize) -> Result<()> {
    let name = &node.name;
    let found = census.volumes.len();
    let instances = owner.len();
    ensure!(found == instances + own, "{name}: {found} volumes, {instances} instances and {own} storage volumes");
    let stray = |found: &BTreeSet<String>| found.difference(&census.volumes).cloned().collect::<Vec<_>>();
    ensure!(stray(&census.runtimes).is_empty(), "{name}: orphan runtime directories {:?}", stray(&census.runtimes));
    ensure!(stray(&census.cgroups).is_empty(), "{name}: orphan cgroups {:?}", stray(&census.cgroups));
    let running: Vec<&&Value> = owner.iter().filter(|i| i["status"] == "Running" || i["status"] == "Frozen").collect();
    ensure!(
        census.guests.len() == running.len(),
        "{name}: {} guests, {} running instances",
        census.guests.len(),
        running.len()
    );
    let wanted: BTreeSet<String> = running
        .iter()
        .flat_map(|i| i["config"].as_object().into_iter().flatten())
        .filter(|(key, _)| key.ends_with(".host_name"))
        .filter_map(|(_, value)| value.as_str().map(str::to_owned))
        .collect();
    ensure!(census.links == wanted, "{name}: links {:?}, wanted {wanted:?}", census.links);
    Ok(())
}
