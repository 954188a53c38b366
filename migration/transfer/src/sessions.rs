//! The transfer sessions in which this member sends volumes. A session carries one transfer, and survives the loss of
//! its connection.
//!
//! ```text
//!  connection --Hello--> known session: the connection replaces the session's previous connection
//!                        new session:   a task is started that sends the volume, and outlives the connection
//!                        lost session:  the answer is `UnknownSession`. This agent was restarted, or the receiver was
//!                                       disconnected for too long
//! ```

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::VolumeId;
use basalt_runtime::{OnPanic, Shutdown, Supervisor, error_chain};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;
use uuid::Uuid;

use crate::error::Error;
use crate::export::{self, VolumeProvider};
use crate::frame::{self, Frame, Hello, VERSION};
use crate::limit::RateLimit;
use crate::link::{Connection, Link};
use crate::pack::CompressionSwitch;
use crate::pipe::{Input, Output};
use crate::request::Request;
use crate::scratch::TemporarySnapshots;
use crate::session::Session;
use crate::window::Window;

/// How long a session waits for a connection.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a new connection may take to send its greeting, the `Hello` frame.
const GREETING_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection, and the greeting of the other end.
type GreetedConnection = (Box<dyn Connection>, Hello);

/// For each session id, the channel that passes new connections to the session's task.
type OpenSessions = BTreeMap<Uuid, mpsc::Sender<GreetedConnection>>;

/// Sends volumes of this member, in any number of sessions.
pub struct Sessions {
    provider: Arc<dyn VolumeProvider>,
    temporary_snapshots: TemporarySnapshots,
    supervisor: Supervisor,
    open_sessions: Mutex<OpenSessions>,
    /// The flow-control window of the latest session for each destination volume. Ending the window ends the session.
    latest_by_volume: Mutex<BTreeMap<VolumeId, Weak<Window>>>,
}

impl Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").field("open", &self.open_sessions.lock().len()).finish_non_exhaustive()
    }
}

impl Sessions {
    /// `temporary_snapshots` records the snapshots that the sessions take for their transfers.
    pub fn new(
        provider: Arc<dyn VolumeProvider>,
        temporary_snapshots: TemporarySnapshots,
        supervisor: Supervisor,
    ) -> Arc<Self> {
        Arc::new(Sessions {
            provider,
            temporary_snapshots,
            supervisor,
            open_sessions: Mutex::default(),
            latest_by_volume: Mutex::default(),
        })
    }

    /// Serves a connection from a receiver.
    pub fn accept(self: &Arc<Self>, connection: Box<dyn Connection>) {
        let sessions = self.clone();
        self.supervisor.spawn("volume connection", OnPanic::Log, async move { sessions.greet(connection).await });
    }

    /// Serves a receiver that cannot reconnect: the session ends with the connection, and releases the volume.
    pub fn accept_once(self: Arc<Self>, connection: Box<dyn Connection>) {
        self.supervisor.clone().spawn("volume connection", OnPanic::Log, async move {
            self.clone().greet(connection).await;
            // Closing a session's channel stops the session from waiting for another connection.
            self.open_sessions.lock().clear();
        });
    }

    /// Reads the greeting from a new connection, and passes the connection to the session that the greeting names.
    async fn greet(self: Arc<Self>, mut connection: Box<dyn Connection>) {
        let Ok(Ok(Frame::Hello(hello))) = timeout(GREETING_TIMEOUT, frame::read(&mut *connection)).await else {
            return;
        };
        // At shutdown, do not answer. The receiver retries until the restarted agent answers.
        if self.supervisor.shutdown().is_cancelled() {
            return;
        }
        let session =
            if hello.version == VERSION { self.find_or_start(hello.session, hello.is_first_connection) } else { None };
        match session {
            // If the session has just ended, the connection is dropped, and the next connection is answered with
            // `UnknownSession`.
            Some(session) => drop(session.send((connection, hello)).await),
            None => {
                let answer = async {
                    frame::write(&mut *connection, &Frame::UnknownSession).await?;
                    tokio::io::AsyncWriteExt::shutdown(&mut *connection).await
                };
                if let Ok(Err(error)) = timeout(GREETING_TIMEOUT, answer).await {
                    tracing::debug!(%error, "cannot notify a receiver that its session is unknown");
                }
            }
        }
    }

