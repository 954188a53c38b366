//! Removes the values of a request from the error text in its audit record. An error text often repeats the refused
//! value, which may be secret.

use basalt_model::access::Need;
use basalt_types::audit::Record;
use serde_json::Value;

/// Stands for text that was left out.
pub(crate) const OMITTED: &str = "…";
/// Length to which an error text is truncated before scrubbing.
const MAX_INPUT_BYTES: usize = 4096;
/// Length to which an error text is truncated after scrubbing.
const MAX_ERROR_BYTES: usize = 400;
/// Shorter values are removed only where they are quoted: they are also parts of ordinary words and numbers.
const MIN_VALUE_BYTES: usize = 4;
/// Maximum number of values that are collected from one request.
const MAX_VALUES: usize = 1000;
/// Fields and query parameters that name an object or a type. They are not secret, so they are not removed from errors.
const NAME_FIELDS: [&str; 8] = ["action", "name", "network", "pool", "profiles", "project", "target", "type"];

/// Truncates a text to `limit` bytes, and appends an ellipsis if it was longer.
pub fn truncate(text: &str, limit: usize) -> String {
    if text.len() <= limit { text.to_owned() } else { format!("{}{OMITTED}", &text[..text.floor_char_boundary(limit)]) }
}

/// Collects the values that a request has sent, and removes them from its error text.
#[derive(Debug, Default)]
pub struct Scrubber<'a> {
    values: Vec<&'a str>,
}

impl<'a> Scrubber<'a> {
    /// Adds a query parameter or a field.
    pub fn add(&mut self, name: &str, value: &'a str) {
        if value.len() >= MIN_VALUE_BYTES && self.values.len() < MAX_VALUES && !NAME_FIELDS.contains(&name) {
            self.values.push(value);
        }
    }

    /// Adds all strings in a JSON value. `name` is the field that holds the value, or empty for a whole request body.
    pub fn add_json(&mut self, name: &str, value: &'a Value) {
        match value {
            Value::String(text) => self.add(name, text),
            Value::Array(items) => items.iter().for_each(|item| self.add_json(name, item)),
            Value::Object(fields) => fields.iter().for_each(|(name, field)| self.add_json(name, field)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Removes the request's values and all quoted text from an error. Names of rights (`Need`), and names that
    /// `record` already contains, are kept.
    pub fn scrub(mut self, error: &str, record: &Record) -> String {
        let is_name = |text: &str| {
            text == record.project
                || record.object.split('/').any(|part| part == text)
                || record.keys.iter().any(|key| key == text)
                || Need::ALL.iter().any(|need| need.as_str() == text)
        };
        let mut text = remove_quoted_text(&truncate(error, MAX_INPUT_BYTES), is_name);
        // Remove the longest values first, because a value may contain a shorter value.
        self.values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        for value in self.values.into_iter().filter(|value| !is_name(value)) {
            if text.contains(value) {
                text = text.replace(value, OMITTED);
            }
        }
        truncate(&text, MAX_ERROR_BYTES)
    }
}

/// Replaces each text in double quotes with an ellipsis, unless `is_harmless` returns true for it.
fn remove_quoted_text(text: &str, is_harmless: impl Fn(&str) -> bool) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some((unquoted_text, after_quote)) = rest.split_once('"') {
        let mut is_escaped = false;
        let closing_index = after_quote.find(|c| {
            let is_closing_quote = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_closing_quote
        });
        let quoted_text = &after_quote[..closing_index.unwrap_or(after_quote.len())];
        output.extend([unquoted_text, "\"", if is_harmless(quoted_text) { quoted_text } else { OMITTED }, "\""]);
        rest = closing_index.map_or("", |closing_index| &after_quote[closing_index + 1..]);
    }
    output + rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_keep_names_and_lose_values() {
        let body = json!({"type": "container", "config": {"a": "hunter2", "b": "hunter2 and more"}});
        let record = Record { project: "shop".into(), object: "/1.0/instances/c1".into(), ..Record::default() };
        for (error, clean) in [
            (r#"Instance "c1" of "shop": "x" is no size"#, r#"Instance "c1" of "shop": "…" is no size"#),
            (r#"a: "se\"cret\\" is wrong"#, r#"a: "…" is wrong"#),
            ("a container refuses hunter2 and more, and hunter2", "a container refuses …, and …"),
            (r#"it needs the right "cluster""#, r#"it needs the right "cluster""#),
            (r#"cut off in "the middle"#, r#"cut off in "…""#),
        ] {
            let mut scrubber = Scrubber::default();
            scrubber.add_json("", &body);
            assert_eq!(scrubber.scrub(error, &record), clean);
        }
        assert_eq!(truncate("aéb", 2), "a…");
    }
}
