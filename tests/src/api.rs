//! A blocking API client: plain HTTP/1.1 over a node's unix socket. It shares no code with the product, so a mistake
//! that the server and the client library have in common cannot hide.

use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    /// Lower-case names.
    pub headers: Vec<(String, String)>,
    pub bytes: Vec<u8>,
}

impl Answer {
    /// The body as JSON; `Null` if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).unwrap_or(Value::Null)
    }

    /// The `metadata` of a successful response.
    ///
    /// # Errors
    /// If the status is 400 or above.
    pub fn metadata(&self) -> Result<Value> {
        let mut body = self.json();
        if self.status >= 400 {
            bail!("{}: {}", self.status, body["error"].as_str().unwrap_or_default());
        }
        Ok(body["metadata"].take())
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }
}

/// What a [`Connection`] runs over.
pub trait Transport: Read + Write + Debug + Send {}

impl<T: Read + Write + Debug + Send> Transport for T {}

/// One connection, kept alive between requests.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<Box<dyn Transport>>,
}

impl Connection {
    /// # Errors
    /// If the connection fails.
    pub fn open(socket: &Path, timeout: Duration) -> Result<Self> {
        let stream = UnixStream::connect(socket).with_context(|| format!("connect to {}", socket.display()))?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self::over(stream))
    }

    pub fn over(stream: impl Transport + 'static) -> Self {
        Self { stream: BufReader::new(Box::new(stream)) }
    }

    /// Sends one request and reads its response.
    ///
    /// # Errors
    /// If the connection breaks or the timeout passes; the outcome of the request is then unknown.
    pub fn request(&mut self, method: &str, path: &str, kind: &str, body: &[u8]) -> Result<Answer> {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: basalt\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut message = head.into_bytes();
        message.extend_from_slice(body);
        self.stream.get_mut().write_all(&message).with_context(|| format!("send {method} {path}"))?;
        self.read_response().with_context(|| format!("response to {method} {path}"))
    }

    fn read_response(&mut self) -> Result<Answer> {
        let status_line = self.read_line()?;
        let status = status_line.split(' ').nth(1).and_then(|s| s.parse().ok()).context("no HTTP status")?;
        let mut headers = Vec::new();
        loop {
            let line = self.read_line()?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(':').context("a header without a colon")?;
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        let mut response = Answer { status, headers, bytes: Vec::new() };
        response.bytes = self.read_body(&response)?;
        Ok(response)
    }

    fn read_body(&mut self, response: &Answer) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if response.header("transfer-encoding").is_some_and(|v| v.eq_ignore_ascii_case("chunked")) {
            loop {
                let size = usize::from_str_radix(self.read_line()?.split(';').next().unwrap_or_default().trim(), 16)?;
                let start = bytes.len();
                bytes.resize(start + size, 0);
                self.stream.read_exact(&mut bytes[start..])?;
                self.read_line()?;
                if size == 0 {
                    return Ok(bytes);
                }
            }
        }
        let length: usize = response.header("content-length").and_then(|v| v.parse().ok()).unwrap_or(0);
        bytes.resize(length, 0);
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            bail!("the connection was closed");
        }
        Ok(line.trim_end().to_owned())
    }
}

/// The API of one node.
#[derive(Debug, Clone)]
pub struct Api {
    socket: PathBuf,
    timeout: Duration,
}

