//! Parses the URLs of image servers. A URL must use `https`, name a host, and contain no credentials.

use std::fmt;

use crate::error::Error;

/// Maximum length of a URL in bytes.
const MAX_LENGTH: usize = 4096;
/// Maximum number of characters of a refused URL that its error repeats.
const MAX_CHARS_IN_ERROR: usize = 200;

/// A parsed `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// A host name, or an address without brackets.
    host: String,
    port: u16,
    /// Path with query; starts with a slash.
    path: String,
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the query: it may contain a secret.
        write!(f, "https://{}{}", self.authority(), self.path.split('?').next().unwrap_or_default())
    }
}

impl Url {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let refuse =
            |why: &str| Error::Refused { url: text.chars().take(MAX_CHARS_IN_ERROR).collect(), why: why.to_owned() };
        if text.len() > MAX_LENGTH {
            return Err(refuse("is too long"));
        }
        let uri: http::Uri = text.parse().map_err(|_| refuse("is not a URL such as https://HOST/PATH"))?;
        if uri.scheme_str() != Some("https") {
            return Err(refuse("is not an https URL: other servers are only reached over https"));
        }
        let authority = uri.authority().ok_or_else(|| refuse("names no host"))?;
        if authority.as_str().contains('@') {
            return Err(refuse("must not contain a user name"));
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() {
            return Err(refuse("names no host"));
        }
        let path = uri.path_and_query().map_or("/", |p| p.as_str());
        Ok(Url { host: host.to_ascii_lowercase(), port: authority.port_u16().unwrap_or(443), path: path.to_owned() })
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Returns the path with the query.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the value for the `Host` header.
    pub(super) fn authority(&self) -> String {
        let is_ipv6_address = self.host.contains(':');
        match (is_ipv6_address, self.port) {
            (true, 443) => format!("[{}]", self.host),
            (true, port) => format!("[{}]:{port}", self.host),
            (false, 443) => self.host.clone(),
            (false, port) => format!("{}:{port}", self.host),
        }
    }

    /// Treats this URL as a directory, and returns the URL of a file below it. Refuses a path that could leave it.
    pub(super) fn join_below(&self, relative_path: &str) -> Result<Self, Error> {
        let invalid_reference =
            |why: &str| Error::invalid_response(self, format!("references a file {relative_path:?} that {why}"));
        let path = relative_path.split('?').next().unwrap_or_default();
        if path.starts_with('/') || path.contains("://") || path.split('/').any(|part| matches!(part, "" | "." | ".."))
        {
            return Err(invalid_reference("is not below it"));
        }
        let directory = self.path.split('?').next().unwrap_or_default().trim_end_matches('/');
        Url::parse(&format!("https://{}{directory}/{relative_path}", self.authority()))
            .map_err(|_| invalid_reference("is invalid"))
    }

    /// Resolves the `Location` of a redirect, which is absolute or relative to this URL (RFC 3986, 5.2). The result is
    /// validated like any other URL.
    pub(super) fn resolve_redirect(&self, location: &str) -> Result<Self, Error> {
        let location = location.split('#').next().unwrap_or_default();
        if location.is_empty() || has_scheme(location) {
            return Url::parse(location);
        }
        if location.starts_with("//") {
            return Url::parse(&format!("https:{location}"));
        }
        let (path, query) = match location.split_once('?') {
            Some((path, query)) => (path, format!("?{query}")),
            None => (location, String::new()),
        };
        let current_path = self.path.split('?').next().unwrap_or_default();
        let directory = current_path.rsplit_once('/').map_or("", |(directory, _)| directory);
        let path = match path {
            "" => current_path.to_owned(),
            path if path.starts_with('/') => remove_dot_segments(path),
            path => remove_dot_segments(&format!("{directory}/{path}")),
        };
        Url::parse(&format!("https://{}{path}{query}", self.authority()))
    }
}

/// Whether a URI reference begins with a scheme. `20240101_13:00/root` does not: it is a relative path.
fn has_scheme(reference: &str) -> bool {
    let Some((scheme, _)) = reference.split_once(':') else { return false };
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'))
}

/// Resolves `.` and `..` in an absolute path.
fn remove_dot_segments(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    let mut parts = path.split('/').skip(1).peekable();
    while let Some(part) = parts.next() {
        match part {
            "." | ".." => {
                if part == ".." {
                    segments.pop();
                }
                // A trailing `.` or `..` names a directory, so the path ends with a slash.
                segments.extend(parts.peek().is_none().then_some(""));
            }
            part => segments.push(part),
        }
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_without_credentials() {
        for good in ["https://h", "https://h/", "https://10.0.0.1:8443/a?b=c", "https://[fd00::1]:8443"] {
            assert!(Url::parse(good).is_ok(), "{good}");
        }
        for bad in
            ["", "h", "http://h/", "file:///etc/passwd", "https://u:p@h/", "https://", "https:///x", "https://h h/"]
        {
            assert!(Url::parse(bad).is_err(), "{bad:?}");
        }
        assert!(Url::parse(&format!("https://h/{}", "x".repeat(5000))).is_err());
        assert_eq!(Url::parse("https://H.example:443/x?secret=s").unwrap().to_string(), "https://h.example/x");
    }

    #[test]
    fn files_stay_below_their_directory() {
        let base = Url::parse("https://h/releases/").unwrap();
        assert_eq!(base.join_below("streams/v1/a.json").unwrap().to_string(), "https://h/releases/streams/v1/a.json");
        assert_eq!(
            base.join_below("a/20240101_13:00/r.squashfs").unwrap().path(),
            "/releases/a/20240101_13:00/r.squashfs"
        );
        for bad in ["", "/x", "../x", "a/../../x", "https://evil/x", "a//b", "a b"] {
            assert!(base.join_below(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn redirects_are_validated_like_any_url() {
        let base = Url::parse("https://h:8443/a/b?q").unwrap();
        for (location, path) in [
            ("/c?d", "/c?d"),
            ("c", "/a/c"),
            ("c/./d/?e=/../f#g", "/a/c/d/?e=/../f"),
            ("../c", "/c"),
            ("../../../c", "/c"),
            ("/x/../y/..", "/"),
            ("./", "/a/"),
            ("..", "/"),
            ("?r", "/a/b?r"),
            ("20240101_13:00/root", "/a/20240101_13:00/root"),
        ] {
            let url = base.resolve_redirect(location).unwrap();
            assert_eq!((url.host(), url.port(), url.path()), ("h", 8443, path), "{location}");
        }
        for location in ["https://other/b", "//other/b"] {
            let url = base.resolve_redirect(location).unwrap();
            assert_eq!((url.host(), url.port(), url.path()), ("other", 443, "/b"), "{location}");
        }
        for bad in ["http://other/", "file:///x", "//user@other/", "", "#a", "a b"] {
            assert!(base.resolve_redirect(bad).is_err(), "{bad:?}");
        }
    }
}
