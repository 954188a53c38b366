//! The API client, with typed calls and raw queries. It connects to one member, and works in one project. It may also
//! have a target: the member or cluster group that requests apply to, as with the `--target` option.

use std::path::Path as FilePath;
use std::sync::Arc;

use basalt_types::operation::Operation;
use http::Method;
use http::header::{HeaderMap, HeaderValue, IF_MATCH};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::endpoint::Endpoint;
use crate::envelope::Reply;
use crate::error::{Error, Result};
use crate::identity::Identity;
use crate::observe::Observer;
use crate::path::Path;
use crate::response::RawResponse;
use crate::transport::{Call, Payload, Transport};

/// A client of one member. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    /// `None` is the project `default`.
    project: Option<String>,
    /// The `target` parameter of requests: a member, or `@group`.
    target: Option<String>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("endpoint", &self.endpoint())
            .field("project", &self.project)
            .field("target", &self.target)
            .finish()
    }
}

/// An object with its `ETag`, so that writing it back cannot overwrite a concurrent change.
#[derive(Debug, Clone)]
pub struct Tagged<T> {
    pub value: T,
    pub etag: Option<String>,
}

/// The result of a request for a change.
#[derive(Debug)]
pub enum Submitted {
    /// The change is complete.
    Done,
    /// The change continues in the background as an operation.
    Started(Box<Operation>),
}

impl Client {
    /// A client of the member on this host, over its unix socket. Connects on first use.
    pub fn unix(socket: &FilePath) -> Self {
        Self::from_endpoint(Endpoint::unix(socket), HeaderMap::new())
    }

    /// A client of the member at `address` (`HOST`, `HOST:PORT` or `https://HOST:PORT`), which must serve the
    /// certificate with this SHA-256 fingerprint. Connects on first use.
    pub fn https(address: &str, fingerprint: &str, identity: Option<&Identity>) -> Result<Self> {
        Ok(Self::from_endpoint(Endpoint::https(address, fingerprint, identity)?, HeaderMap::new()))
    }

    pub(crate) fn from_endpoint(endpoint: Endpoint, credential_headers: HeaderMap) -> Self {
        Self { transport: Arc::new(Transport::new(endpoint, credential_headers)), project: None, target: None }
    }

    /// Returns a copy of this client that reports requests and warnings to `observer`. It opens its own connections.
    pub fn with_observer(&self, observer: Arc<dyn Observer>) -> Self {
        Self { transport: Arc::new(self.transport.with_observer(observer)), ..self.clone() }
    }

    /// The same client for another project. `None` is the project `default`.
    pub fn in_project(&self, project: Option<&str>) -> Self {
        Self { project: project.map(str::to_owned), ..self.clone() }
    }

    /// The same client with another target for calls that accept one: a member, or `@group`.
    pub fn with_target(&self, target: Option<&str>) -> Self {
        Self { target: target.map(str::to_owned), ..self.clone() }
    }

    /// Returns the address that the client connects to, for messages.
    pub fn endpoint(&self) -> String {
        self.transport.endpoint().to_string()
    }

    /// Returns the project of the client's calls.
    pub fn project(&self) -> &str {
        self.project.as_deref().unwrap_or("default")
    }

    fn scoped_path(&self, path: Path) -> String {
        path.with_optional_query("project", self.project.as_deref())
            .with_optional_query("target", self.target.as_deref())
            .to_string()
    }

    pub(crate) fn new_call(&self, method: Method, path: Path) -> Call {
        Call::new(method, self.scoped_path(path))
    }

    pub(crate) async fn send(&self, call: Call) -> Result<Reply> {
        let action = call.description();
        let response = self.transport.send_buffered(call).await?;
        Reply::decode(action, &response)
    }

    /// Reads an object or a list.
    pub async fn get<T: DeserializeOwned>(&self, path: Path) -> Result<T> {
        self.send(self.new_call(Method::GET, path)).await?.metadata()
    }

    /// Reads an object with its `ETag`, to write it back later.
    pub async fn get_tagged<T: DeserializeOwned>(&self, path: Path) -> Result<Tagged<T>> {
        let reply = self.send(self.new_call(Method::GET, path)).await?;
        Ok(Tagged { value: reply.metadata()?, etag: reply.etag.clone() })
    }

