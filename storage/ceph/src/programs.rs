//! Runs `rbd`, `rados` and `ceph`. By themselves, they would wait for ever for a cluster that does not answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_model::PoolName;
use basalt_runtime::{CommandRunner, ExecError, Invocation};
use basalt_storage::{Error, StorageHost};
use tokio::sync::Semaphore;

use crate::settings::Settings;

/// Seconds that a monitor or an OSD may take for one request.
const TIMEOUT: u32 = 15;
/// Limit for a call of a few requests. It may have to wait until a dead client's lock expires.
const SHORT: Duration = Duration::from_secs(90);
/// Limit for a call that visits all objects of an image.
pub(crate) const LONG: Duration = Duration::from_secs(24 * 3600);
/// Number of calls of each kind that run at once.
const AT_ONCE: usize = 8;
const ETIMEDOUT: i32 = 110;

pub(crate) const UNREACHABLE: &str = "Ceph does not respond";

/// The way to one OSD pool.
#[derive(Debug)]
pub(crate) struct Ceph {
    pub(crate) runner: Arc<dyn CommandRunner>,
    pub(crate) settings: Settings,
    /// Names the pool in errors.
    pub(crate) place: String,
    is_unreachable: AtomicBool,
    short_calls: Semaphore,
    long_calls: Semaphore,
}

impl Ceph {
    pub(crate) fn new(host: &StorageHost, name: &PoolName, settings: Settings) -> Self {
        Ceph {
            runner: Arc::clone(&host.runner),
            settings,
            place: format!("pool {name}"),
            is_unreachable: AtomicBool::new(false),
            short_calls: Semaphore::new(AT_ONCE),
            long_calls: Semaphore::new(AT_ONCE),
        }
    }

    fn program(&self, program: &str) -> Invocation {
        let timeouts = ["rados_osd_op_timeout", "rados_mon_op_timeout", "client_mount_timeout"];
        Invocation::new(program)
            .args(["--conf", &self.settings.conf, "--id", &self.settings.user])
            .args(timeouts.map(|option| format!("--{option}={TIMEOUT}")))
            .deadline(SHORT)
    }

    pub(crate) fn rbd(&self, args: &[&str]) -> Invocation {
        self.program("rbd").args(["--pool", &self.settings.osd_pool]).args(args.iter().copied())
    }

    pub(crate) fn rados(&self, args: &[&str]) -> Invocation {
        self.program("rados").args(["--pool", &self.settings.osd_pool]).args(args.iter().copied())
    }

    pub(crate) fn mon(&self, args: &[&str]) -> Invocation {
        self.program("ceph").args(args.iter().copied())
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.is_unreachable.load(Ordering::Relaxed)
    }

    /// Runs a command, and returns its output.
    pub(crate) async fn run(&self, step: &str, command: Invocation) -> Result<Vec<u8>, Error> {
        let missing = || Error::not_found(format!("{}: {step}: an object in Ceph was", self.place));
        self.run_if_exists(step, command).await?.ok_or_else(missing)
    }

    /// Like `run`. `None` if the image, snapshot, object or key does not exist.
    pub(crate) async fn run_if_exists(&self, step: &str, command: Invocation) -> Result<Option<Vec<u8>>, Error> {
        let calls = if command.deadline == LONG { &self.long_calls } else { &self.short_calls };
        self.check_reachable()?;
        let _permit = calls.acquire().await;
        self.check_reachable()?;
        self.probe(step, command).await
    }

    /// Like `run_if_exists`, even after a timeout. An answer lets other calls through again.
    pub(crate) async fn probe(&self, step: &str, command: Invocation) -> Result<Option<Vec<u8>>, Error> {
        let output = match self.runner.run(command).await {
            Ok(output) => Some(output.stdout),
            Err(error) if is_timeout(&error) => {
                tracing::warn!(place = self.place, step, %error, "{UNREACHABLE}");
                self.is_unreachable.store(true, Ordering::Relaxed);
                return Err(self.unreachable());
            }
            Err(error) if is_missing(error.stderr()) => None,
            Err(error) => return Err(self.explained(step, error)),
        };
        self.is_unreachable.store(false, Ordering::Relaxed);
        Ok(output)
    }

    pub(crate) fn check_reachable(&self) -> Result<(), Error> {
        if self.is_unreachable() { Err(self.unreachable()) } else { Ok(()) }
    }

    fn unreachable(&self) -> Error {
        let source = "check `ceph status` on this member".into();
        Error::Host { place: self.place.clone(), step: UNREACHABLE.into(), source }
    }

    fn explained(&self, step: &str, error: ExecError) -> Error {
        let (place, Settings { conf, user, .. }) = (self.place.clone(), &self.settings);
        match error {
            ExecError::NotFound { program } => {
                Error::unsupported(place, format!("{program} is not installed: apt-get install ceph-common"))
            }
            error if is_refused(error.stderr()) => {
                let step = format!("cannot connect to Ceph: check {conf} and the keyring of client.{user}");
                Error::Host { place, step, source: error.stderr().trim().into() }
            }
            error if error.stderr().contains("still has watchers") => {
                Error::Busy { what: format!("{place} ({step})"), why: "a client has the image open".into() }
            }
            error => Error::exec(place, step, error),
        }
    }

    /// Runs a program that is not Ceph's.
    pub(crate) async fn on_host(&self, step: &str, command: Invocation) -> Result<(), Error> {
        self.runner.run(command).await.map(drop).map_err(|error| Error::exec(&self.place, step, error))
    }

    pub(crate) fn parse<T: serde::de::DeserializeOwned>(&self, step: &str, json: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(json).map_err(|error| self.failed(step, error.into()))
    }
}

fn is_timeout(error: &ExecError) -> bool {
    let stderr = error.stderr();
    matches!(error, ExecError::Deadline { .. }) || error.exit_code() == Some(ETIMEDOUT) || stderr.contains("timed out")
}

/// Whether a program has not reached the cluster. Without its keyring, it also says that there is no such file.
fn is_refused(stderr: &str) -> bool {
    ["connect to", "connecting to", "config file", "mon config", "conf_read_file"].iter().any(|s| stderr.contains(s))
}

fn is_missing(stderr: &str) -> bool {
    let is_absent = |line: &str| line.contains("(2) No such file or directory") || line.starts_with("No such key");
    stderr.lines().next_back().is_some_and(is_absent) && !is_refused(stderr) && !is_without_pool(stderr)
}

/// Whether the OSD pool does not exist.
pub(crate) fn is_without_pool(stderr: &str) -> bool {
    stderr.lines().any(|line| line.contains("error opening pool") && line.contains("(2) "))
}
