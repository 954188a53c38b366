//! Determines the state of a moving instance after contact is lost with the member that served the request. The move
//! continues without that member, unless it is the source or the target.

use std::time::Duration;

use anyhow::anyhow;
use basalt_client::{Client, Error};
use basalt_types::instance::Rename;

/// How long the member may take to answer again, as after a restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// If `error` means that contact was lost during a move, adds the instance's current member and status to it. `request`
/// is the move request; the API uses one type, `Rename`, for renames and moves.
pub(super) async fn explain(error: anyhow::Error, client: &Client, name: &str, request: &Rename) -> anyhow::Error {
    if !error.downcast_ref().is_some_and(is_lost_contact) {
        return error;
    }
    let client = client.with_target(None);
    let poll_location = async {
        loop {
            match describe_location(&client, name, request).await {
                Err(error) if is_lost_contact(&error) => tokio::time::sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    };
    let result = match tokio::time::timeout(RESTART_TIMEOUT, poll_location).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) | Err(_) => format!(
            "The cluster completes the move or leaves {name} on its source: `basalt list` on another member shows its \
             member and state"
        ),
    };
    anyhow!("lost contact with the member that served the move ({error}). {result}")
}

fn is_lost_contact(error: &Error) -> bool {
    matches!(
        error,
        Error::OperationLost
            | Error::Connect { .. }
            | Error::Transport { .. }
            | Error::Deadline { .. }
            | Error::Api { code: 503, .. }
    )
}

async fn describe_location(client: &Client, name: &str, request: &Rename) -> Result<String, Error> {
    // Read the move before the instance. If the move ends in between, the instance's final state is reported.
    let is_moving = match client.migration(name).await {
        Ok(_) => true,
        Err(error) if error.is_not_found() => false,
        Err(error) => return Err(error),
    };
    let instance = match client.instance(name).await {
        Err(error) if error.is_not_found() => {
            // The move may have given the instance another name or project.
            let project = if request.project.is_empty() { client.project() } else { &request.project };
            client.in_project(Some(project)).instance(&request.name).await?.value
        }
        result => result?.value,
    };
    let state = format!("{} is on {}, with the status {}", instance.name, instance.location, instance.status);
    Ok(if is_moving {
        format!("{state}, and is still being moved: see `basalt migration list`")
    } else {
        format!("{state}, and the move has ended")
    })
}