impl Api {
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, timeout: Duration::from_secs(60) }
    }

    /// Sets the time limit of each request; 60 s by default.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Path of the unix socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Opens a connection for many requests.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn connect(&self) -> Result<Connection> {
        Connection::open(&self.socket, self.timeout)
    }

    /// Sends one request with a JSON body (`Null` for none), on its own connection.
    ///
    /// # Errors
    /// If there is no response. An error status is not an error here.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> Result<Answer> {
        let bytes = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        self.connect()?.request(method, path, "application/json", &bytes)
    }

    /// The metadata of a GET.
    ///
    /// # Errors
    /// If there is no response, or its status is an error.
    pub fn get(&self, path: &str) -> Result<Value> {
        self.call("GET", path, &Value::Null)?.metadata().with_context(|| format!("GET {path}"))
    }

    /// Sends a request and waits for the operation that it starts, if any. Returns the finished operation, or the
    /// metadata of a synchronous response.
    ///
    /// # Errors
    /// If the request is refused, its operation fails, or there is no response.
    pub fn run(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let response = self.call(method, path, body)?;
        self.finish(&response).with_context(|| format!("{method} {path}"))
    }

    /// Waits for the operation that a response refers to; returns the same as [`Api::run`].
    ///
    /// # Errors
    /// If the response is an error, or the operation fails.
    pub fn finish(&self, response: &Answer) -> Result<Value> {
        let metadata = response.metadata()?;
        let body = response.json();
        if body["type"] != "async" {
            return Ok(metadata);
        }
        let Some(operation) = body["operation"].as_str() else { return Ok(metadata) };
        let done = self.get(&format!("{operation}/wait?timeout={}", self.timeout.as_secs()))?;
        match done["status_code"].as_u64() {
            Some(200) => Ok(done),
            other => bail!("operation ended with {other:?}: {}", done["err"].as_str().unwrap_or_default()),
        }
    }

    /// Creates an instance from the image with that alias, or an empty one if `alias` is empty.
    ///
    /// # Errors
    /// If the request is refused or the operation fails.
    pub fn create(&self, name: &str, alias: &str, target: Option<&str>, config: &Value) -> Result<Value> {
        let query = target.map(|t| format!("?target={t}")).unwrap_or_default();
        let source = if alias.is_empty() { json!({"type": "none"}) } else { json!({"type": "image", "alias": alias}) };
        let config = if config.is_null() { json!({}) } else { config.clone() };
        let body = json!({"name": name, "source": source, "config": config});
        self.run("POST", &format!("/1.0/instances{query}"), &body)
    }

    /// Starts, stops, restarts, freezes or unfreezes an instance.
    ///
    /// # Errors
    /// If the request is refused or the operation fails.
    pub fn act(&self, name: &str, action: &str, force: bool) -> Result<Value> {
        let body = json!({"action": action, "timeout": 30, "force": force});
        self.run("PUT", &format!("/1.0/instances/{name}/state"), &body)
    }

    /// # Errors
    /// If the request is refused or the operation fails.
    pub fn delete(&self, name: &str) -> Result<Value> {
        self.run("DELETE", &format!("/1.0/instances/{name}"), &Value::Null)
    }

    /// Reads a text file of an instance.
    ///
    /// # Errors
    /// If it does not exist, or is no text.
    pub fn read_file(&self, name: &str, path: &str) -> Result<String> {
        let response = self.call("GET", &format!("/1.0/instances/{name}/files?path={path}"), &Value::Null)?;
        ensure!(response.status == 200, "{path} of {name}: {:?}", response.json());
        Ok(String::from_utf8(response.bytes)?)
    }

    /// Writes a file of an instance.
    ///
    /// # Errors
    /// If the request is refused.
    pub fn write_file(&self, name: &str, path: &str, content: &[u8]) -> Result<()> {
        let url = format!("/1.0/instances/{name}/files?path={path}");
        self.connect()?.request("POST", &url, "application/octet-stream", content)?.metadata().map(drop)
    }

    /// All instances, as JSON objects.
    ///
    /// # Errors
    /// If the request fails.
    pub fn instances(&self) -> Result<Vec<Value>> {
        let list = self.get("/1.0/instances?recursion=1")?;
        Ok(list.as_array().cloned().unwrap_or_default())
    }

    /// Status of an instance: `Running`, `Stopped`, ...
    ///
    /// # Errors
    /// When there is no such instance.
    pub fn status(&self, name: &str) -> Result<String> {
        Ok(self.get(&format!("/1.0/instances/{name}"))?["status"].as_str().unwrap_or_default().to_owned())
    }

    /// All cluster members, as JSON objects.
    ///
    /// # Errors
    /// If the request fails.
    pub fn members(&self) -> Result<Vec<Value>> {
        let list = self.get("/1.0/cluster/members?recursion=1")?;
        Ok(list.as_array().cloned().unwrap_or_default())
    }

    /// Name of the leader, as this node sees it.
    ///
    /// # Errors
    /// If the request fails.
    pub fn leader(&self) -> Result<Option<String>> {
        Ok(self
            .members()?
            .iter()
            .find(|m| has_role(m, "database-leader"))
            .and_then(|m| m["server_name"].as_str().map(str::to_owned)))
    }
}

/// Whether a member object has the role.
pub fn has_role(member: &Value, role: &str) -> bool {
    member["roles"].as_array().is_some_and(|roles| roles.iter().any(|r| r == role))
}
