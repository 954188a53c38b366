//! An S3 store in memory: one bucket, over TLS, in the namespace of a testbed's fabric. It checks the signature of each
//! request on its own, and can lose replies or be full.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};

use crate::imageserver::{Authority, listen, sha256};

/// The login that it accepts.
pub const KEY: &str = "AKIDEXAMPLE";
pub const SECRET: &str = "not/so+secret";
/// The only bucket, and its region.
pub const BUCKET: &str = "safe";
const REGION: &str = "us-east-1";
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
    is_full: bool,
    /// How many of the next changes are made without a reply.
    lost: usize,
}

/// A request that was read.
struct Request {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    host: String,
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
                let (config, state) = (config.clone(), state.clone());
                // A client that disconnects does not matter to the test.
                std::thread::spawn(move || drop(respond(&config, stream, &state)));
            }
        });
        Ok(store)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics while it holds it")
    }

    /// Names of all objects.
    pub fn names(&self) -> Vec<String> {
        self.state().objects.keys().cloned().collect()
    }

    /// Refuses new objects, or takes them again.
    pub fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Applies the next changes without replying.
    pub fn lose_replies(&self, count: usize) {
        self.state().lost = count;
    }
}

fn respond(config: &Arc<rustls::ServerConfig>, tcp: TcpStream, state: &Mutex<State>) -> Result<()> {
    let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone())?, tcp);
    let request = read(&mut stream)?;
    let answer = if is_signed(&request) {
        answer(&request, &mut state.lock().expect("no thread panics while it holds it"))
    } else {
        Some(("403 Forbidden", b"<Error><Code>SignatureDoesNotMatch</Code></Error>".to_vec()))
    };
    let Some((status, content)) = answer else { return Ok(()) };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", content.len())?;
    stream.write_all(&content)?;
    stream.conn.send_close_notify();
    Ok(stream.flush()?)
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
    let (method, target) = (words.next().unwrap_or_default(), words.next().context("a request has a path")?);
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
    let host = headers.get("host").copied().unwrap_or_default().to_owned();
    Ok(Request { method: method.to_owned(), path: path.to_owned(), query: query.collect(), host, body })
}

/// Checks a signature in the query, as AWS describes it: version 4, over the host alone.
fn is_signed(request: &Request) -> bool {
    let value = |name: &str| request.query.get(name).map(String::as_str).unwrap_or_default();
    let (time, signature) = (value("X-Amz-Date"), value("X-Amz-Signature"));
    let Some(day) = time.get(..8) else { return false };
    if value("X-Amz-Credential") != format!("{KEY}%2F{day}%2F{REGION}%2Fs3%2Faws4_request") {
        return false;
    }
    // Names and values are encoded already, and sorted by name.
    let signed = request.query.iter().filter(|(name, _)| *name != "X-Amz-Signature");
    let query: Vec<String> = signed.map(|(name, value)| format!("{name}={value}")).collect();
    let (Request { method, path, host, .. }, query) = (request, query.join("&"));
    let canonical = format!("{method}\n{path}\n{query}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD");
    let scope = format!("{day}/{REGION}/s3/aws4_request");
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&[canonical.as_bytes()]));
    let first = format!("AWS4{SECRET}").into_bytes();
    let key = [day, REGION, "s3", "aws4_request"].iter().fold(first, |key, part| hmac(&key, part.as_bytes()));
    let expected: String = hmac(&key, text.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect();
    expected == signature
}

/// HMAC with SHA-256 (RFC 2104). Keys are shorter than a block.
fn hmac(key: &[u8], text: &[u8]) -> Vec<u8> {
    let pad = |with: u8| -> Vec<u8> {
        let mut block = vec![with; 64];
        block.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
        block
    };
    let inner = Sha256::new().chain_update(pad(0x36)).chain_update(text).finalize();
    Sha256::new().chain_update(pad(0x5c)).chain_update(inner).finalize().to_vec()
}

/// `None` if the reply is lost.
fn answer(request: &Request, state: &mut State) -> Option<(&'static str, Vec<u8>)> {
    let Some(key) = request.path.strip_prefix(&format!("/{BUCKET}")) else {
        return Some(("404 Not Found", b"<Error><Code>NoSuchBucket</Code></Error>".to_vec()));
    };
    let key = key.trim_start_matches('/');
    match request.method.as_str() {
        "GET" if key.is_empty() => return Some(("200 OK", list(request, state).into_bytes())),
        "GET" => {
            return Some(match state.objects.get(key) {
                Some(object) => ("200 OK", object.to_vec()),
                None => ("404 Not Found", b"<Error><Code>NoSuchKey</Code></Error>".to_vec()),
            });
        }
        "PUT" if state.is_full => {
            return Some(("507 Insufficient Storage", b"<Error><Code>StorageFull</Code></Error>".to_vec()));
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
    let (prefix, delimiter, after) = (value("prefix"), value("delimiter"), value("continuation-token"));
    let found = state.objects.keys().filter_map(|key| {
        let rest = key.strip_prefix(prefix.as_str())?;
        let directory = rest.split_once('/').filter(|_| !delimiter.is_empty());
        Some(directory.map_or_else(|| key.clone(), |(directory, _)| format!("{prefix}{directory}/")))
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
    let next =
        page.last().filter(|_| is_cut).map(|last| format!("<NextContinuationToken>{last}</NextContinuationToken>"));
    format!(
        "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><MaxKeys>{PAGE}</MaxKeys>\
         <IsTruncated>{is_cut}</IsTruncated>{}{entries}</ListBucketResult>",
        next.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in AWS's documentation of signed queries, with its own login.
    #[test]
    fn signatures_are_those_of_aws() {
        let digits = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let first = b"AWS4wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_vec();
        let parts = ["20130524", "us-east-1", "s3", "aws4_request"];
        let key = parts.iter().fold(first, |key, part| hmac(&key, part.as_bytes()));
        let text = "AWS4-HMAC-SHA256\n20130524T000000Z\n20130524/us-east-1/s3/aws4_request\n\
                    3bfa292879f6447bbcda7001decf97f4a54dc650c8942174ae0a9121cf58ad04";
        let expected = "aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
        assert_eq!(digits(&hmac(&key, text.as_bytes())), expected);
    }
}
