//! Persistent connections to one server.

use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use http::{Request, StatusCode};
use parking_lot::Mutex;

use crate::error::Error;
use crate::fetch::{Connection, ServerAccess};
use crate::url::Url;

/// Longest idle time after which a connection is still reused: firewalls drop idle connections without notice.
const MAX_IDLE_TIME: Duration = Duration::from_secs(15);

/// Idle connections, at most as many as there were concurrent requests. Dropping the pool closes them.
#[derive(Debug, Default)]
pub struct ConnectionPool {
    /// Each connection with the time at which it became idle.
    idle_connections: Mutex<Vec<(Instant, Connection)>>,
}

impl ConnectionPool {
    /// Sends a request, and returns the status and a body of at most `limit` bytes. All URLs must name the same server.
    ///
    /// # Errors
    /// The address is refused, or the connection fails. The server may have executed the request nevertheless.
    pub async fn exchange(
        &self,
        access: &ServerAccess,
        url: &Url,
        request: Request<Body>,
        limit: usize,
    ) -> Result<(StatusCode, Bytes), Error> {
        let connection = match self.take_idle_connection().await {
            Some(connection) => connection,
            None => Connection::open(access, url).await?,
        };
        // If one connection is broken, the others probably are, too.
        let (status, mut response) =
            connection.request(url, request).await.inspect_err(|_| self.idle_connections.lock().clear())?;
        let body = response.read_to_end(limit).await?;
        // The connection is not reused after an error status: the server may not have read the whole request, and
        // behind a load balancer a new connection may reach a healthier server.
        if status.is_success() {
            self.idle_connections.lock().push((Instant::now(), response.connection));
        }
        Ok((status, body.into()))
    }

    async fn take_idle_connection(&self) -> Option<Connection> {
        loop {
            let (idle_since, mut connection) = self.idle_connections.lock().pop()?;
            if idle_since.elapsed() < MAX_IDLE_TIME && connection.is_ready().await {
                return Some(connection);
            }
        }
    }
}
