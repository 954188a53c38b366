//! A copy that goes on with the memory of its source has to learn who it is. Its monitor gives it a new generation ID, and keeps
//! its links down until its drivers have read their new addresses. The rest is done by a script in the guest.
//!
//! A file in the runtime folder holds the script's arguments until that has run, also for a later driver.

use std::io;
use std::time::{Duration, Instant};

use basalt_driver::GuestSpec;
use basalt_driver::host::record::{Folder, ignore_missing};
use basalt_machine::agent::run_script;
use basalt_model::InstanceId;
use basalt_runtime::Backoff;
use uuid::Uuid;

use super::host::Host;

const FILE: &str = "identity";
const SCRIPT: &str = include_str!("identity.sh");
/// How long the script may take, and how long a start waits for it.
const TIMEOUT: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(5);
/// Shortest and longest delay between attempts: the guest may have no agent.
const RETRY: Duration = Duration::from_millis(200);
const MAX_RETRY: Duration = Duration::from_secs(30);

/// Writes down whether the guest that is about to start is a `copy`.
pub(super) fn note(folder: &Folder, copy: Option<&GuestSpec>) -> io::Result<()> {
    let Some(guest) = copy else { return ignore_missing(std::fs::remove_file(folder.file(FILE))) };
    let machine_id = guest.machine().map_err(io::Error::other)?.uuid.simple();
    folder.write_if_changed(FILE, &format!("{}\n{machine_id}", guest.hostname))
}

/// Whether the guest still takes itself for its source.
pub(super) fn is_pending(folder: &Folder) -> bool {
    folder.file(FILE).exists()
}

/// Tells a copy who it is, as soon as its agent answers.
pub(super) async fn renew(host: &Host, id: InstanceId) {
    let (file, mut backoff) = (host.folder(id).file(FILE), Backoff::new(RETRY, MAX_RETRY));
    while let Ok(text) = std::fs::read_to_string(&file) {
        let random = Uuid::new_v4().to_string();
        let arguments: Vec<&str> = text.lines().chain([random.as_str()]).collect();
        if let Ok(agent) = host.agent(id)
            && let Some(code) = run_script(&agent, SCRIPT, &arguments, TIMEOUT).await
        {
            if code != 0 {
                // Another attempt would only take its network down again.
                tracing::warn!(instance = %id, code, "the copy has kept a part of its source's identity: restart it");
            }
            let _ = std::fs::remove_file(&file);
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Waits for a while until a guest knows who it is.
pub(super) async fn wait(folder: &Folder) {
    let begun = Instant::now();
    while is_pending(folder) && begun.elapsed() < TIMEOUT {
        tokio::time::sleep(LOOK).await;
    }
    if is_pending(folder) {
        tracing::warn!(folder = %folder.path().display(), "the copy has no network until its agent answers, or it reboots");
    }
}
