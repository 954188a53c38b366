//! A real Ceph cluster with one monitor and one OSD, which keeps its data in memory.

#![allow(clippy::disallowed_methods)] // runs commands as an operator would

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A user with the capabilities `profile rbd`. The other one is `admin`.
pub const RBD_USER: &str = "basalt";

/// Why Ceph pools cannot be tested here; `None` if they can.
pub fn missing() -> Option<String> {
    crate::missing_exports().or_else(|| crate::missing_programs(&["ceph-mon", "ceph-osd", "rbd"]))
}

/// Like [`missing`], for a cluster with a manager daemon.
pub fn missing_manager() -> Option<String> {
    missing().or_else(|| crate::missing_programs(&["ceph-mgr"]))
}

/// The cluster. It stops when this is dropped.
#[derive(Debug)]
pub struct Ceph {
    directory: PathBuf,
    /// The option of `nsenter` for its network namespace.
    netns: String,
    process: Child,
}

impl Ceph {
    /// Starts a cluster without pools. Its configuration is `ceph.conf` in the new `directory`.
    ///
    /// # Panics
    /// If it does not come up.
    pub fn start(directory: &Path, netns: Option<&str>, monitor: SocketAddr) -> Self {
        Self::start_with(directory, netns, monitor, &[])
    }

    /// Like `start`, with a manager daemon, which reports usage and enforces quotas.
    ///
    /// # Panics
    /// If it does not come up.
    pub fn start_with_manager(directory: &Path, monitor: SocketAddr) -> Self {
        Self::start_with(directory, None, monitor, &["manager"])
    }

    fn start_with(directory: &Path, netns: Option<&str>, monitor: SocketAddr, options: &[&str]) -> Self {
        std::fs::create_dir(directory).expect("its directory can be created");
        let output = File::create(directory.join("output")).expect("its directory can be written");
        let netns = netns.map_or("--net=/proc/self/ns/net".to_owned(), |name| format!("--net=/run/netns/{name}"));
        let process = Command::new("nsenter")
            .arg(&netns)
            .args(["setpriv", "--pdeathsig", "KILL", "bash", "-c", include_str!("ceph/run.sh"), "run.sh"])
            .arg(directory)
            .args([&monitor.to_string(), RBD_USER])
            .args(options)
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("a file can be duplicated"))
            .stderr(output)
            .spawn()
            .expect("bash can be started");
        let mut ceph = Ceph { directory: directory.to_owned(), netns, process };
        let begun = Instant::now();
        while !directory.join("ready").exists() {
            let is_starting = matches!(ceph.process.try_wait(), Ok(None)) && begun.elapsed().as_secs() < 120;
            assert!(is_starting, "Ceph does not start: {:?}", std::fs::read_to_string(directory.join("output")));
            std::thread::sleep(Duration::from_millis(50));
        }
        ceph
    }

    pub fn conf(&self) -> PathBuf {
        self.directory.join("ceph.conf")
    }

    /// Runs one of Ceph's programs as `admin`, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    pub fn run(&self, line: &str) -> String {
        let mut command = Command::new("nsenter");
        let output = command.arg(&self.netns).args(line.split(' ')).env("CEPH_CONF", self.conf()).output();
        let output = output.expect("nsenter can be started");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Suspends the OSD, or lets it continue.
    ///
    /// # Panics
    /// If it has ended.
    pub fn suspend_osd(&self, is_suspended: bool) {
        let pid = std::fs::read_to_string(self.directory.join("osd.pid")).expect("the OSD was started");
        self.run(&format!("kill -{} {}", if is_suspended { "STOP" } else { "CONT" }, pid.trim()));
    }
}

impl Drop for Ceph {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
