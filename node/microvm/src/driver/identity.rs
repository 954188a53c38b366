//! Gives a fork its own identity. A fork is a copy of a VM that resumes with the memory of its source. Its monitor
//! gives it a new VM generation ID, and keeps its network links down until the guest's drivers have read the new MAC
//! addresses. A script in the guest changes the host name, the machine ID and the NIC addresses.
//!
//! A file in the runtime directory holds the script's arguments until the script has run, so that `basaltd` can finish
//! after a restart. A fork that cannot get its own identity must not keep running with that of its source: it is
//! stopped, and another file records why.

use std::io;
use std::time::{Duration, Instant};

use basalt_driver::host::process::Process;
use basalt_driver::host::record::Directory;
use basalt_driver::{Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_runtime::{Backoff, fs, ignore_missing};
use basalt_vm::agent::run_script;
use basalt_vm::process::kill;
use basalt_vmm::protocol::Stage;
use uuid::Uuid;

use super::host::Host;

const PENDING_FILE: &str = "identity";
const FAILURE_FILE: &str = "identity.failed";
const SCRIPT: &str = include_str!("identity.sh");
/// How long a fork may run without its own identity. The script waits for the guest's own programs and DHCP clients.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a start waits for the identity. This is longer than `RENEWAL_TIMEOUT`, which does not run while the fork is
/// paused. It therefore expires only if the fork was paused meanwhile, for example because its storage pool is full.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(200);
/// Shortest and longest delay between attempts.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Records that the guest that is about to start needs a new identity, or clears that record if `fork` is `None`.
pub(super) fn set_pending(directory: &Directory, fork: Option<&GuestSpec>) -> io::Result<()> {
    ignore_missing(fs::remove_file(directory.file(FAILURE_FILE)))?;
    let Some(guest) = fork else { return ignore_missing(fs::remove_file(directory.file(PENDING_FILE))) };
    let machine_id = guest.vm().map_err(io::Error::other)?.uuid.simple();
    directory.write_if_changed(PENDING_FILE, &format!("{}\n{machine_id}", guest.hostname))
}

/// Whether the guest still has its source's identity.
pub(super) fn is_pending(directory: &Directory) -> bool {
    fs::exists(directory.file(PENDING_FILE))
}

/// Returns the recorded reason if the VM was last stopped because it could not get its own identity.
pub(super) fn read_failure(directory: &Directory) -> Option<String> {
    fs::read_to_string(directory.file(FAILURE_FILE)).ok()
}

/// Gives a fork its identity as soon as its guest agent answers, or else kills it.
pub(super) async fn renew_or_kill(host: &Host, id: InstanceId, process: Process) {
    let directory = host.directory(id);
    let Ok(arguments) = fs::read_to_string(directory.file(PENDING_FILE)) else { return };
    let reason = match run_script_with_retries(host, id, &arguments).await {
        Some(0) => match set_pending(&directory, None) {
            Ok(()) => return,
            Err(error) => error.to_string(),
        },
        Some(_) => "its host name, machine ID or NIC address cannot be changed".to_owned(),
        None => format!("its agent did not respond within {} seconds", RENEWAL_TIMEOUT.as_secs()),
    };
    let reason = format!(
        "the fork did not get its own identity, and was stopped: {reason}. Its next start boots it from its disk"
    );
    // Stop the VM even if the reason cannot be recorded.
    let _ = directory.write_if_changed(FAILURE_FILE, &reason);
    if let Err(error) = kill(id, process).await {
        tracing::error!(instance = %id, %error, "cannot stop a fork that still has its source's identity");
    }
}

/// Returns the exit code of the script, or `None` if the script has not finished after the guest has run for
/// `RENEWAL_TIMEOUT` without a pause.
async fn run_script_with_retries(host: &Host, id: InstanceId, arguments: &str) -> Option<i32> {
    let mut started_at = Instant::now();
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let time_left = RENEWAL_TIMEOUT.checked_sub(started_at.elapsed())?;
        if host.monitor(id).status().await.is_ok_and(|status| status.stage != Stage::Running) {
            started_at = Instant::now();
        } else if let Ok(agent) = host.guest_agent(id) {
            let random_seed = Uuid::new_v4().to_string();
            let arguments: Vec<&str> = arguments.lines().chain([random_seed.as_str()]).collect();
            if let Ok(exit_code) = run_script(&agent, SCRIPT, &arguments, time_left).await {
                return Some(exit_code);
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Waits until a running guest has its own identity, or has exited. The wait has a `time_limit`, because it
/// blocks other operations.
pub(super) async fn wait_until_renewed(
    directory: &Directory,
    process: Process,
    time_limit: Duration,
) -> Result<(), Error> {
    let started_at = Instant::now();
    while is_pending(directory) {
        if !process.is_alive() {
            let exited_message = || "the fork exited before it had its own identity".to_owned();
            return Err(Error::Host(read_failure(directory).unwrap_or_else(exited_message)));
        }
        if started_at.elapsed() > time_limit {
            let reason = "the fork was paused before it had its own identity, and will get one when it runs again";
            return Err(Error::Host(format!("{reason}: check whether its storage pool is full")));
        }
        tokio::time::sleep(MIN_RETRY_DELAY).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_start_does_not_wait_for_ever_for_a_fork_that_is_paused() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(root.path(), InstanceId(Uuid::nil()));
        std::fs::create_dir(directory.path()).unwrap();
        std::fs::write(directory.file(PENDING_FILE), "v1").unwrap();
        let alive = Process::find(std::process::id()).unwrap();
        let error = wait_until_renewed(&directory, alive, MIN_RETRY_DELAY).await.unwrap_err().user_message();
        assert!(error.contains("was paused before it had its own identity"), "{error}");
        set_pending(&directory, None).unwrap();
        wait_until_renewed(&directory, alive, MIN_RETRY_DELAY).await.unwrap();
    }
}
