//! An S3 store in memory, for injecting faults: one bucket, over TLS, in the namespace of a testbed's fabric. It checks no
//! signatures and has no versions; [`crate::radosgw`] is a real server.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;

use crate::imageserver::{Authority, listen};
use crate::wait;

/// The only bucket.
pub const BUCKET: &str = "safe";
/// Keys on one page of a list.
const PAGE: usize = 5;

/// The store. It ends with the process.
#[derive(Debug)]
pub struct S3Store {
    pub url: String,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, Arc<Vec<u8>>>,
    /// The number of objects that fit.
    capacity: Option<usize>,
    /// Status and code of the errors for the next uploads.
    refusals: Vec<(&'static str, &'static str)>,
    /// Requests whose path ends in the first name wait for one with the same method and the second name.
    stalled: Option<(&'static str, &'static str)>,
    /// Method and path of all requests.
    requests: Vec<(String, String)>,
    connections: usize,
    /// How many of the next changes are made without a reply.
    lost: usize,
}

/// A request that was read.
struct Request {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    has_checksum: bool,
    body: Vec<u8>,
}

impl S3Store {
    /// Starts the store at `address` and `port` in the namespace `netns`.
    ///
    /// # Errors
    /// If the namespace cannot be entered or the port is in use.
    pub fn start(authority: &Authority, netns: &str, (address, port): (IpAddr, u16)) -> Result<Self> {
        let config = Arc::new(authority.server_config(address)?);
        let listener = listen(netns, (address, port))?;
        let store = Self { url: format!("https://{address}:{port}"), state: Arc::default() };
        let state = store.state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let config = config.clone();
                let state = state.clone();
                // A client that disconnects does not matter to the test.
                std::thread::spawn(move || drop(respond(&config, stream, &state)));
            }
        });
        Ok(store)
    }

    /// Names of all objects.
    pub fn names(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    /// The numbers of connections and requests so far.
    pub fn traffic(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.connections, state.requests.len())
    }

    /// Limits the number of objects.
    pub fn set_capacity(&self, objects: Option<usize>) {
        self.state.lock().capacity = objects;
    }

    /// Refuses one upload with each status and code.
    pub fn refuse_uploads(&self, refusals: &[(&'static str, &'static str)]) {
        self.state.lock().refusals = refusals.to_vec();
    }

    /// Answers uploads and downloads of objects named `first` only once the same request for `second` has arrived.
    pub fn stall(&self, first: &'static str, second: &'static str) {
        self.state.lock().stalled = Some((first, second));
    }

    /// Applies the next changes without replying.
    pub fn lose_replies(&self, count: usize) {
        self.state.lock().lost = count;
    }
}

fn refusal((status, code): (&'static str, &str)) -> Option<(&'static str, Vec<u8>)> {
    Some((status, format!("<Error><Code>{code}</Code></Error>").into_bytes()))
}

fn respond(config: &Arc<rustls::ServerConfig>, tcp: TcpStream, state: &Mutex<State>) -> Result<()> {
    tcp.set_nodelay(true)?;
    let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone())?, tcp);
    state.lock().connections += 1;
    loop {
        let request = read(&mut stream)?;
        state.lock().requests.push((request.method.clone(), request.path.clone()));
        let is_released = || {
            let state = state.lock();
            let has_seen =
                |name| state.requests.iter().any(|(method, path)| *method == request.method && path.ends_with(name));
            Ok(request.method == "DELETE"
                || state.stalled.is_none_or(|(first, second)| !request.path.ends_with(first) || has_seen(second)))
        };
        let answer = match wait::until_true("a concurrent request", Duration::from_secs(25), is_released) {
            Ok(()) => answer(&request, &mut state.lock()),
            Err(_) => refusal(("400 Bad Request", "NoConcurrentRequest")),
        };
        let Some((status, content)) = answer else { return Ok(()) };
        write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", content.len())?;
        stream.write_all(&content)?;
        stream.flush()?;
    }
}

