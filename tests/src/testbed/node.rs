//! A node of the testbed: its agent's process, its faults, and its client.

use std::fs::OpenOptions;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::fabric::{self, Cut};
use super::slot::Slot;
use super::{Options, Switch, holder, programs};
use crate::api::Api;
use crate::{host, wait};

/// See [`Options::slow_raft`].
const SLOW_RAFT: &str = "heartbeat_ms = 400\nelection_min_ms = 1400\nelection_max_ms = 2000\n";
/// A command that takes longer is reported with the node's logs, as a test that is killed for its duration prints none.
const SLOW_COMMAND: Duration = Duration::from_secs(240);

/// A host in the testbed.
#[derive(Debug)]
pub struct Node {
    /// The member's name.
    pub name: String,
    pub netns: String,
    pub address: Ipv4Addr,
    /// The state directory.
    pub dir: PathBuf,
    /// The node's path below each cgroup hierarchy.
    pub cgroup: String,
    log: PathBuf,
    fake: bool,
    storage: String,
    arguments: Vec<String>,
    /// `None` if the testbed has no OVN.
    switch: Option<Switch>,
    /// Process id of the holder, which keeps the node's namespaces alive.
    holder: i32,
    /// Directory of its `basaltd` and `basalt`.
    programs: Mutex<PathBuf>,
    process: Mutex<Option<Child>>,
}

impl Node {
    pub(super) fn new(slot: &Slot, number: usize, netns: String, address: Ipv4Addr, options: &Options) -> Result<Self> {
        // A zpool's name contains its member's name, and a host has one set of zpools: members of different testbeds
        // must not share names.
        let name =
            if slot.record().number == 0 { format!("node{number}") } else { format!("{}n{number}", slot.prefix()) };
        let dir = slot.dir().join(&name);
        std::fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        let cgroup = format!("basalt/{name}");
        let log = slot.dir().join(format!("{name}.log"));
        let fake = options.fake;
        let storage = options.storage.clone();
        let mut arguments = Vec::new();
        if !options.listen_on_all {
            arguments.extend(["--listen".into(), format!("{address}:8443")]);
            arguments.extend(["--cluster-listen".into(), format!("{address}:8444")]);
        }
        arguments.extend(options.arguments.iter().cloned());
        let holder = holder::start(&netns)?;
        let programs = Mutex::new(options.programs.clone().unwrap_or_else(|| programs::directory().to_owned()));
        let switch = None;
        let process = Mutex::new(None);
        Ok(Self { name, netns, address, dir, cgroup, log, fake, storage, arguments, switch, holder, programs, process })
    }

    pub(super) fn set_switch(&mut self, switch: Switch) {
        self.switch = Some(switch);
    }

    /// Writes a configuration file for the agent, if it has a switch or other times than the defaults.
    pub(super) fn configure(&mut self, options: &Options) -> Result<()> {
        let mut text = if options.slow_raft { SLOW_RAFT.to_owned() } else { String::new() };
        text.extend(self.switch.as_ref().map(Switch::config));
        if !text.is_empty() {
            let file = self.log.with_extension("toml");
            std::fs::write(&file, text).with_context(|| format!("write {}", file.display()))?;
            self.arguments.extend(["--config".into(), file.display().to_string()]);
        }
        Ok(())
    }

    /// Its switch.
    ///
    /// # Errors
    /// If the testbed has no OVN.
    pub fn switch(&self) -> Result<&Switch> {
        self.switch.as_ref().context("this testbed has no OVN")
    }

    /// Uses `basaltd` and `basalt` from another directory; the agent does so from its next start on.
    pub fn install(&self, programs: &Path) {
        programs.clone_into(&mut self.programs.lock());
    }

    fn program(&self, name: &str) -> PathBuf {
        self.programs.lock().join(name)
    }

