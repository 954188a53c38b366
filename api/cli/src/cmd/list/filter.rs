//! The filters of `basalt list`.

use basalt_types::instance::Full;
use regex::{Regex, RegexBuilder};

/// Selects instances by their name, or by a field or configuration key.
pub(super) enum Filter {
    Name { prefix: String, pattern: Option<Regex> },
    Key { key: String, value: String, pattern: Option<Regex> },
}

/// Compiles a pattern that must match the whole text, unless it has its own anchors. `None` if it is not valid.
fn compile_pattern(text: &str) -> Option<Regex> {
    let anchored_pattern = if text.contains(['^', '$']) { text.to_owned() } else { format!("^(?:{text})$") };
    RegexBuilder::new(&anchored_pattern).case_insensitive(true).build().ok()
}

impl Filter {
    pub(super) fn new(text: &str) -> Self {
        match text.split_once('=') {
            Some((key, value)) => Self::Key { key: key.into(), value: value.into(), pattern: compile_pattern(value) },
            None => Self::Name { prefix: text.into(), pattern: compile_pattern(text) },
        }
    }

    pub(super) fn matches(&self, full: &Full) -> bool {
        let instance = &full.instance;
        let (key, value, pattern) = match self {
            Self::Name { prefix, pattern } => {
                let matches_pattern = pattern.as_ref().is_some_and(|pattern| pattern.is_match(&instance.name));
                return matches_pattern || instance.name.starts_with(prefix.as_str());
            }
            Self::Key { key, value, pattern } => (key.as_str(), value, pattern),
        };
        let is_match = |text: &str| {
            text.eq_ignore_ascii_case(value) || pattern.as_ref().is_some_and(|pattern| pattern.is_match(text))
        };
        match key {
            "name" => is_match(&instance.name),
            "status" | "state" => is_match(&instance.status),
            "type" => is_match(&instance.kind),
            "location" => is_match(&instance.location),
            "project" => is_match(&instance.project),
            "architecture" => is_match(&instance.architecture),
            "profile" => instance.profiles.iter().any(|profile| is_match(profile)),
            "image" => {
                instance.config.get("volatile.base_image").is_some_and(|image| image.starts_with(value.as_str()))
                    || instance.config.get("image.description").is_some_and(|text| is_match(text))
            }
            // A key that exists is never treated as the abbreviation of a longer key.
            key => match instance.expanded_config.get(key) {
                Some(text) => is_match(text),
                None => instance
                    .expanded_config
                    .iter()
                    .any(|(full_key, text)| is_abbreviation(key, full_key) && is_match(text)),
            },
        }
    }
}

/// Whether each dotted part of `abbreviation` is a prefix of that part of `key`, as with `u.colour` and `user.colour`.
fn is_abbreviation(abbreviation: &str, key: &str) -> bool {
    let abbreviation: Vec<&str> = abbreviation.split('.').collect();
    let key: Vec<&str> = key.split('.').collect();
    abbreviation.len() == key.len() && key.iter().zip(&abbreviation).all(|(part, prefix)| part.starts_with(prefix))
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