fn read(stream: &mut impl Read) -> Result<Request> {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && head.len() < 65536 {
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8(head)?;
    let mut lines = head.lines();
    let mut words = lines.next().unwrap_or_default().split(' ');
    let method = words.next().unwrap_or_default();
    let target = words.next().context("a request has a path")?;
    let headers: BTreeMap<String, &str> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim()))
        .collect();
    let length = headers.get("content-length").map_or(Ok(0), |length| length.parse())?;
    if method == "PUT" && length == 0 {
        bail!("S3 wants to know the length");
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (name.to_owned(), value.to_owned())
    });
    let has_checksum = headers.contains_key("content-md5");
    Ok(Request { method: method.to_owned(), path: path.to_owned(), query: query.collect(), has_checksum, body })
}

/// `None` if the reply is lost.
fn answer(request: &Request, state: &mut State) -> Option<(&'static str, Vec<u8>)> {
    let Some(key) = request.path.strip_prefix(&format!("/{BUCKET}")) else {
        return refusal(("404 Not Found", "NoSuchBucket"));
    };
    let key = key.trim_start_matches('/');
    match request.method.as_str() {
        "GET" if request.query.contains_key("versions") => return refusal(("501 Not Implemented", "NotImplemented")),
        "GET" if key.is_empty() => return Some(("200 OK", list(request, state).into_bytes())),
        "GET" => {
            return Some(match state.objects.get(key) {
                Some(object) => ("200 OK", object.to_vec()),
                None => ("404 Not Found", b"<Error><Code>NoSuchKey</Code></Error>".to_vec()),
            });
        }
        // As AWS does in a bucket with Object Lock.
        "PUT" if !request.has_checksum => return refusal(("400 Bad Request", "InvalidRequest")),
        "PUT" if !state.refusals.is_empty() => return refusal(state.refusals.remove(0)),
        "PUT" if state.capacity.is_some_and(|most| state.objects.len() >= most) => {
            return refusal(("507 Insufficient Storage", "StorageFull"));
        }
        "PUT" => drop(state.objects.insert(key.to_owned(), Arc::new(request.body.clone()))),
        "DELETE" => drop(state.objects.remove(key)),
        _ => return Some(("405 Method Not Allowed", Vec::new())),
    }
    if state.lost > 0 {
        state.lost -= 1;
        return None;
    }
    Some((if request.method == "PUT" { "200 OK" } else { "204 No Content" }, Vec::new()))
}

/// A page of `ListObjectsV2`.
fn list(request: &Request, state: &State) -> String {
    let value = |name: &str| request.query.get(name).map(|text| text.replace("%2F", "/")).unwrap_or_default();
    let prefix = value("prefix");
    let delimiter = value("delimiter");
    let after = value("continuation-token");
    let found = state.objects.keys().filter_map(|key| {
        let rest = key.strip_prefix(prefix.as_str())?;
        if !delimiter.is_empty()
            && let Some((directory, _)) = rest.split_once('/')
        {
            Some(format!("{prefix}{directory}/"))
        } else {
            Some(key.clone())
        }
    });
    let found: BTreeSet<String> = found.filter(|name| *name > after).collect();
    let page: Vec<&String> = found.iter().take(PAGE).collect();
    let entries: String = page
        .iter()
        .map(|name| {
            if name.ends_with('/') {
                format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>")
            } else {
                format!("<Contents><Key>{name}</Key><Size>1</Size></Contents>")
            }
        })
        .collect();
    let is_cut = found.len() > page.len();
    let next = if is_cut && let Some(last) = page.last() {
        format!("<NextContinuationToken>{last}</NextContinuationToken>")
    } else {
        String::new()
    };
    format!(
        "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><MaxKeys>{PAGE}</MaxKeys>\
         <IsTruncated>{is_cut}</IsTruncated>{next}{entries}</ListBucketResult>"
    )
}
