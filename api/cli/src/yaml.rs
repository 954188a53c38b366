//! Reads YAML and JSON files that people write.
//!
//! An unknown field is an error: if a misspelt field were ignored, the intended field would be emptied. Read-only
//! fields are accepted, so that the output of a `basalt ... show` command is valid input. A number is read as text
//! where text is expected, and an empty value as an empty text, list or map. Errors include the line and the path of
//! the field.
//!
//! `ValueDeserializer` wraps the YAML deserializer, and so learns the field names of each target type.

use std::cell::{Cell, RefCell};
use std::fmt;

use anyhow::{Result, anyhow, bail};
use serde::de::value::{MapDeserializer, SeqDeserializer, StringDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{Error, MessageFormatter, UserMessageFormatter};

/// The field names of a type.
type FieldNames = &'static [&'static str];

/// Reads an object of type `T`. `full_object` is the complete object as `show` prints it. The fields that `full_object`
/// has and `T` lacks are read-only: they are accepted, but ignored.
pub(crate) fn read<T: DeserializeOwned>(text: &str, full_object: &Value) -> Result<T> {
    let text = without_empty_documents(text);
    let state = ParseState::default();
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    let object = serde_saphyr::with_deserializer_from_str_with_options(text, options, |inner| {
        T::deserialize(ValueDeserializer { inner, position: Position { state: &state, full_object } })
    });
    if is_blank(text) || state.is_null.get() {
        bail!("the input is empty; nothing was changed");
    }
    let object = object.map_err(|error| anyhow!(format_error(&error, &state.path.borrow())))?;
    match (state.first_field.into_inner(), state.has_writable_field.get()) {
        (Some(name), false) => {
            bail!("{name:?} is not a writable field, and there is no other one; nothing was changed")
        }
        _ => Ok(object),
    }
}

/// Removes document markers at the end, which the parser would count as further documents.
fn without_empty_documents(mut text: &str) -> &str {
    while let Some((earlier_documents, _)) =
        text.rsplit_once("\n---").filter(|(_, last_document)| is_blank(last_document))
    {
        text = text.split_at(earlier_documents.len() + 1).0;
    }
    text
}

fn is_blank(text: &str) -> bool {
    text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#') || line == "---")
}

/// Returns the field names that users may write. Capitalized names are only aliases for API clients that send them.
fn documented_names(names: &[&'static str]) -> impl Iterator<Item = &'static str> {
    names.iter().copied().filter(|name| !name.starts_with(char::is_uppercase))
}

/// State that is collected during deserialization, for error messages.
#[derive(Default)]
struct ParseState {
    /// Names of the fields that lead to the current value. After an error, they lead to the invalid value.
    path: RefCell<Vec<String>>,
    /// The first top-level field in the document, if the object is a struct.
    first_field: RefCell<Option<String>>,
    /// Whether the document has a writable top-level field.
    has_writable_field: Cell<bool>,
    /// Whether the whole document is null.
    is_null: Cell<bool>,
}

/// A position in the document, and the value that `show` prints at that position.
#[derive(Clone, Copy)]
struct Position<'a> {
    state: &'a ParseState,
    full_object: &'a Value,
}

impl<'a> Position<'a> {
    fn field(self, name: &str) -> Self {
        Self { full_object: self.full_object.get(name).unwrap_or(&Value::Null), ..self }
    }

    /// Returns the position of a list's items. All items have the same fields, so the first item in `full_object` is
    /// used for each of them.
    fn item(self) -> Self {
        Self { full_object: self.full_object.get(0).unwrap_or(&Value::Null), ..self }
    }

    fn check_field_name<E: serde::de::Error>(self, name: &str, names: FieldNames) -> Result<(), E> {
        let is_known = documented_names(names).any(|field_name| field_name == name);
        if self.state.path.borrow().is_empty() {
            self.state.first_field.borrow_mut().get_or_insert_with(|| name.to_owned());
            self.state.has_writable_field.set(self.state.has_writable_field.get() || is_known);
        }
        if is_known || self.full_object.get(name).is_some() { Ok(()) } else { Err(E::unknown_field(name, names)) }
    }
}

/// The deserializer of one value in the document.
struct ValueDeserializer<'a, D> {
    inner: D,
    position: Position<'a>,
}

