//! HTTP/1.1 to one member over its endpoint: requests, streamed bodies, websockets.
//!
//! ```text
//!   Call ──> idle connection, else a new one ──> response read completely ──> connection is idle again
//! ```
//!
//! When an idle connection turns out to be dead, the call is retried only if the member cannot have seen it, or if a
//! retry is harmless (GET). Requests with a streamed body always get a new connection.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderName, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use crate::endpoint::{Endpoint, Stream};
use crate::envelope;
use crate::error::{Error, Result};
use crate::half_closed::HalfClosed;
use crate::observe::{self, Observer, RequestTimer};
use crate::path::without_secrets;
use crate::response::RawResponse;

/// Deadline of calls that transfer no files.
pub(crate) const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);
/// Maximum number of idle connections, and how long they are kept for reuse.
const MAX_IDLE_CONNECTIONS: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Largest response that is read into memory, in bytes.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
const USER_AGENT_VALUE: HeaderValue = HeaderValue::from_static(concat!("basalt/", env!("CARGO_PKG_VERSION")));

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type WebSocket = WebSocketStream<Box<dyn Stream>>;

/// The body of a request, with its content type.
pub(crate) enum Payload {
    Empty,
    Bytes(Bytes, HeaderValue),
    Stream(Body, HeaderValue),
}

/// One request.
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) payload: Payload,
    pub(crate) timeout: Duration,
}

impl Call {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), payload: Payload::Empty, timeout: DEFAULT_DEADLINE }
    }

    pub(crate) fn json(mut self, bytes: Vec<u8>) -> Self {
        self.payload = Payload::Bytes(bytes.into(), HeaderValue::from_static("application/json"));
        self
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(crate) fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub(crate) fn description(&self) -> String {
        format!("{} {}", self.method, without_secrets(&self.path))
    }

    /// Builds the HTTP request. A streamed payload is moved out of the call, because it can be sent only once.
    fn build_request(&mut self, host: &str, auth_headers: &HeaderMap) -> Result<Request<Body>> {
        let mut builder = Request::builder().method(&self.method).uri(&self.path);
        builder = builder.header(HOST, host).header(USER_AGENT, USER_AGENT_VALUE);
        for (name, value) in self.headers.iter().map(|(name, value)| (name, value)).chain(auth_headers) {
            builder = builder.header(name, value);
        }
        let payload = match &self.payload {
            Payload::Empty => Payload::Empty,
            Payload::Bytes(bytes, content_type) => Payload::Bytes(bytes.clone(), content_type.clone()),
            Payload::Stream(..) => std::mem::replace(&mut self.payload, Payload::Empty),
        };
        let (builder, body) = match payload {
            Payload::Empty => (builder, boxed(Empty::new())),
            Payload::Bytes(bytes, content_type) => {
                (builder.header(CONTENT_TYPE, content_type), boxed(Full::new(bytes)))
            }
            Payload::Stream(body, content_type) => (builder.header(CONTENT_TYPE, content_type), body),
        };
        builder.body(body).map_err(|e| Error::Invalid(format!("request {}: {e}", self.description())))
    }
}

fn boxed<B>(body: B) -> Body
where
    B: hyper::body::Body<Data = Bytes, Error = std::convert::Infallible> + Send + 'static,
{
    body.map_err(|never| match never {}).boxed_unsync()
}

/// A response whose body has yet to be read. Dropping it closes the connection.
pub(crate) struct StreamedResponse {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Incoming,
    pub(crate) connection: Connection,
}

/// One HTTP connection. Dropping it closes it.
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    /// The task that drives the connection. It ends with the connection, and is aborted on drop.
    _driver: JoinSet<()>,
    idle_since: Instant,
}

impl Connection {
    async fn open(endpoint: &Endpoint) -> Result<Self> {
        let stream = endpoint.open().await?;
        // `HalfClosed` keeps the response readable if the member closes the connection while a body is being sent.
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(HalfClosed::new(stream)))
            .await
            .map_err(|e| Error::transport(format!("connect to {endpoint}"), e))?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            // A connection error can be ignored here, because the pending request fails with the same error.
            let _ = connection.await;
        });
        Ok(Self { sender, _driver: driver, idle_since: Instant::now() })
    }
}

/// A failed request. `is_unsent` is set if the member cannot have seen it.
struct SendFailure {
    error: hyper::Error,
    is_unsent: bool,
}

/// Connections to one member.
pub(crate) struct Transport {
    endpoint: Endpoint,
    /// Authentication headers, sent with every request.
    auth_headers: HeaderMap,
    idle_connections: Mutex<Vec<Connection>>,
    observer: Option<Arc<dyn Observer>>,
}

impl Transport {
    pub(crate) fn new(endpoint: Endpoint, auth_headers: HeaderMap) -> Self {
        Self { endpoint, auth_headers, idle_connections: Mutex::default(), observer: None }
    }

    /// Returns a copy of this transport that has its own connections, and reports requests and warnings to `observer`.
    pub(crate) fn with_observer(&self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..Self::new(self.endpoint.clone(), self.auth_headers.clone()) }
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends `call` and reads the complete response of any status within the deadline.
    pub(crate) async fn send_buffered(&self, mut call: Call) -> Result<RawResponse> {
        let action = call.description();
        let deadline = call.timeout;
        let exchange = async {
            let (response, connection) = self.send(&mut call).await?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
            let body = body.map_err(|e| Error::transport(call.description(), e))?.to_bytes();
            self.return_to_pool(connection);
            Ok(RawResponse { status: head.status, headers: head.headers, body })
        };
        tokio::time::timeout(deadline, exchange).await.unwrap_or(Err(Error::Deadline { action, timeout: deadline }))
    }

