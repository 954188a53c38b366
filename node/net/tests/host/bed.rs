//! Test environment: a network namespace, a state directory, guests.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use basalt_net::{Host, HwAddr};
use basalt_runtime::{
    AttachedCommand, CommandOutput, CommandRunner, ExecError, HostRunner, Invocation, StreamingCommand,
};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

/// Runs a test in a network namespace of its own, or skips it with the reason.
pub(crate) fn in_namespace<F>(test: impl FnOnce() -> F + Send + 'static)
where
    F: Future<Output = ()>,
{
    for program in ["ip", "nft", "dnsmasq", "busybox", "nsenter", "unshare"] {
        let found =
            std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).is_file());
        if !found {
            basalt_facility::skip(module_path!(), &format!("{program} is not installed"));
            return;
        }
    }
    let inside = move || {
        if let Err(errno) = unshare(CloneFlags::CLONE_NEWNET) {
            basalt_facility::skip(module_path!(), &format!("cannot make a network namespace: {errno}"));
            return;
        }
        out("ip link set lo up");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test());
    };
    if let Err(panic) = thread::spawn(inside).join() {
        std::panic::resume_unwind(panic);
    }
}

/// Output of a command that must succeed; arguments are split at spaces.
pub(crate) fn out(command: &str) -> String {
    try_out(command).unwrap_or_else(|stderr| panic!("{command}: {stderr}"))
}

/// Standard output, or standard error on failure.
pub(crate) fn try_out(command: &str) -> Result<String, String> {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Kills a process and waits until its resources are released.
pub(crate) fn kill(pid: u32) {
    out(&format!("kill -9 {pid}"));
    let deadline = Instant::now() + Duration::from_secs(10);
    while fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z")) {
        assert!(Instant::now() < deadline, "{pid} does not exit");
        thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn make_proc_sys_read_only() {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none).unwrap();
    mount(Some("/proc/sys"), "/proc/sys", none, MsFlags::MS_BIND, none).unwrap();
    let read_only = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    mount(none, "/proc/sys", none, read_only, none).unwrap();
}

/// A state directory; dropping it kills the daemons that a failed test left behind.
pub(crate) struct TestBed {
    dir: tempfile::TempDir,
}

impl TestBed {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn host(&self) -> Host {
        Host::new(Arc::new(HostRunner), self.dir().to_owned())
    }

    /// The pid of the bridge's dnsmasq, if exactly one runs.
    pub(crate) fn daemon(&self, bridge: &str) -> Option<u32> {
        let found = daemons(&format!("--pid-file={}", self.dir().join(bridge).display()));
        assert!(found.len() <= 1, "several daemons: {found:?}");
        found.first().copied()
    }

    /// Everything that must not change when there is nothing to do.
    pub(crate) fn fingerprint(&self, bridge: &str) -> String {
        let mut fingerprint = format!("daemon {:?}\n", self.daemon(bridge));
        fingerprint += &out(&format!("ip addr show dev {bridge}"));
        fingerprint += &out("nft -a list ruleset");
        let mut files: Vec<PathBuf> =
            fs::read_dir(self.dir().join(bridge)).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        for file in files {
            let meta = file.metadata().unwrap();
            fingerprint += &format!("{} {} {}\n", file.display(), meta.ino(), meta.mtime_nsec());
        }
        fingerprint
    }

    pub(crate) fn assert_clean(&self, bridge: &str) {
        assert_eq!(self.daemon(bridge), None);
        assert!(!out("nft list tables").contains(bridge));
        assert!(!out("ip -o link").contains(&format!(" {bridge}:")));
        assert!(!self.dir().join(bridge).exists());
    }
}

impl Drop for TestBed {
    fn drop(&mut self) {
        for pid in daemons(&format!("--pid-file={}/", self.dir().display())).into_iter().chain(guard_owners()) {
            let _ = Command::new("kill").args(["-9", &pid.to_string()]).status();
        }
    }
}

/// Pids of the dnsmasq processes with an argument that starts like this.
fn daemons(argument: &str) -> Vec<u32> {
    processes("dnsmasq", argument)
}

/// Pids of the processes that own the tables `basalt__guard` of the test's namespace.
pub(crate) fn guard_owners() -> Vec<u32> {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    let mut owners = processes("nft", "basalt__guard");
    owners.retain(|pid| namespace(&pid.to_string()) == namespace("thread-self"));
    owners
}

fn processes(program: &str, argument: &str) -> Vec<u32> {
    let pids = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut words = command.split(|&byte| byte == 0);
        words.next() == Some(program.as_bytes()) && words.any(|word| word.starts_with(argument.as_bytes()))
    })
    .collect()
}