/// The kind of value that the target type expects.
#[derive(Clone, Copy)]
enum ValueKind {
    Text,
    List,
    /// A map with arbitrary keys.
    Map,
    /// A struct with these fields.
    Fields(FieldNames),
    /// An `Option`.
    Optional,
}

impl<'a, D> ValueDeserializer<'a, D> {
    /// Deserializes the value as an option, because the parser refuses an empty value otherwise.
    fn visit<'de, V: Visitor<'de>>(self, expected_kind: ValueKind, visitor: V) -> Result<V::Value, D::Error>
    where
        D: Deserializer<'de>,
    {
        self.inner.deserialize_option(Wrapper { visitor, position: self.position, expected_kind })
    }
}

macro_rules! forward {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method(visitor)
        })*
    };
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for ValueDeserializer<'_, D> {
    type Error = D::Error;

    forward! {
        deserialize_any deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_i128 deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64 deserialize_char deserialize_bytes deserialize_byte_buf deserialize_unit
        deserialize_identifier deserialize_ignored_any
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::Text, visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::Text, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::Optional, visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::List, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _length: usize, visitor: V) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::List, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::Map, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: FieldNames,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::Fields(fields), visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_unit_struct(name, visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _length: usize,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.visit(ValueKind::List, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: FieldNames,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_enum(name, variants, visitor)
    }
}

/// Wraps a `Visitor`, `SeqAccess` or `MapAccess` (in `visitor`), so that nested values are also read through
/// [`ValueDeserializer`].
struct Wrapper<'a, V> {
    visitor: V,
    position: Position<'a>,
    expected_kind: ValueKind,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Wrapper<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    fn visit_none<E: serde::de::Error>(self) -> Result<V::Value, E> {
        if self.position.state.path.borrow().is_empty() {
            self.position.state.is_null.set(true);
        }
        match self.expected_kind {
            ValueKind::Text => self.visitor.visit_str(""),
            ValueKind::List => self.visitor.visit_seq(SeqDeserializer::<_, E>::new(std::iter::empty::<()>())),
            ValueKind::Map | ValueKind::Fields(_) => {
                self.visitor.visit_map(MapDeserializer::<_, E>::new(std::iter::empty::<((), ())>()))
            }
            ValueKind::Optional => self.visitor.visit_none(),
        }
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        match self.expected_kind {
            ValueKind::Text => inner.deserialize_string(self.visitor),
            ValueKind::List => inner.deserialize_seq(self),
            ValueKind::Map | ValueKind::Fields(_) => inner.deserialize_map(self),
            ValueKind::Optional => self.visitor.visit_some(ValueDeserializer { inner, position: self.position }),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_seq(Wrapper { visitor: items, position: self.position, expected_kind: self.expected_kind })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_map(Wrapper { visitor: fields, position: self.position, expected_kind: self.expected_kind })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Wrapper<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.visitor.next_element_seed(ValueSeed { seed, position: self.position.item() })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Wrapper<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let names = match self.expected_kind {
            ValueKind::Fields(names) => Some(names),
            ValueKind::Text | ValueKind::List | ValueKind::Map | ValueKind::Optional => None,
        };
        let Some(name) = self.visitor.next_key_seed(FieldNameSeed { position: self.position, names })? else {
            return Ok(None);
        };
        self.position.state.path.borrow_mut().push(name.clone());
        seed.deserialize(StringDeserializer::new(name)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let name = self.position.state.path.borrow().last().cloned().unwrap_or_default();
        let value = self.visitor.next_value_seed(ValueSeed { seed, position: self.position.field(&name) })?;
        self.position.state.path.borrow_mut().pop();
        Ok(value)
    }
}

/// Reads the name of a field. An unknown name is refused here, while the parser is at that name, so that the error has
/// the name's line number.
struct FieldNameSeed<'a> {
    position: Position<'a>,
    /// The fields of the struct, or `None` for a map, which may have any keys.
    names: Option<FieldNames>,
}

