//! Runs Basalt's own shell scripts in a VM, through its guest agent (`Agent`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basalt_driver::ExecRequest;
use basalt_model::InstanceId;

use super::{Agent, Error};

/// How long a guest may take for a short script.
pub const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The script that sets the guest's clock. Its argument is the time in seconds since 1970.
const SET_CLOCK: &str = r#"date -s "@$1""#;
/// Attempts to set the clock: the guest agent may not be reachable at once.
const SET_CLOCK_ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Builds the exec request for a script.
pub(super) fn script_request(script: &str, arguments: &[&str]) -> ExecRequest {
    let words = ["/bin/sh", "-c", script, "sh"].into_iter().chain(arguments.iter().copied());
    ExecRequest {
        command: words.map(str::to_owned).collect(),
        environment: [("PATH".to_owned(), "/usr/sbin:/usr/bin:/sbin:/bin".to_owned())].into(),
        cwd: Some("/".into()),
        ..ExecRequest::default()
    }
}

/// Runs a script in a guest. Returns its exit code, or an error if it does not end within `limit`.
pub async fn run_script(agent: &Agent, script: &str, arguments: &[&str], limit: Duration) -> Result<i32, Error> {
    let action = "run a script";
    let run = async {
        let (_streams, mut process) = agent.exec(script_request(script, arguments)).await?;
        process.wait().await.map_err(|error| Error::failed(action, error))
    };
    tokio::time::timeout(limit, Box::pin(run))
        .await
        .map_err(|_| Error::Timeout { action: action.into(), after: limit })?
}

/// Sets the clock of a guest that resumes from saved memory to the host's time. Without a guest agent, the clock keeps
/// its old value, and the guest's own time synchronisation may take hours to correct it.
pub async fn set_clock(id: InstanceId, find_agent: impl Fn() -> Option<Agent>) {
    for _ in 0..SET_CLOCK_ATTEMPTS {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if let Some(agent) = find_agent()
            && let Ok(code) = run_script(&agent, SET_CLOCK, &[&now.to_string()], SCRIPT_TIMEOUT).await
        {
            tracing::debug!(instance = %id, code, "set the clock of the guest");
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    tracing::info!(instance = %id, "cannot set the clock of the guest, which still shows the time its memory was saved");
}
