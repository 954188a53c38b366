//! Steps of moves and failovers, which the suites check and the bench measures.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::api::{Answer, Api};
use crate::testbed::{Node, Options, Testbed};
use crate::{census, image, vms, wait};

pub use crate::vms::BOOT;

const SECOND: Duration = Duration::from_secs(1);

/// `launch` options for a VM that boots and moves quickly. Its memory and the queries to its agent dominate the cost of
/// a move, and UEFI takes half of the boot time.
pub const SMALL: [&str; 4] =
    ["-climits.memory=192MiB", "-csecurity.agent.metrics=false", "-csecurity.csm=true", "-csecurity.secureboot=false"];

/// Three nodes, with the image `busybox`.
///
/// # Errors
/// If a step fails.
pub fn cluster() -> Result<Testbed> {
    let bed = Testbed::cluster(&Options::real(3))?;
    import_busybox(&bed)?;
    Ok(bed)
}

/// Adds the image `busybox` to a cluster.
///
/// # Errors
/// If a step fails.
pub fn import_busybox(bed: &Testbed) -> Result<()> {
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file)?;
    bed.nodes[0].basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "busybox"]).map(drop)
}

/// Makes a small virtual machine on a node and starts it, without waiting for its system.
///
/// # Errors
/// If a step fails.
pub fn launch_vm(bed: &Testbed, name: &str, owner: &Node, options: &[&str]) -> Result<()> {
    let file = bed.dir().join("tiny.tar.gz");
    image::machine(&file)?;
    owner.basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "tiny"])?;
    let launch = ["launch", "tiny", name, "--vm", "--target", &owner.name];
    owner.basalt(&[&launch[..], options].concat()).map(drop)
}

/// Waits until the agent in a VM responds, which takes some time after a start or a move.
///
/// # Errors
/// If it does not.
pub fn wait_for_agent(node: &Node, name: &str) -> Result<()> {
    // Not with the client: starting that program again and again would slow down the guest.
    let api = node.api();
    let body = json!({"command": ["true"], "wait-for-websocket": false});
    let responds = || api.run("POST", &format!("/1.0/instances/{name}/exec"), &body).map(|_| Some(()));
    vms::until(node, name, &format!("the agent of {name} responds"), responds)
}

/// Asks for a move while the instance runs, for which the last changes may take `budget` milliseconds.
///
/// # Errors
/// If there is no response.
pub fn ask(api: &Api, name: &str, to: &str, budget: Option<u64>) -> Result<Answer> {
    let body = json!({"migration": true, "live": true, "max_downtime_ms": budget});
    api.call("POST", &format!("/1.0/instances/{name}?target={to}"), &body)
}

/// Moves an instance like that, and returns the finished operation.
///
/// # Errors
/// If the move is refused or fails.
pub fn relocate(api: &Api, name: &str, to: &str, budget: Option<u64>) -> Result<Value> {
    api.finish(&ask(api, name, to, budget)?)
}

/// The member that has the instance.
///
/// # Errors
/// If there is no such instance.
pub fn owner(api: &Api, name: &str) -> Result<String> {
    Ok(api.get(&format!("/1.0/instances/{name}"))?["location"].as_str().context("a location")?.to_owned())
}

/// A file in the standby copy that a node keeps, if it has one.
///
/// # Errors
/// If the node's directories cannot be read.
pub fn standby_file(node: &Node, path: &str) -> Result<Option<PathBuf>> {
    let Some(id) = census::of(node)?.standbys.pop_first() else { return Ok(None) };
    for pool in std::fs::read_dir(node.dir.join("storage-pools"))? {
        let file = pool?.path().join("instances").join(&id).join("rootfs").join(path);
        if file.exists() {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Waits until another member has a copy of the instance.
///
/// # Errors
/// If none has one in time.
pub fn wait_for_copy(api: &Api, name: &str) -> Result<()> {
    wait::until_true(&format!("there is a copy of {name}"), 60 * SECOND, || {
        let state = api.get(&format!("/1.0/instances/{name}/state"))?;
        Ok(state["standby_age"].as_u64().is_some_and(|age| age < 10))
    })
}

/// Waits until the cluster knows that a member's guard ends its guests in time. The member says so about a second after
/// it has started the guard, and no route shows it.
///
/// # Errors
/// If there is no guard.
pub fn wait_for_guard(owner: &Node) -> Result<()> {
    wait::until_true(&format!("{} has a guard", owner.name), 30 * SECOND, || {
        Ok(owner.dir.join("guard.json").exists())
    })?;
    let begun = Instant::now();
    wait::until_true("the cluster knows that", 10 * SECOND, || Ok(begun.elapsed() > 3 * SECOND))
}

/// Waits until all leases have the duration that was configured at that moment. Until then, some with the previous
/// duration may be in effect.
///
/// # Errors
/// If that takes too long.
pub fn wait_for_leases(configured: Instant) -> Result<()> {
    wait::until_true("leases have their new length", 30 * SECOND, || Ok(configured.elapsed() > 21 * SECOND))
}

/// The API of another member.
///
/// # Panics
/// If there is no other one.
pub fn beside(bed: &Testbed, owner: &Node) -> Api {
    let other = bed.nodes.iter().find(|node| node.name != owner.name).expect("there are several");
    other.api().timeout(120 * SECOND)
}

/// Waits until another member runs the instance, and returns that.
///
/// # Errors
/// If none does in time.
pub fn successor<'a>(bed: &'a Testbed, api: &Api, name: &str, old: &Node) -> Result<&'a Node> {
    wait::until(&format!("another member runs {name}"), 60 * SECOND, || {
        let found = api.get(&format!("/1.0/instances/{name}"))?;
        let owner = found["location"].as_str().context("a location")?;
        let is_successor = owner != old.name && found["status"] == "Running";
        is_successor.then(|| bed.node(owner)).transpose()
    })
}
