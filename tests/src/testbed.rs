//! Several nodes on one host. Each is a real `basaltd` with its own network namespace and state directory; a bridge
//! connects them.
//!
//! ```text
//!   namespace PREFIX-fab      bridge br0  10.X.0.254/24
//!                              | p1        | p2        | p3        ( | veth to the host: 10.X.0.250, on request )
//!   namespace PREFIX-n1 ... : eth0        eth0        eth0
//!                             10.X.0.1    10.X.0.2    10.X.0.3     basaltd: API :8443, cluster :8444
//! ```
//!
//! Each node also has its own mount namespace, a slave of the host's, which differs only in `/sys`: that shows the
//! node's links, which LXC looks up there, but the host's cgroups. Mounts that appear in the testbed's directory on the
//! host (as those of zfs-fuse do) appear in the nodes as well. A separate process, the *holder*, keeps both namespaces
//! alive, so that a restarted agent finds the mounts of its predecessor.
//!
//! **Names.** A [`Slot`] is a number that one process holds by a file lock. Prefix, addresses and directory follow from
//! it, so any number of testbeds can run beside each other and a demo. **Clean-up** needs only the slot's record (see
//! [`sweep`]): the same code runs when a testbed is dropped and after its process was killed.

mod disk;
mod fabric;
mod holder;
mod node;
pub mod ovn;
mod power;
pub mod programs;
mod slot;
pub mod sweep;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

pub use disk::HangingDisk;
pub use fabric::{Cut, Fabric};
pub use node::Node;
pub use ovn::{Central, Switch};
pub use programs::{basalt, basaltd, directory as programs};
pub use slot::{Record, Slot};

use crate::{host, wait};

/// Options of a testbed.
#[derive(Debug, Clone)]
pub struct Options {
    pub nodes: usize,
    /// Use the fake driver instead of LXC.
    pub fake: bool,
    /// Add a veth to the host's own namespace, so that clients on the host reach the API.
    pub host_link: bool,
    /// Driver of the default pool; if empty, the one that `init` chooses.
    pub storage: String,
    /// Run OVN as well: its databases, and a switch on each node.
    pub ovn: bool,
    /// A quarter of the usual heartbeats, and elections that come later to match. Heartbeats are most of what an idle agent
    /// does in a debug build, so it is the default there. Tests of elections turn it off.
    pub slow_raft: bool,
    /// The agents listen on all addresses, as installed ones do, instead of on that of their node.
    pub listen_on_all: bool,
    /// Additional arguments for `basaltd`.
    pub arguments: Vec<String>,
    /// A directory with another version of `basaltd` and `basalt`; `None` for those just built.
    pub programs: Option<PathBuf>,
}

impl Options {
    /// Nodes with the fake driver.
    pub fn fake(nodes: usize) -> Self {
        Self {
            nodes,
            fake: true,
            host_link: false,
            storage: "dir".into(),
            ovn: false,
            slow_raft: cfg!(debug_assertions),
            listen_on_all: false,
            arguments: Vec::new(),
            programs: None,
        }
    }

    /// Nodes with real containers.
    pub fn real(nodes: usize) -> Self {
        Self { fake: false, ..Self::fake(nodes) }
    }

    /// Nodes with real containers, each a chassis of one OVN.
    pub fn ovn(nodes: usize) -> Self {
        Self { ovn: true, ..Self::real(nodes) }
    }
}

/// The nodes, and the network between them.
#[derive(Debug)]
pub struct Testbed {
    slot: Slot,
    pub fabric: Fabric,
    pub central: Option<Central>,
    pub nodes: Vec<Node>,
    /// The nodes outlive this process (the demo).
    keep: bool,
}

impl Testbed {
    /// Takes a slot and starts the nodes, which are not part of a cluster yet.
    ///
    /// # Errors
    /// If the host refuses, or a node does not come up.
    pub fn start(options: &Options) -> Result<Self> {
        sweep::leftovers().context("sweep the leftovers of killed runs")?;
        let bed = Self::in_slot(Slot::take()?, options)?;
        bed.start_nodes()?;
        Ok(bed)
    }

    /// Takes a slot and creates everything, but starts no agent.
    ///
    /// # Errors
    /// If the host refuses.
    pub fn unstarted(options: &Options) -> Result<Self> {
        sweep::leftovers().context("sweep the leftovers of killed runs")?;
        Self::in_slot(Slot::take()?, options)
    }

    fn start_nodes(&self) -> Result<()> {
        self.nodes.iter().try_for_each(Node::start)?;
        self.nodes.iter().try_for_each(Node::wait_ready)
    }

    /// Like [`Testbed::start`], in the demo's slot; the nodes outlive this process.
    ///
    /// # Errors
    /// If the host refuses, or a node does not come up.
    pub fn start_demo(options: &Options) -> Result<Self> {
        let mut bed = Self::in_slot(Slot::demo()?, options)?;
        bed.start_nodes()?;
        bed.keep = true;
        Ok(bed)
    }