    /// Starts the agent, without waiting for it.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start(&self) -> Result<()> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log).context("open the log")?;
        let [program, arguments @ ..] = &self.command_line()[..] else { bail!("no program") };
        let mut command = self.inside(Path::new(program));
        command
            .args(arguments)
            // Where the tests of Ceph put their cluster. No test may use that of the host.
            .env("CEPH_CONF", self.dir.with_file_name("ceph").join("ceph.conf"))
            // All members share one kernel, in which a mapping would outlive a member's loss of power.
            .env("BASALT_NO_RBD_MAP", "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share the log")?)
            .stderr(log)
            // Ctrl-C at the terminal must only reach the harness, which then cleans up.
            .process_group(0);
        let child = command.spawn().with_context(|| format!("start {}", self.name))?;
        *self.process.lock() = Some(child);
        Ok(())
    }

    /// Program and arguments of the agent, to be run in the node's namespaces.
    pub fn command_line(&self) -> Vec<String> {
        let mut line = vec![
            self.program("basaltd").display().to_string(),
            "--state-dir".into(),
            self.dir.display().to_string(),
            "--cgroup-prefix".into(),
            self.cgroup.clone(),
            "--log".into(),
            std::env::var("BASALT_TESTBED_LOG").unwrap_or_else(|_| "info,openraft=warn".into()),
        ];
        if self.fake {
            line.extend(["--driver".into(), "fake".into()]);
        }
        if let Ok(console) = programs::console() {
            line.extend(["--web-dir".into(), console.display().to_string()]);
        }
        line.extend(self.arguments.iter().cloned());
        line
    }

    /// A program in the node's namespaces. This does not use `ip netns exec`, whose `/sys` has no cgroups.
    pub fn inside(&self, program: &Path) -> Command {
        // Looked up here, as the caller may change the program's PATH.
        let mut command = Command::new(host::which("nsenter").unwrap_or_else(|| "nsenter".into()));
        command.args(["--target", &self.holder.to_string(), "--net", "--mount", "--"]).arg(program);
        command
    }

    /// Process id of the holder, for `nsenter --target`.
    pub fn holder(&self) -> i32 {
        self.holder
    }

    /// Waits until the agent responds on its socket.
    ///
    /// # Errors
    /// If it ends or does not respond in time; the error holds the end of its log.
    pub fn wait_ready(&self) -> Result<()> {
        let ready = wait::until(&format!("{} responds", self.name), Duration::from_secs(60), || {
            if !self.running() {
                return Ok(Some(false));
            }
            Ok(self.answers().then_some(true))
        });
        match ready {
            Ok(true) => Ok(()),
            Ok(false) => bail!("{} ended:\n{}", self.name, self.log_tail(30)),
            Err(error) => Err(error.context(self.log_tail(30))),
        }
    }

    /// Whether the agent responds now.
    pub fn answers(&self) -> bool {
        self.running() && self.api().timeout(Duration::from_secs(2)).get("/1.0").is_ok()
    }

    /// Process id of the agent.
    pub fn pid(&self) -> Option<i32> {
        self.process.lock().as_ref().and_then(|c| i32::try_from(c.id()).ok())
    }

    /// Whether the agent's process is running.
    pub fn running(&self) -> bool {
        match self.process.lock().as_mut() {
            Some(child) => matches!(child.try_wait(), Ok(None)),
            None => false,
        }
    }

    /// Kills the agent (`kill -9`), and waits for the end of its process.
    pub fn kill(&self) {
        if let Some(mut child) = self.process.lock().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Stops the agent in an orderly way; guests keep running.
    ///
    /// # Errors
    /// If it does not end in time, or with an error.
    pub fn stop(&self) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        let status = wait::until(&format!("{} stops", self.name), Duration::from_secs(60), || {
            match self.process.lock().as_mut() {
                Some(child) => Ok(child.try_wait()?),
                None => bail!("it was not running"),
            }
        })?;
        *self.process.lock() = None;
        if !status.success() {
            bail!("{} stopped with {status}:\n{}", self.name, self.log_tail(30));
        }
        Ok(())
    }

    /// Freezes the agent (SIGSTOP): its sockets stay open, but it does not respond.
    ///
    /// # Errors
    /// If it is not running.
    pub fn freeze(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    /// Undoes [`Node::freeze`].
    ///
    /// # Errors
    /// If it is not running.
    pub fn thaw(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().with_context(|| format!("{} is not running", self.name))?;
        kill(Pid::from_raw(pid), signal).with_context(|| format!("{signal} to {}", self.name))
    }

    /// Kills the agent (`kill -9`), starts it again, and waits until it responds.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn restart(&self) -> Result<()> {
        self.kill();
        self.start()?;
        self.wait_ready()
    }

    /// Drops the node's traffic.
    ///
    /// # Errors
    /// If nftables refuses.
    pub fn cut(&self, how: Cut) -> Result<()> {
        fabric::cut(&self.netns, how)
    }

    /// Undoes [`Node::cut`].
    pub fn heal(&self) {
        fabric::heal(&self.netns);
    }

    /// The API over the node's unix socket.
    pub fn api(&self) -> Api {
        Api::new(self.dir.join("unix.socket"))
    }

    /// URL of the public API.
    pub fn url(&self) -> String {
        format!("https://{}:8443", self.address)
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The end of the agent's log.
    pub fn log_tail(&self, lines: usize) -> String {
        let text = std::fs::read(&self.log).map(|b| String::from_utf8_lossy(&b).into_owned()).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// Runs `basalt` against this node, and returns its output whether it succeeds or not.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn basalt_raw(&self, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(self.program("basalt"));
        command.env("BASALT_DIR", &self.dir).args(arguments).stdin(Stdio::null());
        std::thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                if ended.recv_timeout(SLOW_COMMAND) == Err(mpsc::RecvTimeoutError::Timeout) {
                    eprintln!("basalt {} on {} still runs after {SLOW_COMMAND:?}", arguments.join(" "), self.name);
                    let tail = ["sh", "-c", "tail -n 40 \"$0\"/qemu/*/*.log", &self.dir.to_string_lossy()];
                    eprintln!("{}\n{}", self.log_tail(30), host::try_run(&tail).unwrap_or_default());
                }
            });
            command.output().context("run basalt")
        })
    }

    /// Runs `basalt` against this node, and returns what it prints.
    ///
    /// # Errors
    /// If it fails; the error holds its output.
    pub fn basalt(&self, arguments: &[&str]) -> Result<String> {
        let output = self.basalt_raw(arguments)?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("basalt {} on {}: {}: {}{text}", arguments.join(" "), self.name, output.status, error.trim());
        }
        Ok(text)
    }

    /// Initialises a cluster with this node alone.
    ///
    /// # Errors
    /// If it is refused.
    pub fn init(&self) -> Result<()> {
        let address = self.api_address();
        let mut line = vec!["init", "--auto", "--name", &self.name, "--address", &address];
        if !self.storage.is_empty() {
            line.extend(["--storage-driver", &self.storage]);
        }
        if self.storage == "ceph" {
            // It creates the OSD pool.
            line.extend(["--storage-ceph-user", "admin"]);
        }
        let source = self.dir.with_file_name("shared").display().to_string();
        if self.storage == "shared" {
            std::fs::create_dir_all(format!("{source}/basalt"))?;
            // With this file, a local file system is accepted.
            std::fs::write(format!("{source}/basalt/one-kernel"), "")?;
            line.extend(["--storage-source", &source]);
        }
        self.basalt(&line).map(drop)
    }

    /// Creates a join token for a member with that name.
    ///
    /// # Errors
    /// If it is refused.
    pub fn join_token(&self, name: &str) -> Result<String> {
        let text = self.basalt(&["cluster", "token", name])?;
        text.split_whitespace().last().map(str::to_owned).context("no token was printed")
    }

    /// Lets `other` join this node's cluster.
    ///
    /// # Errors
    /// If it is refused.
    pub fn admit(&self, other: &Node) -> Result<()> {
        other.join(&self.join_token(&other.name)?)
    }

    /// Joins a cluster by token, under the name in the token.
    ///
    /// # Errors
    /// If it is refused.
    pub fn join(&self, token: &str) -> Result<()> {
        self.basalt(&["cluster", "join", token, "--address", &self.api_address()]).map(drop)
    }

    /// `address:port` of the public API.
    pub fn api_address(&self) -> String {
        format!("{}:8443", self.address)
    }
}
