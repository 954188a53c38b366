//! Notifies programs in a guest of changes to the instance's configuration keys and devices. The events are part of the
//! guest API, which a guest reaches at `/dev/lxd/sock`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts, Query, Request};
use axum::response::Response;
use basalt_model::instance::{Config, Devices, Instance};
use basalt_model::keys::{instance as keys, nic};
use basalt_model::{InstanceId, StateView, cloud_init};
use basalt_port::clock;
use bytes::Bytes;
use futures_util::stream;
use http::header::UPGRADE;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;

use super::Guest;
use crate::api::Api;
use crate::error::Error;
use crate::reply;
use crate::stream::socket::PING_INTERVAL;

/// Minimum interval between two comparisons of the state. The cluster may change more often.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Largest websocket message that is accepted from a guest, in bytes. Guests are not expected to send any messages.
const MAX_MESSAGE_BYTES: usize = 4 * 1024;

/// What a guest can see of its instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VisibleState {
    config: Config,
    devices: Devices,
}

impl VisibleState {
    /// Returns `None` if the guest API is disabled for the instance.
    pub fn of_instance(view: &StateView, instance: &Instance) -> Option<Self> {
        let config = view.expanded_config(&instance.project, &instance.spec);
        let build_state =
            || VisibleState { config: cloud_init::config_for_guest(&config), devices: visible_devices(view, instance) };
        keys::has_guest_api(&config).then(build_state)
    }

    /// Returns the events that describe the changes from this state to `next_state`.
    pub fn events_for_change_to(&self, next_state: &VisibleState) -> Vec<Value> {
        let value_of = |config: &Config, key: &String| config.get(key).cloned().unwrap_or_default();
        let all_keys = self.config.keys().chain(next_state.config.keys().filter(|key| !self.config.contains_key(*key)));
        let value_pairs = all_keys.map(|key| (key, value_of(&self.config, key), value_of(&next_state.config, key)));
        let config_events = value_pairs.filter(|(_, old_value, new_value)| old_value != new_value).map(
            |(key, old_value, new_value)| {
                let metadata = json!({ "key": key, "old_value": old_value, "value": new_value });
                build_event("config", metadata)
            },
        );
        let removed_devices = self.devices.iter().filter(|(name, _)| !next_state.devices.contains_key(*name));
        let removed_devices = removed_devices.map(|(name, device)| (name, "removed", device));
        let changed_devices = next_state.devices.iter().filter_map(|(name, device)| match self.devices.get(name) {
            None => Some((name, "added", device)),
            Some(old_device) => (old_device != device).then_some((name, "updated", device)),
        });
        let device_events = removed_devices.chain(changed_devices).map(|(name, action, device)| {
            let metadata = json!({ "name": name, "action": action, "config": device });
            build_event("device", metadata)
        });
        config_events.chain(device_events).collect()
    }
}

fn build_event(kind: &str, metadata: Value) -> Value {
    json!({ "type": kind, "timestamp": clock::now_text(), "metadata": metadata })
}

/// Returns the expanded devices, including generated MAC addresses, by which the guest identifies its NICs.
pub(super) fn visible_devices(view: &StateView, instance: &Instance) -> Devices {
    let mut devices = view.expanded_devices(&instance.project, &instance.spec);
    for name in view.interface_names(&instance.project, &instance.spec) {
        let generated_mac = instance.spec.config.get(&keys::hwaddr_key(&name));
        if let (Some(device), Some(mac)) = (devices.get_mut(&name), generated_mac) {
            device.entry(nic::HWADDR.name().to_owned()).or_insert_with(|| mac.clone());
        }
    }
    devices
}

/// The kinds of events that a guest wants, with commas between them; all by default.
#[derive(Deserialize)]
struct Subscription {
    r#type: Option<String>,
}