    /// Sends `call` and returns when the headers of the response have arrived, within the deadline. An error status is
    /// returned as an error, with the text of its body.
    pub(crate) async fn send_streamed(&self, mut call: Call) -> Result<StreamedResponse> {
        let action = call.description();
        let deadline = call.timeout;
        let send_result = tokio::time::timeout(deadline, self.send(&mut call)).await;
        let (response, connection) =
            send_result.unwrap_or_else(|_| Err(Error::Deadline { action: action.clone(), timeout: deadline }))?;
        let (head, body) = response.into_parts();
        if head.status.is_success() {
            return Ok(StreamedResponse { headers: head.headers, body, connection });
        }
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect();
        let body = tokio::time::timeout(deadline, body)
            .await
            .map_err(|_| Error::Deadline { action: action.clone(), timeout: deadline })?
            .map_err(|e| Error::transport(action.clone(), e))?;
        Err(envelope::response_error(&action, head.status, &body.to_bytes()))
    }

    /// Reports a warning of the member to the observer.
    pub(crate) fn warn(&self, text: &str) {
        if let Some(observer) = &self.observer {
            observer.on_warning(text);
        }
    }

    fn start_timer(&self, method: &Method, path: &str) -> Option<RequestTimer<'_>> {
        self.observer.as_deref().map(|observer| RequestTimer::start(observer, method, path))
    }

    async fn send(&self, call: &mut Call) -> Result<(Response<Incoming>, Connection)> {
        let mut timer = self.start_timer(&call.method, &call.path);
        let (response, connection) = self.send_with_retry(call).await?;
        if let Some(timer) = &mut timer {
            timer.record_response(response.status());
        }
        observe::parse_warning_headers(response.headers()).iter().for_each(|text| self.warn(text));
        Ok((response, connection))
    }

    async fn send_with_retry(&self, call: &mut Call) -> Result<(Response<Incoming>, Connection)> {
        let host = self.endpoint.host();
        let is_streamed = matches!(call.payload, Payload::Stream(..));
        while let Some(mut idle_connection) = if is_streamed { None } else { self.take_idle() } {
            if idle_connection.sender.ready().await.is_err() {
                continue;
            }
            match try_send(&mut idle_connection, call.build_request(&host, &self.auth_headers)?).await {
                Ok(response) => return Ok((response, idle_connection)),
                Err(failure) if failure.is_unsent || call.method == Method::GET => {}
                Err(failure) => return Err(Error::transport(call.description(), failure.error)),
            }
        }
        let mut new_connection = Connection::open(&self.endpoint).await?;
        let response = try_send(&mut new_connection, call.build_request(&host, &self.auth_headers)?).await;
        Ok((response.map_err(|failure| Error::transport(call.description(), failure.error))?, new_connection))
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle_connections = self.idle_connections.lock();
        idle_connections
            .retain(|connection| !connection.sender.is_closed() && connection.idle_since.elapsed() < IDLE_TIMEOUT);
        idle_connections.pop()
    }

    pub(crate) fn return_to_pool(&self, mut connection: Connection) {
        connection.idle_since = Instant::now();
        let mut idle_connections = self.idle_connections.lock();
        if idle_connections.len() < MAX_IDLE_CONNECTIONS && !connection.sender.is_closed() {
            idle_connections.push(connection);
        }
    }

    /// Opens a websocket on a new connection.
    pub(crate) async fn open_websocket(&self, path: &str) -> Result<WebSocket> {
        let action = format!("websocket {}", without_secrets(path));
        let mut timer = self.start_timer(&Method::GET, path);
        let mut record_status = |status| {
            if let Some(timer) = &mut timer {
                timer.record_response(status);
            }
        };
        let handshake = async {
            let stream = self.endpoint.open().await?;
            let host = self.endpoint.host();
            let mut request = websocket_request(&host, path).map_err(|e| Error::Invalid(format!("{action}: {e}")))?;
            request.headers_mut().extend(self.auth_headers.clone());
            let config = WebSocketConfig::default()
                .read_buffer_size(64 << 10)
                .write_buffer_size(64 << 10)
                .max_write_buffer_size(4 << 20)
                .max_message_size(Some(16 << 20))
                .max_frame_size(Some(16 << 20));
            match tokio_tungstenite::client_async_with_config(request, stream, Some(config)).await {
                Ok((socket, response)) => {
                    record_status(response.status());
                    Ok(socket)
                }
                Err(tokio_tungstenite::tungstenite::Error::Http(response)) => {
                    record_status(response.status());
                    let body = response.body().as_deref().unwrap_or_default();
                    Err(envelope::response_error(&action, response.status(), body))
                }
                Err(error) => Err(Error::transport(action.clone(), error)),
            }
        };
        let timeout_error = Error::Deadline { action: action.clone(), timeout: DEFAULT_DEADLINE };
        tokio::time::timeout(DEFAULT_DEADLINE, handshake).await.unwrap_or(Err(timeout_error))
    }
}

async fn try_send(connection: &mut Connection, request: Request<Body>) -> Result<Response<Incoming>, SendFailure> {
    connection.sender.try_send_request(request).await.map_err(|mut error| {
        let is_unsent = error.take_message().is_some();
        SendFailure { error: error.into_error(), is_unsent }
    })
}

fn websocket_request(host: &str, path: &str) -> Result<Request<()>, http::Error> {
    Request::builder()
        .uri(format!("ws://{host}{path}"))
        .header(HOST, host)
        .header(USER_AGENT, USER_AGENT_VALUE)
        .header("Connection", "Upgrade")
        .header("Upgrade", "websocket")
        .header("Sec-WebSocket-Version", "13")
        .header("Sec-WebSocket-Key", tokio_tungstenite::tungstenite::handshake::client::generate_key())
        .body(())
}
