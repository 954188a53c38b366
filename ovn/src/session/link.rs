//! The protocol state of one link (connection to an OVSDB server), without I/O: messages in, bytes out. A session opens
//! a new link whenever the previous one is lost. In this module, a monitor is an OVSDB subscription to changes of
//! tables, and a feed holds the local copy of the tables of one monitor.
//!
//! ```text
//! handshake --schema and _Server received and suitable--> serving
//!     '------ unsuitable server, or invalid message ---------'--> Err: the link must be dropped
//! ```
//! Monitors miss no change of a transaction, because they are requested before the first transaction is sent, and the
//! server sends an update before the reply to the transaction that caused it.

mod server;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use tokio::sync::oneshot;
use tracing::{debug, warn};
use uuid::Uuid;

use super::Shared;
use super::call::{Outcome, Request, parse_refusal};
use crate::ovsdb::schema::Schema;
use crate::ovsdb::value::Row;
use crate::tables::{Feed, MonitorMethod, OldUpdates, Updates};
use crate::wire::Message;

/// Maximum number of requests in flight; more wait in the queue.
const MAX_IN_FLIGHT: usize = 1024;
/// Bytes waiting to be written; above this no further request is taken.
const MAX_BACKLOG: usize = 4 << 20;
/// The id of the monitor of `_Server`; other feeds count from 1.
const SERVER_FEED: u64 = 0;

/// The state of one link.
pub(super) struct Link {
    /// The state that the session's handles share with its background task.
    shared: Arc<Shared>,
    /// The number of this link within its session.
    link_number: u64,
    pub(super) output: BytesMut,
    /// Total bytes put into `output`, and written from it.
    queued_bytes: u64,
    written_bytes: u64,
    next_request_id: u64,
    pending: HashMap<u64, Pending>,
    feeds: BTreeMap<u64, ActiveFeed>,
    schema: Option<Arc<Schema>>,
    /// Rows of `_Server.Database`; `None` until the reply.
    server_rows: Option<BTreeMap<Uuid, Row>>,
    /// Whether the handshake is complete.
    is_handshake_complete: bool,
}

struct ActiveFeed {
    feed: Weak<Feed>,
    method: MonitorMethod,
}

/// A request that awaits its reply.
enum Pending {
    Schema,
    /// The monitor of the database `_Server`.
    Server,
    Feed {
        id: u64,
        method: MonitorMethod,
    },
    Echo,
    /// The cancellation of a monitor.
    Cancel,
    /// A caller's transaction. `end_offset` is the position of its end in the link's output stream, in bytes.
    Call {
        reply: oneshot::Sender<Outcome>,
        end_offset: u64,
    },
}

impl Link {
    /// Starts the handshake.
    pub(super) fn new(shared: Arc<Shared>, link_number: u64) -> Self {
        let mut link = Link {
            shared,
            link_number,
            output: BytesMut::new(),
            queued_bytes: 0,
            written_bytes: 0,
            next_request_id: 1,
            pending: HashMap::new(),
            feeds: BTreeMap::new(),
            schema: None,
            server_rows: None,
            is_handshake_complete: false,
        };
        let database = link.shared.options.database.clone();
        link.request("get_schema", &[&database], Pending::Schema);
        let columns = ["name", "model", "connected", "leader", "cid", "index"];
        let columns = serde_json::json!({"Database": [{"columns": columns}]});
        link.request("monitor", &("_Server", SERVER_FEED, columns), Pending::Server);
        link
    }

    /// Whether the handshake is complete, so that requests and monitors are served.
    pub(super) fn is_serving(&self) -> bool {
        self.is_handshake_complete
    }

    /// Whether another request can be taken.
    pub(super) fn has_capacity(&self) -> bool {
        self.is_handshake_complete && self.pending.len() < MAX_IN_FLIGHT && self.output.len() < MAX_BACKLOG
    }

    pub(super) fn schema(&self) -> Option<&Arc<Schema>> {
        self.schema.as_ref()
    }