    /// Reads a response that is not wrapped in the API's JSON envelope, such as a log or metrics.
    pub async fn get_bytes(&self, path: Path) -> Result<bytes::Bytes> {
        let call = self.new_call(Method::GET, path);
        let action = call.description();
        let response = self.transport.send_buffered(call).await?;
        if response.status.is_success() {
            return Ok(response.body);
        }
        Err(crate::envelope::response_error(&action, response.status, &response.body))
    }

    /// Sends an object, and returns the result of a request that needs no operation.
    pub async fn post<T: DeserializeOwned>(&self, path: Path, body: &impl Serialize) -> Result<T> {
        self.send(self.new_call(Method::POST, path).json(encode_json(body)?)).await?.metadata()
    }

    /// Sends content that is not JSON, such as a template.
    pub async fn post_bytes(&self, path: Path, content: Vec<u8>) -> Result<()> {
        let mut call = self.new_call(Method::POST, path);
        call.payload = Payload::Bytes(content.into(), HeaderValue::from_static("application/octet-stream"));
        self.send(call).await.map(drop)
    }

    /// Requests a change with an optional JSON body. With `etag`, it fails if the object has changed since it was read.
    pub async fn submit<B: Serialize + ?Sized>(
        &self,
        method: Method,
        path: Path,
        body: Option<&B>,
        etag: Option<&str>,
    ) -> Result<Submitted> {
        let mut call = self.new_call(method, path);
        if let Some(body) = body {
            call = call.json(encode_json(body)?);
        }
        if let Some(etag) = etag {
            let value = HeaderValue::from_str(etag).map_err(|_| Error::Invalid(format!("tag {etag:?}")))?;
            call = call.header(IF_MATCH, value);
        }
        Self::parse_submitted(&self.send(call).await?)
    }

    pub(crate) fn parse_submitted(reply: &Reply) -> Result<Submitted> {
        if reply.operation.is_empty() {
            return Ok(Submitted::Done);
        }
        Ok(Submitted::Started(Box::new(reply.metadata()?)))
    }

    /// Requests a change that always runs as an operation.
    pub async fn start_operation<B: Serialize + ?Sized>(
        &self,
        method: Method,
        path: Path,
        body: Option<&B>,
    ) -> Result<Operation> {
        let mut call = self.new_call(method, path);
        if let Some(body) = body {
            call = call.json(encode_json(body)?);
        }
        self.send_for_operation(call).await
    }

    /// Sends a request that always starts an operation, and returns the operation.
    pub(crate) async fn send_for_operation(&self, call: Call) -> Result<Operation> {
        let action = call.description();
        match Self::parse_submitted(&self.send(call).await?)? {
            Submitted::Started(operation) => Ok(*operation),
            Submitted::Done => Err(Error::protocol(action, "no operation was started")),
        }
    }

    /// Requests a change and waits until it is complete.
    pub async fn submit_and_wait<B: Serialize + ?Sized>(
        &self,
        method: Method,
        path: Path,
        body: Option<&B>,
    ) -> Result<()> {
        let submitted = self.submit(method, path, body, None).await?;
        self.wait_if_started(submitted).await
    }

    /// Writes back an object from [`Self::get_tagged`], and waits until the change is complete.
    pub async fn replace<B: Serialize + ?Sized>(&self, path: Path, body: &B, etag: Option<&str>) -> Result<()> {
        let submitted = self.submit(Method::PUT, path, Some(body), etag).await?;
        self.wait_if_started(submitted).await
    }

    /// Waits for the operation, if there is one.
    pub async fn wait_if_started(&self, submitted: Submitted) -> Result<()> {
        match submitted {
            Submitted::Done => Ok(()),
            Submitted::Started(operation) => self.wait(&operation).await.map(drop),
        }
    }

    /// Sends any request and returns any response, including errors of the API.
    pub async fn send_raw(&self, method: Method, path: &str, body: Option<Vec<u8>>) -> Result<RawResponse> {
        let mut call = self.new_call(method, Path::raw(path));
        if let Some(body) = body {
            call.payload = Payload::Bytes(body.into(), HeaderValue::from_static("application/json"));
        }
        self.transport.send_buffered(call).await
    }
}

pub(crate) fn encode_json<B: Serialize + ?Sized>(body: &B) -> Result<Vec<u8>> {
    serde_json::to_vec(body).map_err(|e| Error::Invalid(format!("request body: {e}")))
}
