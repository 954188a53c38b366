//! Paths of the API: each segment and each query parameter is escaped exactly once.

use basalt_types::{percent_decode, percent_encode};

/// A request path under construction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    text: String,
    query: String,
}

impl Path {
    /// `/1.0`
    pub fn root() -> Self {
        Self { text: "/1.0".to_owned(), query: String::new() }
    }

    /// An already escaped path, such as `/1.0/instances?recursion=1`.
    pub fn raw(text: &str) -> Self {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        Self { text: path.to_owned(), query: query.to_owned() }
    }

    /// Returns the path `/1.0/COLLECTION`. `collection`, such as `instances` or `images/aliases`, is not escaped.
    pub fn of_collection(collection: &str) -> Self {
        Self { text: format!("/1.0/{collection}"), query: String::new() }
    }

    /// Appends `name` as one path segment, escaping any slashes in it.
    pub fn segment(mut self, name: &str) -> Self {
        self.text.push('/');
        self.text.push_str(&percent_encode(name));
        self
    }

    /// Adds a parameter.
    pub fn with_query(mut self, key: &str, value: &str) -> Self {
        if !self.query.is_empty() {
            self.query.push('&');
        }
        self.query.push_str(&format!("{}={}", percent_encode(key), percent_encode(value)));
        self
    }

    /// Adds a parameter if there is a value and the path does not have the parameter yet.
    pub fn with_optional_query(self, key: &str, value: Option<&str>) -> Self {
        match value {
            Some(value) if !self.has_parameter(key) => self.with_query(key, value),
            _ => self,
        }
    }

    /// Returns the unescaped name at the end of an object's URL, such as a URL in the `resources` of an operation.
    pub fn last_segment_of(url: &str) -> String {
        let path = url.split('?').next().unwrap_or_default();
        percent_decode(path.rsplit('/').next().unwrap_or_default())
    }

    fn has_parameter(&self, key: &str) -> bool {
        self.query.split('&').any(|pair| pair.split('=').next() == Some(key))
    }
}

impl std::fmt::Display for Path {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)?;
        if self.query.is_empty() { Ok(()) } else { write!(f, "?{}", self.query) }
    }
}

/// The path without the secrets in its query, for messages.
pub(crate) fn without_secrets(path: &str) -> String {
    let Some((path, query)) = path.split_once('?') else { return path.to_owned() };
    let pairs = query.split('&').map(|pair| if pair.starts_with("secret=") { "secret=..." } else { pair });
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_one_segment() {
        let path = Path::of_collection("instances")
            .segment("a/b c?é")
            .with_query("project", "p&q-._~*+")
            .with_optional_query("target", None);
        assert_eq!(path.to_string(), "/1.0/instances/a%2Fb%20c%3F%C3%A9?project=p%26q-._~%2A%2B");
    }

    #[test]
    fn the_last_segment_of_a_url_is_unescaped() {
        for (url, name) in [
            ("/1.0/instances/c1?project=lab", "c1"),
            ("/1.0/storage-pools/p/volumes/custom/old%20B%C3%BCcher", "old Bücher"),
            ("/a/100%", "100%"),
            ("/a/%zz", "%zz"),
            ("/a/%+1", "%+1"),
            ("", ""),
        ] {
            assert_eq!(Path::last_segment_of(url), name);
        }
    }

    #[test]
    fn secrets_do_not_appear_in_messages() {
        assert_eq!(without_secrets("/x?project=a&secret=b7&c=d"), "/x?project=a&secret=...&c=d");
        assert_eq!(without_secrets("/secret=x"), "/secret=x");
    }

    #[test]
    fn a_parameter_in_a_raw_path_wins() {
        let path = Path::raw("/1.0/instances?project=a").with_optional_query("project", Some("b"));
        assert_eq!(path.to_string(), "/1.0/instances?project=a");
    }
}
