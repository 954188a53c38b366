//! OVN for a testbed, from Debian's packages: the databases in the fabric's namespace, a switch in each node's.
//!
//! ```text
//!   PREFIX-fab   northbound :6641  southbound :6642  northd      br1 (underlay)      br2 10.X.2.254/24, fd00:X:2::fe/64
//!                        | by eth0                               |                   | (the outside world)
//!   PREFIX-nN    ovsdb-server  ovs-vswitchd  ovn-controller     eth1 in br-phy      eth2, without an address
//!                                                               10.X.1.N
//! ```
//!
//! The userspace datapath is used, as the kernel may have none. It does its own tunnelling, so the tunnel's address is
//! on a separate bridge. Each node's agent sets the switch's chassis identity (see [`Switch::config`]).
//!
//! **Clean-up** is that of the testbed: all processes run in its namespaces, all files are in its directory.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

use super::fabric::Fabric;
use crate::{host, wait};

const SCHEMAS: [(&str, &str); 3] = [
    ("nb", "/usr/share/ovn/ovn-nb.ovsschema"),
    ("sb", "/usr/share/ovn/ovn-sb.ovsschema"),
    ("conf", "/usr/share/openvswitch/vswitch.ovsschema"),
];

/// The OVN databases, and northd, which translates the northbound into the southbound one.
#[derive(Debug)]
pub struct Central {
    site: Site,
    address: Ipv4Addr,
}

impl Central {
    pub(super) fn start(dir: &Path, fabric: &Fabric) -> Result<Self> {
        let site = Site::new(dir.join("ovn-central"), vec![format!("--net=/run/netns/{}", fabric.netns())])?;
        let central = Self { site, address: fabric.gateway() };
        central.start_northbound()?;
        central.start_southbound()?;
        central.start_northd()?;
        Ok(central)
    }

    /// The value of `network.ovn.northbound_connection`.
    pub fn northbound(&self) -> String {
        format!("tcp:{}:6641", self.address)
    }

    /// The value of `ovn-remote` in the switches.
    pub fn southbound(&self) -> String {
        format!("tcp:{}:6642", self.address)
    }

    /// Starts the northbound database with its former content.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_northbound(&self) -> Result<()> {
        self.database("nb", 6641)
    }

    /// Kills the northbound database, as if its host were lost.
    pub fn stop_northbound(&self) {
        self.site.kill("nb");
    }

    /// Starts the southbound database with its former content.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_southbound(&self) -> Result<()> {
        self.database("sb", 6642)
    }

    /// Kills the southbound database.
    pub fn stop_southbound(&self) {
        self.site.kill("sb");
    }

    /// Starts northd.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_northd(&self) -> Result<()> {
        let db = |name: &str| format!("unix:{}", self.site.file(&format!("{name}.sock")));
        self.site.daemon(
            "ovn-northd",
            "northd",
            &[&format!("--ovnnb-db={}", db("nb")), &format!("--ovnsb-db={}", db("sb"))],
        )
    }

    fn database(&self, name: &str, port: u16) -> Result<()> {
        self.site.database(name, &[&format!("--remote=ptcp:{port}:{}", self.address)])
    }

    /// `ovn-nbctl`, as an operator would use it.
    ///
    /// # Errors
    /// If it fails.
    pub fn nbctl(&self, arguments: &[&str]) -> Result<String> {
        self.site.client("ovn-nbctl", "nb", arguments)
    }

    /// `ovn-sbctl`.
    ///
    /// # Errors
    /// If it fails.
    pub fn sbctl(&self, arguments: &[&str]) -> Result<String> {
        self.site.client("ovn-sbctl", "sb", arguments)
    }
}

/// The node on which a switch runs.
pub(super) struct Namespaces {
    pub(super) name: String,
    pub(super) netns: String,
    pub(super) holder: i32,
}

/// The switch of one node, with its ovn-controller.
#[derive(Debug)]
pub struct Switch {
    site: Site,
    netns: String,
    chassis: String,
    tunnel: Ipv4Addr,
    southbound: String,
}

impl Switch {
    /// Starts the switch of a node in the namespaces that its holder keeps. The node is not a chassis yet.
    pub(super) fn start(dir: &Path, node: Namespaces, tunnel: Ipv4Addr, central: &Central) -> Result<Self> {
        let holder = ["--target".to_owned(), node.holder.to_string(), "--net".into(), "--mount".into()];
        let site = Site::new(dir.join(format!("ovs-{}", node.name)), holder.into())?;
        let netns = node.netns;
        let chassis = node.name;
        let switch = Self { site, netns, chassis, tunnel, southbound: central.southbound() };
        switch.site.database("conf", &[])?;
        switch.vsctl(&["--no-wait", "init"])?;
        switch.vsctl(&["--no-wait", "set", "open", ".", "external-ids:ovn-bridge-datapath-type=netdev"])?;
        switch.up()?;
        Ok(switch)
    }

