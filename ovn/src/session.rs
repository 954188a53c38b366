//! A session with one OVSDB database. Requests and monitors survive the loss of the underlying link, which is the
//! connection to one remote (server address). A monitor is an OVSDB subscription to tables, and a feed holds the local
//! copy of the tables of one monitor.
//!
//! ```text
//! transact --> queue --> link: handshake -> serving --.      handshake: check the schema, monitor _Server
//!    (deadline)          ^  (schema, leader)          |
//!                        '--- next remote, backoff ---'      lost | no response | no longer the leader | older data
//! ```
//! A link is given up when it is lost, when the server stops responding or loses a required leadership, or when the
//! server's data is older than data that this session has already seen.
//!
//! A request is taken from the queue once. If the link is lost, a request that was only written in part counts as not
//! sent, and a request that was written completely but has no reply has an unknown outcome. Nothing is sent again
//! automatically: the caller has to check the database first.

mod call;
// The background task, which connects to the remotes and performs the I/O.
mod drive;
mod link;
mod remote;
mod tls;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use basalt_runtime::Task;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use uuid::Uuid;

use crate::ovsdb::op::{OpResult, Operation};
use crate::ovsdb::schema::Schema;
use crate::ovsdb::value::Name;
use crate::tables::{Feed, MonitorTable};
use crate::{Error, Refusal};

pub use remote::{Endpoint, Remote};
pub use tls::Tls;

/// Maximum number of requests that wait for a link.
const QUEUE_CAPACITY: usize = 256;

/// Options of a session.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The database's name: `OVN_Northbound`, `Open_vSwitch`, ...
    pub database: String,
    /// In a clustered database, use only the leader, which always has the latest committed state.
    pub leader_only: bool,
    /// Certificates; required for remotes with TLS.
    pub tls: Option<Tls>,
    /// Required tables, with their required columns.
    pub required_columns: Vec<(Name, Vec<Name>)>,
    /// Time limit for a request, from the call to the reply, including the wait for a link.
    pub request_timeout: Duration,
    /// Time limit for connecting, including the handshake.
    pub connect_timeout: Duration,
    /// After this time without data the server is probed; after the same time again the link is dropped.
    pub probe_interval: Duration,
    /// The shortest and the longest pause after all remotes have failed.
    pub retry_delays: (Duration, Duration),
    /// Maximum size of a received message, in bytes.
    pub max_message_bytes: usize,
}

impl SessionOptions {
    /// Default options.
    pub fn new(database: impl Into<String>) -> Self {
        SessionOptions {
            database: database.into(),
            leader_only: false,
            tls: None,
            required_columns: Vec::new(),
            request_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(10),
            probe_interval: Duration::from_secs(5),
            retry_delays: (Duration::from_millis(100), Duration::from_secs(5)),
            max_message_bytes: 256 << 20,
        }
    }
}

/// The state of a session.
#[derive(Debug, Clone)]
pub enum Status {
    /// There is no link.
    Down {
        /// The last error of each remote; empty at first.
        why: String,
    },
    /// The link is up.
    Up {
        /// The connected server.
        remote: Remote,
        /// The number of the link; it increases with every new link.
        link_number: u64,
        /// The database's schema.
        schema: Arc<Schema>,
    },
}

impl Status {
    /// The number of the current link.
    pub fn link_number(&self) -> Option<u64> {
        match self {
            Status::Up { link_number, .. } => Some(*link_number),
            Status::Down { .. } => None,
        }
    }
}

/// Counters of a session.
#[derive(Debug, Default)]
pub struct Counters {
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    established_links: AtomicU64,
    full_loads: AtomicU64,
    resumed_loads: AtomicU64,
}

/// A snapshot of [`Counters`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Bytes received from the database.
    pub received_bytes: u64,
    /// Bytes sent to the database.
    pub sent_bytes: u64,
    /// Links that completed the handshake.
    pub established_links: u64,
    /// How often a monitor had to load all rows of its tables.
    pub full_loads: u64,
    /// How often a monitor was resumed on a new link, and had to load only the changes.
    pub resumed_loads: u64,
}

/// A session. Cheap to clone; the link closes with the last clone, including those held by monitors.
#[derive(Debug, Clone)]
pub struct Session {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    queue: mpsc::Sender<call::Request>,
    _task: Task<()>,
}

/// State shared by the handles and the background task.
#[derive(Debug)]
pub(crate) struct Shared {
    options: SessionOptions,
    feeds: Mutex<BTreeMap<u64, Weak<Feed>>>,
    next_feed_id: AtomicU64,
    /// Notified when a feed is added that the link does not serve yet.
    feed_added: Notify,
    status: watch::Sender<Status>,
    counters: Counters,
    newest_log_index: Mutex<Option<LogIndex>>,
}

