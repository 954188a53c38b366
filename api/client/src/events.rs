//! The event stream of the cluster: every member sends the events of all members.

use std::marker::PhantomData;
use std::time::Duration;

use basalt_types::event::Event;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use tokio_tungstenite::tungstenite::Message;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::path::Path;
use crate::transport::WebSocket;

/// A connection without a frame for this long is dead: members ping every 10 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// A stream of events, or of other JSON messages. Dropping it ends it.
pub struct Events<T = Event> {
    socket: WebSocket,
    messages: PhantomData<fn() -> T>,
}

impl<T> std::fmt::Debug for Events<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Client {
    /// Subscribes to events of these types, or of all types if there are none.
    pub async fn events(&self, types: &[&str], all_projects: bool) -> Result<Events> {
        let mut path = Path::of_collection("events");
        if !types.is_empty() {
            path = path.with_query("type", &types.join(","));
        }
        self.subscribe(path, all_projects).await
    }

    pub(crate) async fn subscribe<T>(&self, path: Path, all_projects: bool) -> Result<Events<T>> {
        let path = if all_projects {
            path.with_query("all-projects", "true")
        } else {
            path.with_query("project", self.project())
        };
        let socket = self.transport.open_websocket(&path.to_string()).await?;
        Ok(Events { socket, messages: PhantomData })
    }
}

impl<T: DeserializeOwned> Events<T> {
    /// The next event; `None` when the member closed the stream. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<T>> {
        loop {
            let message = match tokio::time::timeout(IDLE_TIMEOUT, self.socket.next()).await {
                Ok(message) => message?,
                Err(_) => return Some(Err(Error::Deadline { action: "events".to_owned(), timeout: IDLE_TIMEOUT })),
            };
            match message {
                Ok(Message::Text(text)) => {
                    let event = serde_json::from_str(&text);
                    return Some(event.map_err(|e| Error::protocol("events", e.to_string())));
                }
                Ok(Message::Close(_)) => return None,
                Ok(Message::Binary(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {}
                Err(error) => return Some(Err(Error::transport("events", error))),
            }
        }
    }
}
