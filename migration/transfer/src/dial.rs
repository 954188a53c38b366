//! Keeps the receiver's side of a transfer session connected. A session carries one volume transfer, and survives the
//! loss of its connection.

use std::io;
use std::time::Duration;

use basalt_runtime::Backoff;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};

use crate::frame::{self, Frame, Hello, invalid_frame_error};
use crate::link::{Connection, Link};
use crate::session::Session;

/// How long a session may go without any progress. The sender keeps the session a little longer.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(240);
/// A connection that has lasted this long counts as progress.
const STABLE_CONNECTION_AGE: Duration = Duration::from_secs(30);
/// Time limit for connecting and for the other end's greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a session cannot continue.
#[derive(Debug)]
pub(crate) enum SessionLoss {
    /// The other end no longer knows the session, because it was restarted.
    SessionUnknown,
    /// The other end cannot be reached.
    Peer(io::Error),
}

/// Connects the session, and reconnects it after each failure until the transfer that uses the session is done. `link`
/// opens the connections to the sender, and is exhausted if it can never open another one. `session.window` buffers the
/// data in both directions, and counts the chunks that have arrived.
pub(crate) async fn keep_connected(link: &dyn Link, session: Session) -> Result<(), SessionLoss> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let mut is_new = true;
    let mut last_progress_count = 0;
    let mut last_progress = Instant::now();
    loop {
        let connect_result = tokio::select! {
            connect_result = connect(link, &session, is_new) => connect_result,
            () = session.window.until_done() => return Ok(()),
        };
        let connected_at = Instant::now();
        let error = match connect_result {
            Ok(Some((connection, peer_hello))) => {
                is_new = false;
                match session.run(connection, peer_hello).await {
                    Ok(()) => return Ok(()),
                    Err(error) => error,
                }
            }
            Ok(None) if is_new => {
                return Err(SessionLoss::Peer(invalid_frame_error(
                    "has a version that the other member does not know",
                )));
            }
            Ok(None) => return Err(SessionLoss::SessionUnknown),
            // Retry even the first connection: the other end may be about to start.
            Err(error) => error,
        };
        // A long-lived connection counts as progress even if no data arrived: the sender may have been waiting for
        // the lock of the volume that it is to send.
        if session.window.progress_count() > last_progress_count || connected_at.elapsed() > STABLE_CONNECTION_AGE {
            last_progress_count = session.window.progress_count();
            last_progress = Instant::now();
            backoff.reset();
        }
        if link.is_exhausted() || last_progress.elapsed() > PROGRESS_TIMEOUT {
            return Err(SessionLoss::Peer(error));
        }
        tracing::info!(session = %session.id, %error, "no connection to the sender of a volume; trying again");
        tokio::select! {
            () = sleep(backoff.next_delay()) => {}
            () = session.window.until_done() => return Ok(()),
        }
    }
}

/// Opens a connection, and returns the greeting of the other end; `None` if it does not know the session.
async fn connect(link: &dyn Link, session: &Session, is_new: bool) -> io::Result<Option<(Box<dyn Connection>, Hello)>> {
    let greet = async {
        let mut connection = link.open().await?;
        let hello = Hello { is_first_connection: is_new, accepts_compression: link.may_compress(), ..session.hello() };
        frame::write(&mut *connection, &Frame::Hello(hello)).await?;
        connection.flush().await?;
        let answer = frame::read(&mut *connection).await?;
        Ok::<_, io::Error>((connection, answer))
    };
    let timeout_error = |_| io::Error::new(io::ErrorKind::TimedOut, "the other member is not responding");
    let (connection, answer) = timeout(GREETING_TIMEOUT, greet).await.map_err(timeout_error)??;
    match answer {
        Frame::Hello(hello) if hello.session == session.id => Ok(Some((connection, hello))),
        Frame::UnknownSession => Ok(None),
        Frame::Hello(_) | Frame::Chunk { .. } | Frame::Compressed { .. } | Frame::Acknowledged(_) | Frame::Done => {
            Err(invalid_frame_error("is no greeting"))
        }
    }
}