/// The ID of a cluster of database servers, and the highest log index that one of them has reported.
type LogIndex = (Uuid, i64);

impl Session {
    /// Starts to connect in the background, and reconnects as needed. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// There is no remote, or one with TLS and no certificates.
    pub fn connect(remotes: Vec<Remote>, options: SessionOptions) -> Result<Self, Error> {
        match remotes.iter().find(|r| matches!(r, Remote::Ssl(_))) {
            _ if remotes.is_empty() => return Err(Error::invalid("remotes", "the list is empty")),
            Some(remote) if options.tls.is_none() => {
                return Err(Error::invalid(format!("remote {remote}"), "TLS requires certificates"));
            }
            Some(_) | None => {}
        }
        let shared = Arc::new(Shared {
            options,
            feeds: Mutex::default(),
            next_feed_id: AtomicU64::new(1),
            feed_added: Notify::new(),
            status: watch::channel(Status::Down { why: String::new() }).0,
            counters: Counters::default(),
            newest_log_index: Mutex::default(),
        });
        let (queue, requests) = mpsc::channel(QUEUE_CAPACITY);
        let task = basalt_runtime::spawn("ovsdb session", drive::run(Arc::clone(&shared), remotes, requests));
        Ok(Session { inner: Arc::new(Inner { shared, queue, _task: task }) })
    }

    /// Executes a transaction, and returns the result of each operation.
    ///
    /// # Errors
    /// See [`Error`]. The transaction had no effect if it was not sent or was refused. If this future is dropped, the
    /// outcome is unknown.
    pub async fn transact(&self, operations: Vec<Operation>) -> Result<Vec<OpResult>, Error> {
        self.call(None, &operations).await
    }

    /// Executes a transaction, but only over the link with this number. Use it for changes that were planned from
    /// tables of that link ([`crate::tables::Tables::link_number`]). Over any other link it is not sent.
    pub async fn transact_on_link(&self, link_number: u64, operations: Vec<Operation>) -> Result<Vec<OpResult>, Error> {
        self.call(Some(link_number), &operations).await
    }

    /// Starts to replicate tables, for as long as the feed is in use.
    pub(crate) fn add_feed(&self, tables: Vec<MonitorTable>) -> Arc<Feed> {
        let shared = &self.inner.shared;
        let feed = Arc::new(Feed::new(shared.next_feed_id.fetch_add(1, Ordering::Relaxed), tables));
        shared.feeds.lock().insert(feed.id(), Arc::downgrade(&feed));
        shared.feed_added.notify_one();
        feed
    }

    /// Watches the state of the session.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.shared.status.subscribe()
    }

    /// Waits for a link, and returns the database's schema.
    ///
    /// # Errors
    /// [`Error::NotSent`] with the errors of the remotes, if there is no link within the deadline.
    pub async fn wait_until_connected(&self, deadline: Duration) -> Result<Arc<Schema>, Error> {
        let mut status = self.status();
        let wait_for_link = async {
            loop {
                if let Status::Up { schema, .. } = &*status.borrow_and_update() {
                    return Arc::clone(schema);
                }
                // The sender lives as long as this session.
                let _ = status.changed().await;
            }
        };
        tokio::time::timeout(deadline, wait_for_link)
            .await
            .map_err(|_| self.not_sent_error(&self.no_link_message(deadline)))
    }

    /// The counters so far.
    pub fn traffic_counts(&self) -> Counts {
        let counters = &self.inner.shared.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            received_bytes: read(&counters.received_bytes),
            sent_bytes: read(&counters.sent_bytes),
            established_links: read(&counters.established_links),
            full_loads: read(&counters.full_loads),
            resumed_loads: read(&counters.resumed_loads),
        }
    }

    /// The database's name.
    pub fn database(&self) -> &str {
        &self.inner.shared.options.database
    }

    fn no_link_message(&self, deadline: Duration) -> String {
        match &*self.inner.shared.status.borrow() {
            Status::Down { why } if !why.is_empty() => format!("no connection within {deadline:?}: {why}"),
            Status::Down { .. } | Status::Up { .. } => format!("no connection within {deadline:?}"),
        }
    }

    fn not_sent_error(&self, reason: &str) -> Error {
        Error::NotSent { database: self.database().to_owned(), why: reason.to_owned() }
    }

    fn unknown_outcome_error(&self, reason: impl Into<String>) -> Error {
        Error::OutcomeUnknown { database: self.database().to_owned(), why: reason.into() }
    }

    fn refusal_error(&self, refusal: Refusal) -> Error {
        Error::Refused { database: self.database().to_owned(), refusal: Box::new(refusal) }
    }
}
