//! The sessions in which this member sends volumes.
//!
//! ```text
//!  connection --Hello--> known session: the connection replaces its previous one
//!                        new one:       starts a task that sends the volume, and outlives the connection
//!                        lost one:      Unknown: this program has been restarted, or the other end was away for too long
//! ```

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::VolumeId;
use basalt_runtime::{OnPanic, Shutdown, Supervisor, chain};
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
/// How long a new connection may take to greet.
const GREETING_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection, and the greeting of the other end.
type GreetedConnection = (Box<dyn Connection>, Hello);

type OpenSessions = BTreeMap<Uuid, mpsc::Sender<GreetedConnection>>;

/// Sends volumes of this member, in any number of sessions.
pub struct Sessions {
    library: Arc<dyn VolumeProvider>,
    scratch: TemporarySnapshots,
    supervisor: Supervisor,
    open: Mutex<OpenSessions>,
    /// The latest session for each destination volume.
    latest: Mutex<BTreeMap<VolumeId, Weak<Window>>>,
}

impl Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").field("open", &self.open.lock().len()).finish_non_exhaustive()
    }
}

impl Sessions {
    /// `scratch` records the temporary snapshots that the sessions take.
    pub fn new(library: Arc<dyn VolumeProvider>, scratch: TemporarySnapshots, supervisor: Supervisor) -> Arc<Self> {
        Arc::new(Sessions { library, scratch, supervisor, open: Mutex::default(), latest: Mutex::default() })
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
            self.open.lock().clear();
        });
    }

    async fn greet(self: Arc<Self>, mut connection: Box<dyn Connection>) {
        let Ok(Ok(Frame::Hello(hello))) = timeout(GREETING_TIMEOUT, frame::read(&mut *connection)).await else {
            return;
        };
        // The receiver tries again until the next run of this program answers.
        if self.supervisor.shutdown().is_cancelled() {
            return;
        }
        let session = if hello.version == VERSION { self.find_or_start(hello.session, hello.is_new) } else { None };
        match session {
            // If the session has just ended, the connection is dropped, and the next connection is answered with
            // `Unknown`.
            Some(session) => drop(session.send((connection, hello)).await),
            None => {
                let answer = async {
                    frame::write(&mut *connection, &Frame::Unknown).await?;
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
        let mut open = self.open.lock();
        if !is_new || open.contains_key(&id) {
            return open.get(&id).cloned();
        }
        let (arrived, connections) = mpsc::channel(1);
        open.insert(id, arrived.clone());
        let sessions = self.clone();
        self.supervisor.spawn("send volume", OnPanic::Log, async move {
            sessions.run(id, connections).await;
            sessions.open.lock().remove(&id);
        });
        Some(arrived)
    }

    async fn run(&self, id: Uuid, connections: mpsc::Receiver<GreetedConnection>) {
        let (session, input, output) = Session::new(id);
        let limit = session.limit.clone();
        let packing = session.packing.clone();
        let window = session.window.clone();
        let serving = async {
            tokio::select! {
                () = serve(session, connections, self.supervisor.shutdown().clone()) => {}
                () = window.until_ended() => {}
            }
        };
        let (sent, ()) = tokio::join!(self.send(&limit, &packing, input, output), serving);
        if let Err(error) = sent {
            tracing::warn!(session = %id, error = chain(&error), "cannot finish sending a volume");
        }
    }

    async fn send(
        &self,
        limit: &RateLimit,
        packing: &CompressionSwitch,
        mut input: Input,
        output: Output,
    ) -> Result<(), Error> {
        let request: Request = input.read_message().await?;
        self.end_earlier_session(request.to, &output.window());
        export::send(&*self.library, &self.scratch, limit, packing, &request, input, output).await
    }

    /// Ends the earlier session for the same destination volume. Its receiver was restarted, and must not wait for a
    /// lock that its own old session holds.
    fn end_earlier_session(&self, to: VolumeId, window: &Arc<Window>) {
        let mut latest = self.latest.lock();
        latest.retain(|_, window| window.strong_count() > 0);
        let earlier = latest.insert(to, Arc::downgrade(window));
        drop(latest);
        if let Some(earlier) = earlier.and_then(|earlier| earlier.upgrade()) {
            earlier.end();
        }
    }
}

/// Serves the session over successive connections, until the receiver is done or has been away for too long.
async fn serve(session: Session, mut connections: mpsc::Receiver<GreetedConnection>, shutdown: Shutdown) {
    let mut next = None;
    loop {
        let arrived = match next.take() {
            Some(arrived) => Some(arrived),
            None => tokio::select! {
                arrived = timeout(RECONNECT_TIMEOUT, connections.recv()) => arrived.ok().flatten(),
                () = shutdown.cancelled() => None,
            },
        };
        let Some((mut connection, peer_hello)) = arrived else { return };
        let exchange = async {
            frame::write(&mut *connection, &Frame::Hello(session.hello())).await?;
            session.run(connection, peer_hello).await
        };
        tokio::select! {
            ended = exchange => match ended {
                Ok(()) => return,
                Err(_) if session.window.is_delivered() => return,
                Err(error) => tracing::info!(session = %session.id, %error, "a transfer was interrupted; waiting for its receiver"),
            },
            // The receiver has noticed the loss of the old connection first, and has reconnected.
            Some(newer) = connections.recv() => next = Some(newer),
            () = shutdown.cancelled() => return,
        }
    }
}

/// A link to the sessions of this member, within the process.
#[derive(Debug)]
pub struct LocalLink(pub Arc<Sessions>);

/// Buffer size of an in-process connection, in bytes.
const BUFFER_SIZE: usize = 1 << 20;

#[async_trait]
impl Link for LocalLink {
    async fn open(&self) -> io::Result<Box<dyn Connection>> {
        let (near, far) = tokio::io::duplex(BUFFER_SIZE);
        self.0.accept(Box::new(far));
        Ok(Box::new(near))
    }

    fn may_compress(&self) -> bool {
        false
    }
}
