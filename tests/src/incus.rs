//! Debian's Incus for comparison, and its LXD: a daemon in the namespaces of each testbed node, on the same addresses and
//! disk, reached over its unix socket with the same client.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::api::Api;
use crate::testbed::{Node, Testbed};
use crate::{host, wait};

/// One of the two.
#[derive(Debug, PartialEq, Eq)]
pub struct Program {
    pub name: &'static str,
    daemon: &'static str,
    /// Variable with its directory.
    directory: &'static str,
    /// Port of its HTTPS listener; Basalt has 8443 on the same address.
    port: u16,
}

pub const INCUS: Program =
    Program { name: "incus", daemon: "/usr/libexec/incus/incusd", directory: "INCUS_DIR", port: 18443 };
pub const LXD: Program = Program { name: "lxd", daemon: "/usr/bin/lxd", directory: "LXD_DIR", port: 18444 };

/// One daemon.
#[derive(Debug)]
pub struct Member {
    pub name: String,
    pub address: Ipv4Addr,
    pub dir: PathBuf,
    program: &'static Program,
    process: Child,
}

/// The daemons of a testbed.
#[derive(Debug)]
pub struct Incus {
    pub members: Vec<Member>,
}

/// Why Incus cannot run here; `None` if it can.
pub fn missing() -> Option<String> {
    let absent = INCUS.missing() || host::which("incus").is_none();
    absent.then(|| "Incus is not installed (Debian: incus-base and incus-client, from backports on bookworm)".into())
}

impl Program {
    /// Whether the daemon is not installed.
    pub fn missing(&self) -> bool {
        !Path::new(self.daemon).is_file()
    }
}

/// Name and version, for result rows.
pub fn label() -> String {
    let version = host::try_run(&["incus", "--version"]).unwrap_or_default();
    format!("Incus {}", version.trim())
}

impl Incus {
    /// Starts one daemon beside the first node, with a `dir` pool called `default`.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn alone(bed: &Testbed) -> Result<Self> {
        Self::of(&INCUS, bed)
    }

    /// The same for either program.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn of(program: &'static Program, bed: &Testbed) -> Result<Self> {
        let incus = Self { members: vec![Member::start(program, bed, &bed.nodes[0])?] };
        incus.members[0].listen()?;
        let api = incus.members[0].api();
        api.run("POST", "/1.0/storage-pools", &json!({"name": "default", "driver": "dir"}))?;
        root_device(&api)?;
        Ok(incus)
    }

    /// Starts a daemon beside each node and makes them one cluster, with a `dir` pool called `default` on each.
    ///
    /// # Errors
    /// When a step fails.
    pub fn cluster(bed: &Testbed) -> Result<Self> {
        let mut incus = Self { members: vec![Member::start(&INCUS, bed, &bed.nodes[0])?] };
        incus.members[0].listen()?;
        let api = incus.members[0].api();
        api.run("PUT", "/1.0/cluster", &json!({"server_name": incus.members[0].name, "enabled": true}))?;
        for node in &bed.nodes[1..] {
            let member = Member::start(&INCUS, bed, node)?;
            let output = incus.members[0].cli(bed, &["cluster", "add", &member.name], "")?;
            let token = output.split_whitespace().last().context("no token was printed")?;
            let address = member.https();
            let preseed =
                json!({"cluster": {"enabled": true, "server_address": address, "cluster_token": token}}).to_string();
            member.cli(bed, &["admin", "init", "--preseed"], &preseed)?;
            incus.members.push(member);
        }
        for member in &incus.members {
            let path = format!("/1.0/storage-pools?target={}", member.name);
            api.run("POST", &path, &json!({"name": "default", "driver": "dir"}))?;
        }
        api.run("POST", "/1.0/storage-pools", &json!({"name": "default", "driver": "dir"}))?;
        root_device(&api)?;
        let count = incus.members.len();
        wait::until_true("all Incus members vote", Duration::from_secs(90), || {
            let members = api.members()?;
            let votes = |m: &&Value| m["status"] == "Online" && crate::api::has_role(m, "database");
            Ok(members.iter().filter(votes).count() == count)
        })?;
        Ok(incus)
    }

    /// Index of the member that leads the database.
    ///
    /// # Errors
    /// If none does.
    pub fn leader(&self) -> Result<usize> {
        let name = self.members[0].api().leader()?.context("Incus has no leader")?;
        self.members.iter().position(|m| m.name == name).context("Incus's leader is not one of ours")
    }

    /// Process ids of the daemons.
    pub fn daemons<C: FromIterator<u32>>(&self) -> C {
        self.members.iter().map(|member| member.process.id()).collect()
    }

    /// Freezes the daemons (SIGSTOP) or lets them continue (SIGCONT).
    ///
    /// # Errors
    /// If a daemon's process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.members.iter().try_for_each(|m| m.signal(signal))
    }
}