/// Sends the events on a websocket. If the client does not ask for a websocket, streams them as one line of JSON each.
pub(super) async fn listen(guest: &Guest<'_>, request: Request) -> Result<Response, Error> {
    let Query(subscription) =
        Query::<Subscription>::try_from_uri(request.uri()).map_err(|e| Error::invalid("type", e.body_text()))?;
    let kinds = subscription.r#type.filter(|kinds| !kinds.is_empty()).unwrap_or_else(|| "config,device".to_owned());
    let kinds: Vec<String> = kinds.split(',').map(|kind| kind.trim().to_owned()).collect();
    if let Some(unknown_kind) = kinds.iter().find(|kind| !["config", "device"].contains(&kind.as_str())) {
        return Err(Error::invalid("type", format!("{unknown_kind:?} is not config or device")));
    }
    let listener = Listener {
        api: Arc::clone(guest.api),
        id: guest.instance.id,
        reported_view: guest.view.clone(),
        kinds,
        queued_events: VecDeque::new(),
        _permit: Arc::clone(guest.permit),
    };
    if !request.headers().contains_key(UPGRADE) {
        let lines = stream::unfold(listener, |mut listener| async move {
            let event = listener.next_event().await?;
            Some((Ok::<_, Infallible>(format!("{event}\n")), listener))
        });
        return Ok(reply::raw("application/json", Body::from_stream(lines)));
    }
    let (mut parts, _) = request.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
    let upgrade = upgrade.map_err(|e| Error::invalid("websocket", e.body_text()))?;
    let upgrade = upgrade.max_message_size(MAX_MESSAGE_BYTES).max_frame_size(MAX_MESSAGE_BYTES);
    Ok(upgrade.on_upgrade(move |socket| listener.send_to(socket)))
}

/// A program in a guest that waits for events.
struct Listener {
    api: Arc<Api>,
    id: InstanceId,
    /// The view up to which events have been generated. A view is stored instead of a `VisibleState`, because a view is
    /// shared, whereas a `VisibleState` would copy configuration values, which can be long, for each connection.
    reported_view: StateView,
    kinds: Vec<String>,
    queued_events: VecDeque<Value>,
    /// Counts the listener against the guest's connection limit.
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Listener {
    /// Waits for the next event. Returns `None` at shutdown, or if the instance or its guest API is gone. Cancel-safe.
    async fn next_event(&mut self) -> Option<Value> {
        loop {
            if let Some(event) = self.queued_events.pop_front() {
                return Some(event);
            }
            let tasks = &self.api.tasks;
            tokio::select! {
                () = tasks.spawner.shutdown().cancelled() => return None,
                _ = tasks.cluster.changed_since(self.reported_view.version) => {}
            }
            tokio::time::sleep(MIN_POLL_INTERVAL).await;
            let id = self.id;
            let latest_view = self.api.latest_view();
            let visible_state_in = |view: &StateView| VisibleState::of_instance(view, view.instances.get(&id)?);
            let changes = visible_state_in(&self.reported_view)?
                .events_for_change_to(&visible_state_in(&latest_view)?)
                .into_iter();
            self.queued_events.extend(changes.filter(|event| self.kinds.iter().any(|kind| event["type"] == **kind)));
            self.reported_view = latest_view;
        }
    }

    async fn send_to(mut self, mut socket: WebSocket) {
        let mut ping = tokio::time::interval_at(tokio::time::Instant::now() + PING_INTERVAL, PING_INTERVAL);
        loop {
            let message = tokio::select! {
                event = self.next_event() => match event {
                    Some(event) => Message::text(event.to_string()),
                    None => Message::Close(None),
                },
                _ = ping.tick() => Message::Ping(Bytes::new()),
                incoming_message = socket.recv() => match incoming_message {
                    Some(Ok(_)) => continue,
                    Some(Err(_)) | None => return,
                },
            };
            let is_last = matches!(message, Message::Close(_));
            if socket.send(message).await.is_err() || is_last {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn changes_name_old_and_new_values() {
        let seen = |config: &[(&str, &str)], devices: &[(&str, &str)]| VisibleState {
            config: map(config),
            devices: devices.iter().map(|(name, kind)| ((*name).to_owned(), map(&[("type", *kind)]))).collect(),
        };
        let before = seen(&[("user.a", "1"), ("user.b", "2"), ("user.c", "3")], &[("a", "disk"), ("b", "nic")]);
        let after = seen(&[("user.a", "1"), ("user.b", "x"), ("user.d", "4")], &[("b", "disk"), ("c", "nic")]);
        let changes = before.events_for_change_to(&after);
        let reported: Vec<&Value> = changes.iter().map(|event| &event["metadata"]).collect();
        let expected = [
            json!({ "key": "user.b", "old_value": "2", "value": "x" }),
            json!({ "key": "user.c", "old_value": "3", "value": "" }),
            json!({ "key": "user.d", "old_value": "", "value": "4" }),
            json!({ "name": "a", "action": "removed", "config": { "type": "disk" } }),
            json!({ "name": "b", "action": "updated", "config": { "type": "disk" } }),
            json!({ "name": "c", "action": "added", "config": { "type": "nic" } }),
        ];
        assert_eq!(reported, expected.iter().collect::<Vec<_>>());
        assert_eq!(after.events_for_change_to(&after), Vec::<Value>::new());
    }
}
