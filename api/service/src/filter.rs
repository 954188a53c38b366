//! Filter language of `filter=`: `field op value [and|or ...]`, evaluated from left to right.
//!
//! `op` is `eq` or `ne`; `not` before a field negates the comparison; double quotes allow blanks in a word. Values are
//! anchored, case-insensitive regular expressions. Dots in a field name reach into objects (`config.image.os`), and
//! keys may contain dots themselves.

use regex::{Regex, RegexBuilder};
use serde::Serialize;
use serde_json::Value;

use crate::error::Error;
use crate::outcome::ListResult;

/// Compiled filter.
#[derive(Debug, Default)]
pub struct Filter(Vec<Clause>);

#[derive(Debug)]
struct Clause {
    /// Whether the clause is joined to the previous ones by `or` instead of `and`.
    is_joined_by_or: bool,
    is_negated: bool,
    field: String,
    pattern: Regex,
}

/// Memory limit for the compiled form of a pattern, in bytes.
const MAX_PATTERN_BYTES: usize = 1 << 20;

impl Filter {
    /// Compiles a filter; an empty one matches everything.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let filter_error = |why: String| Error::invalid("filter", why);
        let mut words = split_words(text).map_err(filter_error)?.into_iter().peekable();
        let mut clauses = Vec::new();
        while words.peek().is_some() {
            let is_or = match clauses.is_empty() {
                true => false,
                false => match words.next().as_deref() {
                    Some("and") => false,
                    Some("or") => true,
                    Some(other) => return Err(filter_error(format!("expected \"and\" or \"or\", found {other:?}"))),
                    None => break,
                },
            };
            clauses.push(parse_clause(&mut words, is_or).map_err(filter_error)?);
        }
        Ok(Filter(clauses))
    }

    /// Whether the filter is empty, so that callers can skip rendering objects to test them.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a clause tests the top-level field `name` or a part of it.
    pub fn uses_field(&self, name: &str) -> bool {
        self.0.iter().any(|clause| clause.field.split('.').next() == Some(name))
    }

    /// Returns the objects that match. Each item of `objects` is a URL and the object at that URL.
    pub(crate) fn select<T: Serialize>(&self, objects: impl Iterator<Item = (String, T)>) -> ListResult<T> {
        Ok(objects.filter(|(_, object)| self.matches(object)).collect())
    }

    /// Whether an object matches.
    pub fn matches(&self, object: &impl Serialize) -> bool {
        if self.is_empty() {
            return true;
        }
        let Ok(object) = serde_json::to_value(object) else { return false };
        self.0.iter().fold(true, |is_match_so_far, clause| {
            let is_clause_match = clause.matches(&object) != clause.is_negated;
            if clause.is_joined_by_or { is_match_so_far || is_clause_match } else { is_match_so_far && is_clause_match }
        })
    }
}

fn parse_clause(words: &mut impl Iterator<Item = String>, is_or: bool) -> Result<Clause, String> {
    let mut is_negated = false;
    let mut field = words.next().ok_or("expected a field after \"and\" or \"or\"")?;
    if field == "not" {
        is_negated = true;
        field = words.next().ok_or("expected a field after \"not\"")?;
    }
    let operator = words.next().ok_or_else(|| format!("{field:?} needs an operator: eq or ne"))?;
    match operator.as_str() {
        "eq" => {}
        "ne" => is_negated = !is_negated,
        other => return Err(format!("{other:?} is not an operator: use eq or ne")),
    }
    let value = words.next().ok_or_else(|| format!("{field:?} needs a value"))?;
    let pattern = RegexBuilder::new(&format!("^(?:{value})$"))
        .case_insensitive(true)
        .size_limit(MAX_PATTERN_BYTES)
        .build()
        .map_err(|_| format!("{value:?} is not a regular expression"))?;
    Ok(Clause { is_joined_by_or: is_or, is_negated, field, pattern })
}

/// Splits at blanks outside double quotes. Inside them, a backslash escapes the next character.
fn split_words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut is_quoted = false;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '"' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            '\\' if is_quoted => word.get_or_insert_default().extend(chars.next()),
            c if c.is_whitespace() && !is_quoted => words.extend(word.take()),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    if is_quoted { Err("unterminated double quote".into()) } else { Ok(words) }
}

impl Clause {
    fn matches(&self, object: &Value) -> bool {
        match value_at_path(object, &self.field) {
            None | Some(Value::Null) => false,
            Some(Value::String(text)) => self.pattern.is_match(text),
            Some(Value::Array(items)) => items.iter().any(|i| i.as_str().is_some_and(|t| self.pattern.is_match(t))),
            Some(Value::Object(_)) => false,
            Some(other @ (Value::Bool(_) | Value::Number(_))) => self.pattern.is_match(&other.to_string()),
        }
    }
}

/// Finds the value at a path. Dots may separate fields or be part of a key.
fn value_at_path<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    let fields = object.as_object()?;
    if let Some(value) = fields.get(path) {
        return Some(value);
    }
    path.match_indices('.').find_map(|(offset, _)| value_at_path(fields.get(&path[..offset])?, &path[offset + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches_example(filter: &str) -> bool {
        let object = serde_json::json!({
            "name": "Web-1", "status": "Running", "type": "container", "ephemeral": false,
            "config": {"image.os": "ubuntu", "user.a b": "x"}, "profiles": ["default", "web"],
            "state": {"cpu": {"usage": 5}},
        });
        Filter::parse(filter).unwrap().matches(&object)
    }

    #[test]
    fn compares() {
        assert!(matches_example(""));
        assert!(matches_example("status eq running"));
        assert!(!matches_example("status eq run"));
        assert!(matches_example("status eq run.*"));
        assert!(matches_example("name eq (^web$|^web.*)"));
        assert!(matches_example("status ne stopped"));
        assert!(matches_example("not status eq stopped"));
        assert!(!matches_example("not status ne stopped"));
        assert!(matches_example("ephemeral eq false"));
        assert!(matches_example("profiles eq web"));
        assert!(matches_example("state.cpu.usage eq 5"));
    }

    #[test]
    fn joins_from_left_to_right() {
        assert!(matches_example("status eq running and type eq container"));
        assert!(!matches_example("status eq running and type eq virtual-machine"));
        assert!(matches_example("type eq virtual-machine or status eq running"));
        assert!(!matches_example("status eq running or type eq container and name eq x"));
    }

    #[test]
    fn reaches_into_objects() {
        assert!(matches_example("config.image.os eq ubuntu"));
        assert!(matches_example("\"config.user.a b\" eq x"));
        assert!(!matches_example("config.none eq x"));
        assert!(matches_example("config.none ne x"));
    }

    #[test]
    fn refuses_nonsense() {
        for bad in ["a", "a eq", "a is b", "a eq b c eq d", "a eq b and", "a eq \"b", "a eq (b", "not"] {
            let error = Filter::parse(bad).unwrap_err();
            assert!(matches!(error, Error::Invalid { ref field, .. } if field == "filter"), "{bad}: {error}");
        }
    }
}