impl<'de> DeserializeSeed<'de> for FieldNameSeed<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for FieldNameSeed<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: serde::de::Error>(self, name: &str) -> Result<String, E> {
        self.names.map_or(Ok(()), |names| self.position.check_field_name(name, names))?;
        Ok(name.to_owned())
    }
}

struct ValueSeed<'a, S> {
    seed: S,
    position: Position<'a>,
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for ValueSeed<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        self.seed.deserialize(ValueDeserializer { inner, position: self.position })
    }
}

/// Formats an error with its line, field and expected value. `path` leads to the bad value, or to the map with the
/// unknown field.
fn format_error(error: &Error, path: &[String]) -> String {
    let error = error.without_snippet();
    let message = match unwrap_alias_error(error) {
        Error::SerdeUnknownField { field, expected, .. } => {
            let parent_suffix = if path.is_empty() { String::new() } else { format!(" in {}", path.join(".")) };
            let lowercase_name = field.to_lowercase();
            let advice = match expected.iter().find(|name| **name == lowercase_name) {
                Some(intended_name) => format!("write {intended_name}"),
                None => format!("known fields: {}", documented_names(expected).collect::<Vec<_>>().join(", ")),
            };
            return with_line(error, &format!("unknown field {field:?}{parent_suffix} ({advice})"));
        }
        Error::Unexpected { expected: "mapping start", .. } => "must have the form KEY: VALUE".to_owned(),
        Error::Unexpected { expected: "sequence start", .. } => "must be a list".to_owned(),
        Error::Unexpected { expected: "scalar" | "string scalar", .. } => {
            "must be a single value, not a list or group".to_owned()
        }
        Error::InvalidScalar { ty: "boolean", .. } => "must be true or false".to_owned(),
        Error::InvalidScalar { .. } => "must be a whole number".to_owned(),
        Error::DuplicateMappingKey { key, .. } => {
            format!("{} is given twice", key.as_ref().map_or_else(|| "a field".to_owned(), |key| format!("{key:?}")))
        }
        other => UserMessageFormatter.format_message(other).into_owned(),
    };
    if path.is_empty() {
        with_line(error, &message)
    } else {
        with_line(error, &format!("{}: {message}", path.join(".")))
    }
}

/// Returns the underlying error if it occurred in the value of a YAML alias (`*NAME`).
fn unwrap_alias_error(error: &Error) -> &Error {
    if let Error::AliasError { error, .. } = error { error.without_snippet() } else { error }
}

fn with_line(error: &Error, message: &str) -> String {
    error.location().map_or_else(|| message.to_owned(), |position| format!("line {}: {message}", position.line()))
}

#[cfg(test)]
mod tests {
    use basalt_types::Map;
    use basalt_types::acl::Acl;
    use basalt_types::profile::{Profile, Put};
    use serde_json::json;

    use super::*;

    fn read_error_message<T: DeserializeOwned + fmt::Debug>(text: &str) -> String {
        let shown = json!({"name": "p", "used_by": []});
        read::<T>(text, &shown).unwrap_err().to_string()
    }

    #[test]
    fn unknown_fields_are_refused_with_their_line() {
        assert_eq!(
            read_error_message::<Put>("description: d\nConfig:\n  a: b\n"),
            "line 2: unknown field \"Config\" (write config)"
        );
        let nested = read_error_message::<Acl>("ingress:\n- action: allow\n  destnation: 10.0.0.1\n");
        assert!(
            nested.starts_with("line 3: unknown field \"destnation\" in ingress (known fields: action, "),
            "{nested}"
        );
        let empty = read_error_message::<Acl>("ingress:\n- action: allow\n  destnation:\n");
        assert!(empty.starts_with("line 3: unknown field \"destnation\""), "{empty}");
    }