/// A second network namespace with `eth0`, whose peer is in the test's namespace.
pub(crate) struct Guest {
    holder: Child,
}

impl Guest {
    pub(crate) fn new(host_end: &str, mac: HwAddr) -> Self {
        let holder = Command::new("unshare").args(["--net", "sleep", "120"]).spawn().unwrap();
        let guest = Self { holder };
        let namespace = |path: String| fs::read_link(path).unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        while namespace(format!("/proc/{}/ns/net", guest.pid())) == namespace("/proc/thread-self/ns/net".to_owned()) {
            assert!(Instant::now() < deadline, "no namespace");
            thread::sleep(Duration::from_millis(5));
        }
        let pid = guest.pid();
        out(&format!("ip link add {host_end} type veth peer name eth0 address {mac} netns {pid}"));
        guest
    }

    pub(crate) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Runs a command in its namespace.
    pub(crate) fn run(&self, command: &str) -> String {
        out(&format!("nsenter -t {} -n {command}", self.pid()))
    }

    pub(crate) fn try_run(&self, command: &str) -> Result<String, String> {
        try_out(&format!("nsenter -t {} -n {command}", self.pid()))
    }

    /// Runs a closure in its namespace. Sockets stay in the namespace where they were created.
    pub(crate) fn inside<T: Send + 'static>(&self, what: impl FnOnce() -> T + Send + 'static) -> T {
        let namespace = fs::File::open(format!("/proc/{}/ns/net", self.pid())).unwrap();
        let inside = move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
            what()
        };
        thread::spawn(inside).join().unwrap()
    }

    /// Requests an address by DHCP, sets it, and returns it.
    pub(crate) fn dhcp(&self, bed: &TestBed, hostname: &str) -> String {
        use std::os::unix::fs::PermissionsExt;
        let script = bed.dir().join("udhcpc.sh");
        let answer = bed.dir().join("answer");
        let text = format!(
            "#!/bin/sh\n[ \"$1\" = bound ] || exit 0\nip addr flush dev eth0\n\
             ip addr add $ip/24 dev eth0\nip route replace default via $router\necho $ip > {}\n",
            answer.display()
        );
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        let _ = fs::remove_file(&answer);
        self.run("ip link set eth0 up");
        self.run(&format!("busybox udhcpc -i eth0 -f -q -n -t 10 -T 1 -x hostname:{hostname} -s {}", script.display()));
        fs::read_to_string(answer).unwrap().trim().to_owned()
    }

    pub(crate) fn resolve(&self, name: &str, server: &str) -> String {
        self.run(&format!("busybox nslookup -type=a {name} {server}")).split("Name:").skip(1).collect()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

/// A command runner that fails after a number of commands.
#[derive(Debug)]
pub(crate) struct FailingRunner {
    remaining: AtomicUsize,
}

impl FailingRunner {
    pub(crate) fn new(good: usize) -> Self {
        Self { remaining: AtomicUsize::new(good) }
    }

    fn check(&self, invocation: &Invocation) -> Result<(), ExecError> {
        let spend = |remaining: usize| remaining.checked_sub(1);
        self.remaining.try_update(Ordering::SeqCst, Ordering::SeqCst, spend).map(drop).map_err(|_| ExecError::Spawn {
            program: invocation.program.clone(),
            source: std::io::Error::other("cut off"),
        })
    }
}

#[async_trait::async_trait]
impl CommandRunner for FailingRunner {
    async fn run(&self, invocation: Invocation) -> Result<CommandOutput, ExecError> {
        self.check(&invocation)?;
        HostRunner.run(invocation).await
    }

    async fn stream(&self, invocation: Invocation) -> Result<StreamingCommand, ExecError> {
        self.check(&invocation)?;
        HostRunner.stream(invocation).await
    }

    async fn attach(
        &self,
        invocation: Invocation,
        stdio: [std::os::fd::OwnedFd; 3],
    ) -> Result<AttachedCommand, ExecError> {
        self.check(&invocation)?;
        HostRunner.attach(invocation, stdio).await
    }
}
