//! Reports a client's requests, and the warnings in the responses, to an observer.

use std::fmt;
use std::time::{Duration, Instant};

use basalt_types::operation::Operation;
use http::header::WARNING;
use http::{HeaderMap, Method, StatusCode};

use crate::path::without_secrets;

/// Receives the requests and warnings of a client. It is called from the client's tasks, so it must not block.
pub trait Observer: fmt::Debug + Send + Sync {
    /// A request succeeded with a warning, for example that another member has not applied the change yet. The same
    /// warning may be reported several times.
    fn on_warning(&self, text: &str);

    /// A request has ended.
    fn on_request_end(&self, _request: &RequestSummary<'_>) {}
}

/// A request that has ended.
#[derive(Debug, Clone, Copy)]
pub struct RequestSummary<'a> {
    pub method: &'a Method,
    /// Path and query, without secrets.
    pub path: &'a str,
    /// `None` if no response arrived, or if the caller stopped waiting for the response.
    pub status: Option<StatusCode>,
    /// Time until the response's headers arrived, or until the request ended without a response.
    pub time_to_headers: Duration,
}

/// A request in progress. Dropping it reports the request to the observer.
pub(crate) struct RequestTimer<'a> {
    observer: &'a dyn Observer,
    method: Method,
    path: String,
    started_at: Instant,
    /// The response's status, and the time until its headers arrived.
    response: Option<(StatusCode, Duration)>,
}

impl<'a> RequestTimer<'a> {
    pub(crate) fn start(observer: &'a dyn Observer, method: &Method, path: &str) -> Self {
        let method = method.clone();
        let path = without_secrets(path);
        Self { observer, method, path, started_at: Instant::now(), response: None }
    }

    /// Records that the headers of the response have arrived.
    pub(crate) fn record_response(&mut self, status: StatusCode) {
        self.response = Some((status, self.started_at.elapsed()));
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let (status, time) = match self.response {
            Some((status, time)) => (Some(status), time),
            None => (None, self.started_at.elapsed()),
        };
        self.observer.on_request_end(&RequestSummary {
            method: &self.method,
            path: &self.path,
            status,
            time_to_headers: time,
        });
    }
}

/// The texts of a response's `Warning` headers. Each header has the form `CODE AGENT "TEXT" ["DATE"], ...` (RFC 7234).
pub(crate) fn parse_warning_headers(headers: &HeaderMap) -> Vec<String> {
    let mut texts = Vec::new();
    for header in headers.get_all(WARNING) {
        let header = String::from_utf8_lossy(header.as_bytes());
        let mut remaining_text: &str = &header;
        while let Some((_, quoted_text)) = remaining_text.split_once('"') {
            let (text, trailing_text) = parse_quoted(quoted_text);
            texts.push(text);
            remaining_text = match trailing_text.trim_start().strip_prefix('"') {
                Some(date) => parse_quoted(date).1,
                None => trailing_text,
            };
        }
    }
    texts
}

/// Unescapes a quoted string up to its closing quote. Returns it and the remaining text.
fn parse_quoted(quoted_text: &str) -> (String, &str) {
    let mut text = String::new();
    let mut chars = quoted_text.chars();
    while let Some(c) = chars.next() {
        match c {
            '"' => break,
            '\\' => text.extend(chars.next()),
            c => text.push(c),
        }
    }
    (text, chars.as_str())
}

/// Returns the warning in the metadata of a finished operation. An operation continues after its response, so it
/// reports a warning in its metadata instead of in the `Warning` header.
pub(crate) fn warning_of(operation: &Operation) -> Option<&str> {
    operation.metadata.as_ref()?.get("warning")?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_may_have_several_warnings() {
        let texts = |values: &[&str]| {
            let headers: HeaderMap = values.iter().map(|value| (WARNING, value.parse().unwrap())).collect();
            parse_warning_headers(&headers)
        };
        assert_eq!(texts(&[r#"199 basalt "not yet applied on n2 (offline)""#]), ["not yet applied on n2 (offline)"]);
        let dated = r#"199 - "a \"b\", c" "Wed, 21 Oct 2026 07:28:00 GMT", 110 basalt "d""#;
        assert_eq!(texts(&[dated, r#"199 basalt "e"#]), [r#"a "b", c"#, "d", "e"]);
        assert_eq!(texts(&["199 basalt"]), [""; 0]);
    }
}
