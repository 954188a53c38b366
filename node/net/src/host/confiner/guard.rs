//! Disconnects the guests on bridges while the nftables tables of the confinement are missing, for example after
//! `nft flush ruleset`. In this file, "the guard" means the tables in `guard.nft`, not the lease guard.
//!
//! The confinement's tables (`rules.nft`) set a packet mark on the frames from and to guests, and the guard drops every
//! such frame that lacks the mark. The guard's tables have the nftables flag `owner`, so the kernel lets only the
//! process that created them change or flush them, and removes them when that process exits. This owner process is an
//! idle `nft --interactive` that outlives the agent. The guard's rules are constant, so they need no update when a
//! guest starts.

use std::io;
use std::path::Path;
use std::time::Duration;

use basalt_runtime::{CommandRunner, Invocation, block_in_place, fs};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::confinement::CheckScope;
use crate::process::{is_in_same_namespace, split_nul_separated};
use crate::table::MARKER_TABLE;

const RULES: &str = include_str!("guard.nft");
const TABLE: &str = "basalt__guard";
/// The arguments of the owner process. The include path is never used; it only distinguishes this process from other
/// nft processes.
const OWNER_ARGUMENTS: [&str; 3] = ["--interactive", "--includepath", TABLE];
/// A shell script that pipes its first argument to an nft started with the other arguments. nft inherits the write end
/// of its own input, so it never sees end-of-file.
const START_SCRIPT: &str =
    r#"rules=$1; shift; printf '%s\n' "$rules" | setsid --fork nft "$@" 3>/proc/self/fd/0 >/dev/null 2>&1"#;
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What this process knows about the guard in the kernel.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Guard {
    #[default]
    Unknown,
    Loaded,
    Absent,
}

impl Guard {
    /// Starts the owner process unless it runs. The caller must load the confinement's tables first, or the guard would
    /// disconnect the guests.
    pub(super) async fn ensure(&mut self, runner: &dyn CommandRunner, scope: CheckScope) -> Result<(), Error> {
        // With `CheckScope::Changes`, the host is assumed to be as the last pass left it.
        if *self == Guard::Loaded && scope == CheckScope::Changes {
            return Ok(());
        }
        *self = Guard::Unknown;
        if read_guard_state(runner).await? == Guard::Absent {
            // Kill any earlier owner process whose rules the kernel refused, because it would otherwise run forever.
            kill_owners()?;
            let shell =
                Invocation::new("sh").args(["-c", START_SCRIPT, "sh"]).arg(rules_as_one_line()).args(OWNER_ARGUMENTS);
            runner.run(shell.directory("/")).await.map_err(|source| Error::Firewall { source })?;
            wait_for(runner, Guard::Loaded).await?;
        }
        *self = Guard::Loaded;
        Ok(())
    }

    /// Ends the owner process, if it runs. The caller must call this before it removes the confinement's tables.
    pub(super) async fn remove(&mut self, runner: &dyn CommandRunner) -> Result<(), Error> {
        if *self == Guard::Absent {
            return Ok(());
        }
        *self = Guard::Unknown;
        if read_guard_state(runner).await? == Guard::Loaded {
            kill_owners()?;
            wait_for(runner, Guard::Absent).await?;
        }
        *self = Guard::Absent;
        Ok(())
    }
}

/// Returns the rules in one line, which nft loads in one transaction. The transaction also creates and deletes
/// `MARKER_TABLE`, by which the task that watches the firewall tells Basalt's changes from those of other programs.
fn rules_as_one_line() -> String {
    let lines: Vec<&str> = RULES.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
    format!("{} table inet {MARKER_TABLE}; delete table inet {MARKER_TABLE}", lines.join(" "))
}

async fn read_guard_state(runner: &dyn CommandRunner) -> Result<Guard, Error> {
    let nft = Invocation::new("nft").args(["list", "tables", "bridge"]);
    let listing = runner.run(nft).await.map_err(|source| Error::Firewall { source })?.stdout_text();
    let is_listed = listing.split_whitespace().any(|word| word == TABLE);
    Ok(if is_listed { Guard::Loaded } else { Guard::Absent })
}

async fn wait_for(runner: &dyn CommandRunner, expected_state: Guard) -> Result<(), Error> {
    let deadline = Instant::now() + TIMEOUT;
    while read_guard_state(runner).await? != expected_state {
        if Instant::now() >= deadline {
            return Err(Error::Guard { source: io::ErrorKind::TimedOut.into() });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn kill_owners() -> Result<(), Error> {
    block_in_place(|| {
        for entry in fs::read_dir("/proc").map_err(|source| Error::Guard { source })?.flatten() {
            if let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok())
                && is_owner(pid)
            {
                // The process may have exited already. The callers wait for the effect on the tables.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        Ok(())
    })
}

fn is_owner(pid: i32) -> bool {
    let command = split_nul_separated(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default());
    let Some((program, arguments)) = command.split_first() else { return false };
    Path::new(program).ends_with("nft")
        && arguments == OWNER_ARGUMENTS
        && is_in_same_namespace(pid, "pid")
        && is_in_same_namespace(pid, "net")
}
