//! Filters of instances.

use basalt_types::instance::Full;
use regex::{Regex, RegexBuilder};

/// Keeps instances by their name, or by a property or configuration key.
pub(super) enum Filter {
    Name { beginning: String, pattern: Option<Regex> },
    Key { key: String, value: String, pattern: Option<Regex> },
}

/// A pattern for the whole text, unless it has its own anchors. `None` if it is not valid.
fn pattern(text: &str) -> Option<Regex> {
    let whole = if text.contains(['^', '$']) { text.to_owned() } else { format!("^(?:{text})$") };
    RegexBuilder::new(&whole).case_insensitive(true).build().ok()
}

impl Filter {
    pub(super) fn new(text: &str) -> Self {
        match text.split_once('=') {
            Some((key, value)) => Self::Key { key: key.into(), value: value.into(), pattern: pattern(value) },
            None => Self::Name { beginning: text.into(), pattern: pattern(text) },
        }
    }

    pub(super) fn matches(&self, full: &Full) -> bool {
        let plain = &full.instance;
        let (key, value, pattern) = match self {
            Self::Name { beginning, pattern } => {
                let matched = pattern.as_ref().is_some_and(|pattern| pattern.is_match(&plain.name));
                return matched || plain.name.starts_with(beginning.as_str());
            }
            Self::Key { key, value, pattern } => (key.as_str(), value, pattern),
        };
        let is = |text: &str| {
            text.eq_ignore_ascii_case(value) || pattern.as_ref().is_some_and(|pattern| pattern.is_match(text))
        };
        match key {
            "name" => is(&plain.name),
            "status" | "state" => is(&plain.status),
            "type" => is(&plain.kind),
            "location" => is(&plain.location),
            "project" => is(&plain.project),
            "architecture" => is(&plain.architecture),
            "profile" => plain.profiles.iter().any(|profile| is(profile)),
            "image" => {
                plain.config.get("volatile.base_image").is_some_and(|image| image.starts_with(value.as_str()))
                    || plain.config.get("image.description").is_some_and(|text| is(text))
            }
            // The whole name of a key never means a longer one.
            key => match plain.expanded_config.get(key) {
                Some(text) => is(text),
                None => plain.expanded_config.iter().any(|(long, text)| is_short_for(key, long) && is(text)),
            },
        }
    }
}

/// Whether each part of `short` begins the same part of `key`, as `u.colour` does for `user.colour`.
fn is_short_for(short: &str, key: &str) -> bool {
    let short: Vec<&str> = short.split('.').collect();
    let key: Vec<&str> = key.split('.').collect();
    short.len() == key.len() && key.iter().zip(&short).all(|(part, beginning)| part.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_by_name_state_and_configuration() {
        let text = r#"{"name":"web1","status":"Running","type":"container","location":"node1",
            "expanded_config":{"user.role":"front","user.roles":"back"}}"#;
        let web: Full = serde_json::from_str(text).unwrap();
        let good = ["web", "w.*1", "^.*b1$", "b1$", "status=running", "type=CONTAINER", "location=node[12]"];
        for good in good.into_iter().chain(["user.role=front", "u.role=front", "user.role=fr.*"]) {
            assert!(Filter::new(good).matches(&web), "{good}");
        }
        let bad = ["db", "eb1", "w.*2", "web[", "status=stopped", "user.role=fro", "user.none=x", "role=front"];
        for bad in bad.into_iter().chain(["user.role=back"]) {
            assert!(!Filter::new(bad).matches(&web), "{bad}");
        }
    }
}