    fn in_slot(slot: Slot, options: &Options) -> Result<Self> {
        // From here on, dropping the testbed cleans up after any failure.
        let fabric = Fabric::new(&slot);
        let mut bed = Self { slot, fabric, central: None, nodes: Vec::new(), keep: false };
        let dir = bed.slot.dir();
        std::fs::create_dir_all(dir).context("the testbed's directory")?;
        host::run(&["mount", "--bind", path(dir), path(dir)])?;
        host::run(&["mount", "--make-shared", path(dir)])?;
        bed.fabric.up(options.host_link).context("the fabric")?;
        if options.ovn {
            bed.fabric.up_for_ovn().context("the fabric of OVN")?;
            bed.central = Some(Central::start(bed.slot.dir(), &bed.fabric).context("the databases of OVN")?);
        }
        for number in 1..=options.nodes {
            bed.add_node(number, options)?;
        }
        Ok(bed)
    }

    fn add_node(&mut self, number: usize, options: &Options) -> Result<()> {
        let (netns, address) = self.fabric.plug(number).with_context(|| format!("plug in node {number}"))?;
        let mut node = Node::new(&self.slot, number, netns, address, options)?;
        if let Some(central) = &self.central {
            self.fabric.plug_for_ovn(number)?;
            let on = ovn::Namespaces { name: node.name.clone(), netns: node.netns.clone(), holder: node.holder() };
            let switch = Switch::start(self.slot.dir(), on, self.fabric.tunnel(number), central);
            node.set_switch(switch.with_context(|| format!("the switch of node {number}"))?);
        }
        node.configure(options)?;
        self.nodes.push(node);
        Ok(())
    }

    /// Starts the nodes and forms a cluster.
    ///
    /// # Errors
    /// If a step fails.
    pub fn cluster(options: &Options) -> Result<Self> {
        let bed = Self::start(options)?;
        bed.form()?;
        Ok(bed)
    }

    /// Forms a cluster of all nodes: the first is initialised, the others join by token.
    ///
    /// # Errors
    /// If a step fails, or the members do not all come online.
    pub fn form(&self) -> Result<()> {
        let (first, others) = self.nodes.split_first().context("no nodes")?;
        first.init()?;
        for node in others {
            first.admit(node)?;
        }
        self.wait_online(self.nodes.len())
    }

    /// Waits until the first node sees `count` members online, of which three are voters (one, if there are fewer than
    /// three).
    ///
    /// # Errors
    /// If they are not in time.
    pub fn wait_online(&self, count: usize) -> Result<()> {
        wait::until_true(&format!("{count} members online"), Duration::from_secs(60), || {
            let members = self.nodes[0].api().members()?;
            let online = members.iter().filter(|m| m["status"] == "Online").count();
            let voters = members.iter().filter(|m| votes(m)).count();
            let wanted = if count >= 3 { 3 } else { 1 };
            Ok(online == count && voters >= wanted)
        })
    }

    /// The OVN databases.
    ///
    /// # Errors
    /// If the testbed has no OVN.
    pub fn central(&self) -> Result<&Central> {
        self.central.as_ref().context("this testbed has no OVN")
    }

    /// The leader, as reported by the first running node that knows one.
    ///
    /// # Errors
    /// If no running node knows a running leader in time.
    pub fn leader(&self) -> Result<&Node> {
        wait::until("a leader", Duration::from_secs(30), || {
            for node in self.nodes.iter().filter(|n| n.answers()) {
                let named = node.api().timeout(Duration::from_secs(3)).leader().ok().flatten();
                let found = named.and_then(|name| self.nodes.iter().find(|n| n.name == name));
                if let Some(leader) = found.filter(|l| l.answers()) {
                    return Ok(Some(leader));
                }
            }
            Ok(None)
        })
    }

    /// A node that is not the leader.
    ///
    /// # Errors
    /// If there is no leader.
    pub fn follower(&self) -> Result<&Node> {
        let leader = self.leader()?;
        self.nodes.iter().find(|n| n.answers() && n.name != leader.name).context("no follower")
    }

    /// The node with that name.
    ///
    /// # Errors
    /// If there is none.
    pub fn node(&self, name: &str) -> Result<&Node> {
        self.nodes.iter().find(|n| n.name == name).with_context(|| format!("no node {name}"))
    }

    /// The directory of this testbed, for scratch files.
    pub fn dir(&self) -> &std::path::Path {
        self.slot.dir()
    }

    /// Prefix of all names of this testbed.
    pub fn prefix(&self) -> &str {
        self.slot.prefix()
    }
}

/// The directory as an argument. Its name is ours, and plain ASCII.
fn path(dir: &std::path::Path) -> &str {
    dir.to_str().expect("the testbed's directory has a plain name")
}

/// Whether a member object is a voter.
fn votes(member: &serde_json::Value) -> bool {
    crate::api::has_role(member, "database") || crate::api::has_role(member, "database-leader")
}

impl Drop for Testbed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                if let Ok(switch) = node.switch() {
                    eprintln!("---- switch of {} ----\n{}", node.name, switch.problems());
                }
            }
            for node in &self.nodes {
                eprintln!("---- log of {} ({}) ----\n{}", node.name, node.log().display(), node.log_tail(60));
            }
            if std::env::var_os("BASALT_TESTBED_KEEP").is_some() {
                eprintln!("left for inspection: {}", self.slot.dir().display());
                self.slot.keep();
                return;
            }
        }
        if self.keep {
            return;
        }
        if let Err(error) = sweep::remove(self.slot.record()) {
            eprintln!("clean-up of {}: {error:#}", self.slot.prefix());
        }
    }
}
