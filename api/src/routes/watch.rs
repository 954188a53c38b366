//! `/1.0/instance-watch` streams the list of instances and its changes. `/1.0/instance-plan` previews the placement of
//! a new instance.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use basalt_service::instance::placement;
use basalt_service::outcome::ObjectResult;
use basalt_types::instance::Post;
use basalt_types::placement::Plan;
use basalt_watch::table::Listener;
use tokio::time::timeout;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, Need, Parameter, Route};

/// Time limit for sending one message to a client.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest message from a client, in bytes. Clients send only control frames.
const MAX_RECEIVED_BYTES: usize = 1024;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/instance-watch", Access::Trusted, Need::View, watch, "Instances and their changes.")
            .in_project()
            .with_parameters(&[Parameter::AllProjects])
            .upgrades_to_protocol("a websocket, on which each text frame is a `WatchMessage`"),
        Route::post("/1.0/instance-plan", Access::Trusted, Need::View, plan, "Previews where a new instance would go.")
            .works_without_quorum()
            .in_project()
            .with_target_member_parameter()
            .takes_json::<Post>()
            .returns::<Plan>(),
    ]
}

async fn plan(call: HttpCall) -> ObjectResult<Plan> {
    placement::plan(&call, call.read_json_body().await?)
}

async fn watch(call: HttpCall) -> Reply {
    // Fails if the caller may not view the requested projects.
    call.listed_projects()?;
    let (mut parts, _) = call.request.take()?.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &())
        .await
        .map_err(|e| Error::invalid("websocket", e.body_text()))?;
    let listener = call.api.instance_table.listen(&call)?;
    // This handle detects when the caller loses its access rights, which ends the stream.
    let caller_rights = call.rights_lease();
    let shutdown = call.tasks.spawner.shutdown().clone();
    Ok(upgrade.max_message_size(MAX_RECEIVED_BYTES).max_frame_size(MAX_RECEIVED_BYTES).on_upgrade(
        move |socket| async move {
            tokio::select! {
                biased;
                () = caller_rights.wait_until_ended() => {}
                () = shutdown.cancelled() => {}
                () = stream_changes(socket, listener) => {}
            }
        },
    ))
}

async fn stream_changes(mut socket: WebSocket, mut listener: Listener) {
    loop {
        // Both arms are cancel-safe.
        let message = tokio::select! {
            message = listener.next() => message,
            received = socket.recv() => match received {
                Some(Ok(Message::Close(_)) | Err(_)) | None => None,
                Some(Ok(_)) => continue,
            },
        };
        let Some(text) = message.and_then(|message| serde_json::to_string(&message).ok()) else { return };
        if !matches!(timeout(SEND_TIMEOUT, socket.send(Message::text(text))).await, Ok(Ok(()))) {
            return;
        }
    }
}
