//! `/1.0/events`: streams events over a WebSocket, to clients and to the relays of other members. A relay is the task
//! by which a member collects the other members' events for its own clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use basalt_model::{NetworkKey, NetworkName, ProjectName, StateView, Version};
use basalt_service::event::SerializedEvent;
use basalt_service::identity::Identity;
use basalt_service::identity::lease::RightsLease;
use basalt_service::load;
use basalt_types::event::{Kind, Requestor};
use serde_json::{Value, json};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use crate::api::Api;
use crate::call::HttpCall;
use crate::error::Error;
use crate::relay::{self, ListenerGuard, MISSED_EVENTS_PARAMETER};
use crate::reply::Reply;
use crate::route::{Access, Need, Parameter, Route};
use crate::stream::socket::PING_INTERVAL;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/events", Access::Trusted, Need::View, listen, "Events, as a stream.")
            .served_on_unix_socket_without_cluster()
            .in_project()
            .with_parameters(&[Parameter::AllProjects, Parameter::Type])
            .upgrades_to_protocol("a websocket"),
    ]
}

/// Number of unanswered pings after which a listener is disconnected.
const MAX_UNANSWERED_PINGS: u32 = 2;

/// Events that a listener wants and may see.
struct EventFilter {
    kinds: BTreeSet<Kind>,
    /// `None` for all projects.
    projects: Option<BTreeSet<ProjectName>>,
    /// Whether the listener also sees events that belong to no project.
    has_full_access: bool,
}

impl EventFilter {
    fn accepts(&self, view: &StateView, event: &SerializedEvent) -> bool {
        let is_project_visible = match event.project.as_str() {
            "" => self.has_full_access || self.uses_shared_object(view, &event.source_url),
            name => self.projects.as_ref().is_none_or(|projects| projects.iter().any(|p| p.as_str() == name)),
        };
        is_project_visible && self.kinds.contains(&event.kind)
    }

    /// Whether one of the listener's projects uses the object of the default project whose URL is `source`. Events of
    /// such images and networks name no project.
    fn uses_shared_object(&self, view: &StateView, source: &str) -> bool {
        let mut projects = self.projects.iter().flatten();
        if source.starts_with("/1.0/images") {
            return projects.any(|project| view.image_project(project).is_default());
        }
        if !source.starts_with("/1.0/network") {
            return false;
        }
        // A project that uses a network of the default project sees only the events of the network itself. The URLs of
        // the network's forwards and other parts may name objects of other projects.
        let name = source.strip_prefix("/1.0/networks/").and_then(|name| NetworkName::new(name).ok());
        let network = name.and_then(|name| view.networks.get(&NetworkKey::in_default(name)));
        projects.any(|project| {
            project.is_default() || network.is_some_and(|network_record| view.may_use_network(project, network_record))
        })
    }
}

/// Connection to a listener.
struct Listener {
    socket: WebSocket,
    /// Version of the replicated state that was last sent to a member's relay; `None` for a client, which gets only
    /// events.
    reported_version: Option<Version>,
    /// Watches the caller's access rights. The lease ends, and the stream with it, when the caller loses them.
    rights_lease: RightsLease,
    caller: Identity,
}

impl Listener {
    /// Sends an event. A relay is first sent the version of the state that this member has applied, if it has changed.
    async fn notify(&mut self, api: &Api, event: &SerializedEvent) -> Result<(), axum::Error> {
        if let Some(reported) = &mut self.reported_version {
            let applied = api.latest_view().version;
            if *reported < applied {
                *reported = applied;
                self.socket.send(Message::Binary(relay::version_message(applied))).await?;
            }
        }
        self.socket.send(Message::text(redacted_text(event, &self.caller))).await
    }
}

/// Returns the text of an event. For a tenant, the names and addresses of other callers are removed, and so are
/// the figures about the load of members in the error of an operation.
fn redacted_text(event: &SerializedEvent, caller: &Identity) -> String {
    if caller.has_full_access() {
        return event.json.to_string();
    }
    let mut event_json: Value = serde_json::from_str(&event.json).unwrap_or_default();
    match (event.kind, event_json.get_mut("metadata")) {
        (Kind::Lifecycle, Some(Value::Object(metadata))) => {
            let is_caller = |value: &Value| {
                serde_json::from_value::<Requestor>(value.clone())
                    .is_ok_and(|requestor| caller.is_requestor(&requestor))
            };
            metadata.retain(|key, value| key != "requestor" || is_caller(value));
        }
        (Kind::Operation, Some(metadata)) => {
            let operation = serde_json::from_value(metadata.take()).ok();
            *metadata = json!(operation.map(|operation| load::redact_operation(caller, operation)));
        }
        (Kind::Lifecycle | Kind::Operation | Kind::Logging | Kind::NetworkAcl, _) => {}
    }
    event_json.to_string()
}