    /// Starts the datapath and the controller. After [`Switch::kill`], they find everything as it was.
    ///
    /// # Errors
    /// If they do not come up.
    pub fn up(&self) -> Result<()> {
        // Restarted after a crash, as by systemd on a real host, but not after SIGKILL. The userspace connection tracker of
        // Open vSwitch 3.1.0 sometimes fails an assertion in `conn_update_state`.
        self.site.daemon("ovs-vswitchd", "vswitchd", &["--monitor", &self.connection()])?;
        // After a restart, the link is already there.
        self.vsctl(&["--may-exist", "add-br", "br-phy", "--", "set", "bridge", "br-phy", "datapath_type=netdev"])?;
        self.vsctl(&["--may-exist", "add-port", "br-phy", "eth1"])?;
        let address = format!("{}/24", self.tunnel);
        host::run(&["ip", "-n", &self.netns, "addr", "replace", &address, "dev", "br-phy"])?;
        host::run(&["ip", "-n", &self.netns, "link", "set", "br-phy", "up"])?;
        self.site.daemon("ovn-controller", "controller", &[&self.connection()])
    }

    /// Kills the datapath and the controller: the node's guests lose their connections, and its tunnels are dead.
    pub fn kill(&self) {
        self.site.kill("controller");
        self.site.kill("vswitchd");
    }

    /// Aborts the datapath, as a failed assertion does.
    pub fn crash(&self) {
        self.site.end("vswitchd", Signal::SIGABRT);
    }

    /// The last warnings and errors of the datapath and the controller.
    pub(super) fn problems(&self) -> String {
        let is_problem = |line: &&str| ["|WARN|", "|ERR|", "|EMER|"].iter().any(|level| line.contains(level));
        let tails = ["vswitchd.log", "controller.log"].map(|name| {
            let text = std::fs::read_to_string(self.site.file(name)).unwrap_or_default();
            let lines: Vec<&str> = text.lines().filter(is_problem).collect();
            lines[lines.len().saturating_sub(5)..].join("\n")
        });
        tails.join("\n")
    }

    /// Address of its database.
    pub fn connection(&self) -> String {
        format!("unix:{}", self.site.file("conf.sock"))
    }

    /// The section of the agent's configuration file that makes this node a chassis.
    pub fn config(&self) -> String {
        format!(
            "[ovn]\nswitch = \"{}\"\nchassis = \"{}\"\nencap_address = \"{}\"\nsouthbound = \"{}\"\ndatapath = \
             \"netdev\"\nlog = \"{}\"\n",
            self.connection(),
            self.chassis,
            self.tunnel,
            self.southbound,
            self.site.file("controller.log")
        )
    }

    /// Makes the node a chassis without an agent.
    ///
    /// # Errors
    /// If the switch refuses.
    pub fn identify(&self) -> Result<()> {
        let ids = [
            ("system-id", self.chassis.clone()),
            ("ovn-remote", self.southbound.clone()),
            ("ovn-encap-type", "geneve".into()),
            ("ovn-encap-ip", self.tunnel.to_string()),
        ];
        let settings: Vec<String> = ids.iter().map(|(k, v)| format!("external-ids:{k}=\"{v}\"")).collect();
        let mut argv = vec!["set", "open", "."];
        argv.extend(settings.iter().map(String::as_str));
        self.vsctl(&argv).map(drop)
    }

    /// `ovs-vsctl` on this node's switch.
    ///
    /// # Errors
    /// If it fails.
    pub fn vsctl(&self, arguments: &[&str]) -> Result<String> {
        self.site.client("ovs-vsctl", "conf", arguments)
    }

    /// Makes ovn-controller compute all flows again from the databases. What works only after this was lost when it
    /// processed changes one by one; this has not been observed yet (OVN 23.03, Debian 12).
    ///
    /// # Errors
    /// If the controller does not run.
    pub fn recompute(&self) -> Result<()> {
        let pid = self.site.file("controller.pid");
        let pid = std::fs::read_to_string(&pid).with_context(|| format!("read {pid}"))?;
        let socket = self.site.file(&format!("ovn-controller.{}.ctl", pid.trim()));
        self.site.run("ovn-appctl", &["-t", &socket, "inc-engine/recompute"]).map(drop)
    }