    #[test]
    fn numbers_and_booleans_may_be_quoted() {
        let values: (u16, bool) = read(r#"["8443", 'true']"#, &Value::Null).unwrap();
        assert_eq!(values, (8443, true));
    }

    #[test]
    fn only_empty_documents_may_follow() {
        let put: Put = read("---\ndescription: |\n  a\n  ---\n---\n# end\n\n---", &Value::Null).unwrap();
        assert_eq!(put.description.as_deref(), Some("a\n---\n"));
        assert!(read_error_message::<Put>("description: a\n---\ndescription: b\n---\n").contains("document"));
    }

    #[test]
    fn read_only_fields_are_accepted_beside_others() {
        let shown = json!({"name": "p", "used_by": [], "ingress": [{"id": 1}]});
        let put: Put = read("description: d\nused_by: [x, {y: z}]\nname: p\n", &shown).unwrap();
        assert_eq!(put, Put { description: Some("d".into()), ..Put::default() });
        let acl: Acl = read("ingress: [{action: drop}, {action: allow, id: 7}]", &shown).unwrap();
        assert_eq!(acl.ingress[1].action, "allow");
        assert!(read_error_message::<Put>("name: p").contains("\"name\" is not a writable field"));
    }

    #[test]
    fn an_empty_document_is_refused() {
        for nothing in ["", "\n", "# a comment\n", "---\n", "null", "~"] {
            assert_eq!(read_error_message::<Put>(nothing), "the input is empty; nothing was changed", "{nothing:?}");
            assert_eq!(read_error_message::<Map>(nothing), "the input is empty; nothing was changed", "{nothing:?}");
        }
    }

    #[test]
    fn values_are_text_as_written() {
        let text =
            "config:\n  limits.cpu: 2\n  user.v: 22.10\n  user.s: 0420\n  user.y: yes\n  user.none:\n  user.n: ~\n";
        let put: Put = read(text, &Value::Null).unwrap();
        let pairs = [("limits.cpu", "2"), ("user.v", "22.10"), ("user.s", "0420"), ("user.y", "yes")];
        let wanted: Map = pairs.into_iter().chain([("user.none", ""), ("user.n", "")]).map(owned).collect();
        assert_eq!(put.config, Some(wanted));
        let profile: Profile = read("name: p\nconfig:\ndevices:\n  root:\nused_by:\n", &Value::Null).unwrap();
        assert_eq!((profile.config, profile.devices["root"].clone()), (Map::new(), Map::new()));
    }

    fn owned((key, value): (&str, &str)) -> (String, String) {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn errors_say_what_is_expected_in_plain_words() {
        let cases = [
            ("config: x", "line 1: config: must have the form KEY: VALUE"),
            ("config:\n  a: [1]", "line 2: config.a: must be a single value, not a list or group"),
            ("used_by: x", "line 1: used_by: must be a list"),
            ("config:\n  a: 1\n  a: 2", "line 3: config: \"a\" is given twice"),
            ("- a", "line 1: must have the form KEY: VALUE"),
            ("config: &a {b: c}\ndescription: *a", "line 2: description: must be a single value, not a list or group"),
        ];
        for (text, expected) in cases {
            let message = read::<Profile>(text, &Value::Null).unwrap_err().to_string();
            assert_eq!(message, expected, "{text:?}");
        }
        let error_for = |text| read::<basalt_types::instance::Put>(text, &Value::Null).unwrap_err().to_string();
        assert_eq!(error_for("ephemeral: perhaps"), "line 1: ephemeral: must be true or false");
        let message = error_for("confg: {}");
        assert!(message.contains("(known fields: architecture, config, devices, "), "{message}");
    }
}