    /// Records that this many bytes of `output` were written.
    pub(super) fn record_written(&mut self, bytes: usize) {
        self.written_bytes += bytes as u64;
        self.shared.counters.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Sends a caller's request.
    pub(super) fn push(&mut self, request: Request) {
        let Request { body, link_number, state, reply } = request;
        // A request with a link number may only be sent on the link with that number.
        if link_number.is_some_and(|required_number| required_number != self.link_number) {
            let _ = reply.send(Outcome::NotSent("the connection it was planned for is closed".into()));
            return;
        }
        // `try_take` marks the request as taken for sending. It fails if the caller has cancelled the queued request.
        if state.try_take() {
            let id = self.begin_request();
            self.append_output(&body);
            self.pending.insert(id, Pending::Call { reply, end_offset: self.queued_bytes });
        }
    }

    /// Sends an echo request, to see whether the server responds.
    pub(super) fn probe(&mut self) {
        let no_params = [0; 0];
        self.request("echo", &no_params, Pending::Echo);
    }

    /// Requests a monitor for each feed of the session that has none on this link, and forgets the feeds that all their
    /// users have dropped.
    pub(super) fn start_feeds(&mut self) {
        let session_feeds: Vec<(u64, Weak<Feed>)> = {
            let mut feeds = self.shared.feeds.lock();
            feeds.retain(|_, feed| feed.strong_count() > 0);
            feeds.iter().map(|(id, feed)| (*id, Weak::clone(feed))).collect()
        };
        for (id, weak_feed) in session_feeds {
            if let Some(feed) = weak_feed.upgrade()
                && !self.feeds.contains_key(&id)
            {
                // Begin with the newest method, `monitor_cond_since`. `handle_monitor_reply` falls back to the
                // older methods `monitor_cond` and `monitor`.
                self.feeds.insert(id, ActiveFeed { feed: weak_feed, method: MonitorMethod::Since });
                self.start_feed(&feed, MonitorMethod::Since);
            }
        }
    }

    fn start_feed(&mut self, feed: &Feed, method: MonitorMethod) {
        let Some(schema) = self.schema.clone() else { return };
        let (tables, last_transaction_id) = feed.prepare_request(&schema, method);
        let database = self.shared.options.database.clone();
        let pending = Pending::Feed { id: feed.id(), method };
        match method {
            MonitorMethod::Since => {
                self.request(method.name(), &(&database, feed.id(), tables, last_transaction_id), pending)
            }
            MonitorMethod::Cond | MonitorMethod::Plain => {
                self.request(method.name(), &(&database, feed.id(), tables), pending)
            }
        }
    }

    /// Handles a message; replies to it are added to `output`.
    pub(super) fn receive(&mut self, message: Message) -> Result<(), String> {
        match message {
            Message::Reply { id, outcome } => match self.pending.remove(&id) {
                None => Err(format!("a reply to unknown request {id}")),
                Some(pending) => self.handle_reply(pending, outcome),
            },
            Message::Notification { method, params } => self.handle_notification(&method, &params),
            Message::Request { id, method, params } => self.handle_request(&id, &method, &params),
        }
    }

    fn handle_reply(&mut self, pending: Pending, outcome: Result<Bytes, Bytes>) -> Result<(), String> {
        match (pending, outcome) {
            (Pending::Call { reply, .. }, outcome) => {
                // The caller may have given up.
                let _ = reply.send(Outcome::Answered(outcome));
                Ok(())
            }
            (Pending::Schema, Ok(text)) => {
                let schema = serde_json::from_slice(&text).map_err(|e| format!("cannot parse its schema: {e}"))?;
                self.schema = Some(Arc::new(schema));
                self.complete_handshake()
            }
            (Pending::Schema, Err(error)) => Err(format!("it refused to send its schema: {}", parse_refusal(&error))),
            (Pending::Server, outcome) => {
                self.server_rows = Some(BTreeMap::new());
                match outcome {
                    Ok(text) => self.apply_server_update(parse(&text)?)?,
                    // Servers before Open vSwitch 2.9 have neither `_Server` nor clustered databases.
                    Err(error) => debug!(error = %parse_refusal(&error), "no database _Server"),
                }
                self.complete_handshake()
            }
            (Pending::Feed { id, method }, outcome) => self.handle_monitor_reply(id, method, outcome),
            (Pending::Echo | Pending::Cancel, _) => Ok(()),
        }
    }

    /// Completes the handshake once schema and server status are known, if the server is suitable.
    fn complete_handshake(&mut self) -> Result<(), String> {
        let (Some(schema), Some(_), false) = (&self.schema, &self.server_rows, self.is_handshake_complete) else {
            return Ok(());
        };
        let missing_columns = schema.missing_columns(&self.shared.options.required_columns);
        if !missing_columns.is_empty() {
            return Err(format!("its schema, version {}, is missing {}", schema.version, missing_columns.join(", ")));
        }
        self.check_server()?;
        self.is_handshake_complete = true;
        self.shared.counters.established_links.fetch_add(1, Ordering::Relaxed);
        self.start_feeds();
        Ok(())
    }

    fn handle_monitor_reply(
        &mut self,
        id: u64,
        method: MonitorMethod,
        outcome: Result<Bytes, Bytes>,
    ) -> Result<(), String> {
        let Some(active_feed) = self.feeds.get_mut(&id) else { return Ok(()) };
        let Some(feed) = active_feed.feed.upgrade() else { return Ok(()) };
        let error = match outcome {
            Ok(text) => {
                active_feed.method = method;
                // A monitor is resumed if the server has sent only the changes since the feed's last transaction.
                let is_resumed = feed.apply_initial_reply(method, &text, self.link_number)?;
                let counters = &self.shared.counters;
                if is_resumed { &counters.resumed_loads } else { &counters.full_loads }.fetch_add(1, Ordering::Relaxed);
                feed.notify_waiters();
                return Ok(());
            }
            Err(error) => parse_refusal(&error),
        };
        let fallback = if error.error.contains("unknown method") { method.older() } else { None };
        match fallback {
            Some(older_method) => {
                debug!(method = method.name(), "the server does not support this method");
                self.start_feed(&feed, older_method);
            }
            None => {
                warn!(database = self.shared.options.database, %error, "the server refused a monitor");
                feed.record_refusal(error);
            }
        }
        Ok(())
    }

    fn handle_notification(&mut self, method: &str, params: &[u8]) -> Result<(), String> {
        let (id, last_transaction_id, updates) = match method {
            "update3" => {
                let (id, last_transaction_id, updates): (u64, Uuid, Updates) = parse(params)?;
                (id, Some(last_transaction_id), updates)
            }
            "update2" => {
                let (id, updates): (u64, Updates) = parse(params)?;
                (id, None, updates)
            }
            "update" => {
                let (id, updates): (u64, OldUpdates) = parse(params)?;
                if id == SERVER_FEED {
                    return self.apply_server_update(updates);
                }
                (id, None, updates.into())
            }
            "monitor_canceled" => return Err("the server removed the database".into()),
            // Lock notifications and unknown methods are ignored.
            _ => return Ok(()),
        };
        match self.feeds.get(&id).and_then(|active_feed| active_feed.feed.upgrade()) {
            Some(feed) => feed.update(last_transaction_id, updates),
            None => {
                if self.feeds.remove(&id).is_some() {
                    self.request("monitor_cancel", &[id], Pending::Cancel);
                }
                Ok(())
            }
        }
    }

    fn handle_request(&mut self, id: &[u8], method: &str, params: &[u8]) -> Result<(), String> {
        if self.output.len() > self.shared.options.max_message_bytes {
            return Err("it sends requests but does not read the replies".into());
        }
        self.append_output(b"{\"id\":");
        self.append_output(id);
        match method {
            "echo" => {
                self.append_output(b",\"error\":null,\"result\":");
                self.append_output(params);
            }
            _ => self.append_output(b",\"result\":null,\"error\":\"unknown method\""),
        }
        self.append_output(b"}");
        Ok(())
    }

    fn request(&mut self, method: &str, params: &impl Serialize, pending: Pending) {
        let id = self.begin_request();
        self.append_output(format!("\"method\":\"{method}\",\"params\":").as_bytes());
        // Cannot fail: the parameters consist of strings and numbers, and all keys are strings.
        self.append_output(&serde_json::to_vec(params).unwrap_or_default());
        self.append_output(b"}");
        self.pending.insert(id, pending);
    }

    fn begin_request(&mut self) -> u64 {
        let id = self.next_request_id;
        self.next_request_id += 1;
        self.append_output(format!("{{\"id\":{id},").as_bytes());
        id
    }

    fn append_output(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
        self.queued_bytes += bytes.len() as u64;
    }

    /// Closes the link, and tells each waiting caller whether its request was sent.
    pub(super) fn close(self, reason: &str) {
        for pending in self.pending.into_values() {
            if let Pending::Call { reply, end_offset } = pending {
                // The server cannot execute a request that it only received in part.
                let _ = reply.send(if end_offset > self.written_bytes {
                    Outcome::NotSent(reason.to_owned())
                } else {
                    Outcome::Lost(reason.to_owned())
                });
            }
        }
    }
}

fn parse<'a, T: serde::Deserialize<'a>>(text: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(text).map_err(|e| format!("cannot parse a message: {e}"))
}

#[cfg(test)]
mod tests;