async fn listen(call: HttpCall) -> Reply {
    let event_filter = parse_filter(&call)?;
    let (mut parts, _) = call.request.take()?.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &())
        .await
        .map_err(|e| Error::invalid("websocket", e.body_text()))?;
    // A member subscribes only to the events of this member. A client subscribes to those of all members, and gets its
    // response only after the subscriptions are up.
    let from_all_members = !call.caller.is_from_member;
    let events = call.tasks.events.subscribe(from_all_members);
    // While the guard exists, this member receives the events of the other members.
    let relay_guard = if from_all_members { Some(call.api.event_relay.listen().await) } else { None };
    // A member whose relay was disconnected asks for the final events of recent operations, because its clients may
    // still be waiting for them.
    let missed_events =
        if call.flag(MISSED_EVENTS_PARAMETER) { call.tasks.operations.recent_final_events() } else { Vec::new() };
    let api = call.api.clone();
    let lease = call.rights_lease();
    let caller = call.caller.clone();
    Ok(upgrade.on_upgrade(move |socket| async move {
        let mut listener = Listener {
            socket,
            reported_version: (!from_all_members).then(Version::default),
            rights_lease: lease,
            caller,
        };
        for event in missed_events.iter().filter(|event| event_filter.accepts(&api.latest_view(), event)) {
            if listener.notify(&api, event).await.is_err() {
                return;
            }
        }
        stream_events(api, listener, events, event_filter, relay_guard).await;
    }))
}

fn parse_filter(call: &HttpCall) -> Result<EventFilter, Error> {
    let kinds = match call.query("type") {
        None => [Kind::Operation, Kind::Lifecycle, Kind::Logging, Kind::NetworkAcl].into_iter().collect(),
        Some(words) => words.split(',').map(parse_kind).collect::<Result<BTreeSet<_>, _>>()?,
    };
    // Logs are not for callers that see only some projects.
    let kinds = kinds
        .into_iter()
        .filter(|k| call.caller.has_full_access() || !matches!(k, Kind::Logging | Kind::NetworkAcl))
        .collect();
    let sees_all_projects = call.flag("all-projects") && call.caller.has_full_access();
    let projects = if sees_all_projects { None } else { Some(call.listed_projects()?.into_iter().collect()) };
    Ok(EventFilter { kinds, projects, has_full_access: call.caller.has_full_access() })
}

fn parse_kind(word: &str) -> Result<Kind, Error> {
    match word.trim() {
        "operation" => Ok(Kind::Operation),
        "lifecycle" => Ok(Kind::Lifecycle),
        "logging" => Ok(Kind::Logging),
        "network-acl" => Ok(Kind::NetworkAcl),
        other => Err(Error::invalid("type", format!("{other:?} is not operation, lifecycle, logging or network-acl"))),
    }
}

async fn stream_events(
    api: Arc<Api>,
    mut listener: Listener,
    mut events: Receiver<Arc<SerializedEvent>>,
    event_filter: EventFilter,
    _relay_guard: Option<ListenerGuard>,
) {
    let mut ping = tokio::time::interval_at(tokio::time::Instant::now() + PING_INTERVAL, PING_INTERVAL);
    let mut unanswered_pings = 0;
    let shutdown = api.tasks.spawner.shutdown();
    let lease = listener.rights_lease.clone();
    let lease_ended = lease.wait_until_ended();
    tokio::pin!(lease_ended);
    loop {
        // Every arm is cancel-safe: a channel, an interval, and a stream of whole messages.
        let send_result = tokio::select! {
            () = shutdown.cancelled() => break,
            () = &mut lease_ended => break,
            event = events.recv() => match event {
                Ok(event) if event_filter.accepts(&api.latest_view(), &event) => listener.notify(&api, &event).await,
                Ok(_) => continue,
                Err(RecvError::Lagged(missed)) => {
                    tracing::warn!(missed, "disconnecting an event listener that is too slow");
                    break;
                }
                Err(RecvError::Closed) => break,
            },
            _ = ping.tick() => {
                unanswered_pings += 1;
                if unanswered_pings > MAX_UNANSWERED_PINGS {
                    break;
                }
                listener.socket.send(Message::Ping(bytes::Bytes::new())).await
            }
            message = listener.socket.recv() => match message {
                Some(Ok(Message::Close(_)) | Err(_)) | None => break,
                Some(Ok(_)) => {
                    unanswered_pings = 0;
                    continue;
                }
            },
        };
        if send_result.is_err() {
            break;
        }
    }
}