impl Drop for Incus {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.signal(Signal::SIGCONT);
            member.stop_guests();
        }
        for member in &mut self.members {
            let _ = member.process.kill();
            let _ = member.process.wait();
        }
    }
}

impl Member {
    fn start(program: &'static Program, bed: &Testbed, node: &Node) -> Result<Self> {
        let dir = bed.dir().join(format!("{}-{}", program.name, node.name));
        std::fs::create_dir_all(dir.join("conf")).context("Incus's directory")?;
        let log = std::fs::File::create(dir.join("out.log")).context("Incus's log")?;
        // Each program in this chain replaces itself with the next: the process becomes the daemon.
        let process = node
            .inside(Path::new("env"))
            .arg(format!("{}={}", program.directory, dir.display()))
            .args(["sh", "-c", "ulimit -n 65536; exec \"$@\"", "sh", program.daemon, "--group", "root", "--logfile"])
            .arg(dir.join("daemon.log"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share the log")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {}", program.daemon))?;
        let mut member = Self { name: format!("i{}", node.name), address: node.address, dir, program, process };
        wait::until_true("Incus answers", Duration::from_secs(60), || {
            if let Some(status) = member.process.try_wait()? {
                bail!("{} ended with {status}, see {}", program.daemon, member.dir.join("out.log").display());
            }
            Ok(member.api().timeout(Duration::from_secs(2)).get("/1.0").is_ok())
        })?;
        Ok(member)
    }

    fn listen(&self) -> Result<()> {
        let address = self.https();
        self.api().run("PATCH", "/1.0", &json!({"config": {"core.https_address": address}})).map(drop)
    }

    /// The API over its unix socket.
    pub fn api(&self) -> Api {
        Api::new(self.dir.join("unix.socket"))
    }

    /// `host:port` of its HTTPS socket.
    pub fn https(&self) -> String {
        format!("{}:{}", self.address, self.program.port)
    }

    /// # Errors
    /// If its process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.process.id()).context("a process id")?;
        kill(Pid::from_raw(pid), signal).context("signal to Incus")
    }

    /// Runs Incus's own client in the node's namespaces, and returns what it prints.
    fn cli(&self, bed: &Testbed, arguments: &[&str], input: &str) -> Result<String> {
        let node = bed.nodes.iter().find(|n| n.address == self.address).context("the member's node")?;
        let mut client: Command = node.inside(Path::new("env"));
        client
            .arg(format!("INCUS_DIR={}", self.dir.display()))
            .arg(format!("INCUS_CONF={}", self.dir.join("conf").display()))
            .arg("incus")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut running = client.spawn().context("run incus")?;
        running.stdin.take().context("incus's input")?.write_all(input.as_bytes()).context("write to incus")?;
        let output = running.wait_with_output().context("wait for incus")?;
        ensure!(output.status.success(), "incus {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Stops its containers, which are outside the testbed's cgroups and would otherwise be left running.
    fn stop_guests(&self) {
        let api = self.api().timeout(Duration::from_secs(60));
        let stop = json!({"action": "stop", "force": true, "timeout": 30});
        for instance in api.instances().unwrap_or_default() {
            if instance["status"] == "Running"
                && let Some(name) = instance["name"].as_str()
            {
                // Remaining guests are killed with the testbed's processes.
                let _ = api.run("PUT", &format!("/1.0/instances/{name}/state"), &stop);
            }
        }
    }
}

/// Gives instances of the default profile a root disk in the pool.
fn root_device(api: &Api) -> Result<()> {
    let device = json!({"devices": {"root": {"type": "disk", "path": "/", "pool": "default"}}});
    api.run("PATCH", "/1.0/profiles/default", &device).map(drop)
}