    /// Returns the channel that passes connections to a session. Starts an unknown session if `is_new`.
    fn find_or_start(self: &Arc<Self>, id: Uuid, is_new: bool) -> Option<mpsc::Sender<GreetedConnection>> {
        let mut open_sessions = self.open_sessions.lock();
        if !is_new || open_sessions.contains_key(&id) {
            return open_sessions.get(&id).cloned();
        }
        let (connection_sender, connections) = mpsc::channel(1);
        open_sessions.insert(id, connection_sender.clone());
        let sessions = self.clone();
        self.supervisor.spawn("send volume", OnPanic::Log, async move {
            sessions.run(id, connections).await;
            sessions.open_sessions.lock().remove(&id);
        });
        Some(connection_sender)
    }

    async fn run(&self, id: Uuid, connections: mpsc::Receiver<GreetedConnection>) {
        // `input` and `output` are the byte streams from and to the receiver. They persist across connections.
        let (session, input, output) = Session::new(id);
        let limit = session.rate_limit.clone();
        let compression = session.compression.clone();
        let window = session.window.clone();
        let serving = async {
            tokio::select! {
                () = serve(session, connections, self.supervisor.shutdown().clone()) => {}
                () = window.until_ended() => {}
            }
        };
        let (result, ()) = tokio::join!(self.send(&limit, &compression, input, output), serving);
        if let Err(error) = result {
            tracing::warn!(session = %id, error = error_chain(&error), "cannot finish sending a volume");
        }
    }

    async fn send(
        &self,
        limit: &RateLimit,
        compression: &CompressionSwitch,
        mut input: Input,
        output: Output,
    ) -> Result<(), Error> {
        let request: Request = input.read_message().await?;
        self.end_earlier_session(request.destination_volume, &output.window());
        export::send(&*self.provider, &self.temporary_snapshots, limit, compression, &request, input, output).await
    }

    /// Ends the earlier session for the same destination volume, if there is one. A second session means that the
    /// receiver was restarted. The new session would otherwise wait for a lock that the abandoned session still holds.
    fn end_earlier_session(&self, destination: VolumeId, window: &Arc<Window>) {
        let mut latest_by_volume = self.latest_by_volume.lock();
        latest_by_volume.retain(|_, window| window.strong_count() > 0);
        let earlier_window = latest_by_volume.insert(destination, Arc::downgrade(window));
        drop(latest_by_volume);
        if let Some(earlier_window) = earlier_window.and_then(|earlier_window| earlier_window.upgrade()) {
            earlier_window.end();
        }
    }
}

/// Serves the session over successive connections, until the receiver is done or has been away for too long.
async fn serve(session: Session, mut connections: mpsc::Receiver<GreetedConnection>, shutdown: Shutdown) {
    let mut next_connection = None;
    loop {
        let greeted_connection = match next_connection.take() {
            Some(greeted_connection) => Some(greeted_connection),
            None => tokio::select! {
                greeted_connection = timeout(RECONNECT_TIMEOUT, connections.recv()) => greeted_connection.ok().flatten(),
                () = shutdown.cancelled() => None,
            },
        };
        let Some((mut connection, peer_hello)) = greeted_connection else { return };
        let exchange = async {
            frame::write(&mut *connection, &Frame::Hello(session.hello())).await?;
            session.run(connection, peer_hello).await
        };
        tokio::select! {
            result = exchange => match result {
                Ok(()) => return,
                // The error does not matter if the receiver has already acknowledged all data.
                Err(_) if session.window.is_delivered() => return,
                Err(error) => tracing::info!(session = %session.id, %error, "a transfer was interrupted; waiting for its receiver"),
            },
            // The receiver has noticed the loss of the old connection first, and has reconnected.
            Some(new_connection) = connections.recv() => next_connection = Some(new_connection),
            () = shutdown.cancelled() => return,
        }
    }
}

/// Opens in-memory connections to the sessions of this member, for a receiver in the same process.
#[derive(Debug)]
pub struct LocalLink(pub Arc<Sessions>);

/// Buffer size of an in-process connection, in bytes.
const BUFFER_SIZE: usize = 1 << 20;

#[async_trait]
impl Link for LocalLink {
    async fn open(&self) -> io::Result<Box<dyn Connection>> {
        let (receiver_end, sender_end) = tokio::io::duplex(BUFFER_SIZE);
        self.0.accept(Box::new(sender_end));
        Ok(Box::new(receiver_end))
    }

    fn may_compress(&self) -> bool {
        false
    }
}