    /// The log of ovn-controller.
    ///
    /// # Errors
    /// If there is no log.
    pub fn controller_log(&self) -> Result<String> {
        let file = self.site.file("controller.log");
        std::fs::read_to_string(&file).with_context(|| format!("read {file}"))
    }

    /// Interfaces of the integration bridge that are bound to a logical port, with the name of that port.
    ///
    /// # Errors
    /// If the switch does not respond.
    pub fn bound(&self) -> Result<Vec<(String, String)>> {
        let text = self.vsctl(&["--format=json", "--columns=name,external_ids", "list", "interface"])?;
        let ports = self.vsctl(&["list-ports", "br-int"])?;
        let table: serde_json::Value = serde_json::from_str(&text).context("the list of interfaces")?;
        let rows = table["data"].as_array().context("no rows")?;
        let bound = rows.iter().filter_map(|row| {
            let name = row[0].as_str().filter(|name| ports.lines().any(|port| port == *name))?;
            let ids = row[1][1].as_array()?;
            let port = ids.iter().find(|pair| pair[0] == "iface-id")?[1].as_str()?;
            Some((name.to_owned(), port.to_owned()))
        });
        Ok(bound.collect())
    }
}

/// Where a group of programs runs: namespaces and directory.
#[derive(Debug)]
struct Site {
    dir: PathBuf,
    /// Arguments of `nsenter`.
    enter: Vec<String>,
}

impl Site {
    fn new(dir: PathBuf, enter: Vec<String>) -> Result<Self> {
        std::fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        Ok(Self { dir, enter })
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("nsenter");
        command.args(&self.enter).arg("--").arg(program).args(arguments);
        for variable in ["OVS_RUNDIR", "OVN_RUNDIR", "OVS_LOGDIR", "OVN_LOGDIR", "OVS_DBDIR", "OVN_DBDIR"] {
            command.env(variable, &self.dir);
        }
        let output = command.output().with_context(|| format!("start {program}"))?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("{program} {}: {}: {}", arguments.join(" "), output.status, error.trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Starts a program that goes into the background once it is ready.
    fn daemon(&self, program: &str, name: &str, arguments: &[&str]) -> Result<()> {
        let file = |kind: &str| self.file(&format!("{name}.{kind}"));
        let own = ["--detach".to_owned(), "--no-chdir".into(), "-vconsole:off".into(), "-vsyslog:off".into()];
        let mut files = vec![format!("--pidfile={}", file("pid")), format!("--log-file={}", file("log"))];
        // ovn-controller 23.03 has no such option: its socket is named after its process id.
        files.extend((program != "ovn-controller").then(|| format!("--unixctl={}", file("ctl"))));
        let argv: Vec<&str> = own.iter().chain(&files).map(String::as_str).chain(arguments.iter().copied()).collect();
        self.run(program, &argv).map(drop)
    }

    fn database(&self, name: &str, arguments: &[&str]) -> Result<()> {
        let file = self.file(&format!("{name}.db"));
        let socket = self.file(&format!("{name}.sock"));
        if !Path::new(&file).exists() {
            let schema = SCHEMAS.iter().find(|(of, _)| *of == name).context("no such database")?.1;
            self.run("ovsdb-tool", &["create", &file, schema])?;
        }
        let remote = format!("--remote=punix:{socket}");
        let argv: Vec<&str> = std::iter::once(remote.as_str()).chain(arguments.iter().copied()).collect();
        self.daemon("ovsdb-server", name, &[&argv[..], &[file.as_str()]].concat())
    }

    fn client(&self, program: &str, database: &str, arguments: &[&str]) -> Result<String> {
        let db = format!("--db=unix:{}", self.file(&format!("{database}.sock")));
        self.run(program, &[&[db.as_str(), "--timeout=20"], arguments].concat())
    }

    /// Kills a program (`kill -9`), and waits for its end.
    fn kill(&self, name: &str) {
        self.end(name, Signal::SIGKILL);
    }

    fn end(&self, name: &str, signal: Signal) {
        let file = self.dir.join(format!("{name}.pid"));
        let Some(pid) = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()) else { return };
        // The process id may be reused. Removed first, as a restarted program writes a new file.
        let _ = std::fs::remove_file(file);
        let _ = signal::kill(Pid::from_raw(pid), signal);
        let ended = wait::until_true(name, Duration::from_secs(10), || Ok(!host::alive(pid)));
        if let Err(error) = ended {
            eprintln!("{error:#}");
        }
    }
}
