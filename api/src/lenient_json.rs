//! Lenient JSON parsing, compatible with Go's decoder. LXD and Incus use that decoder, and clients rely on it: field
//! names match in any case (.NET clients write `Config`), unknown fields are ignored, and `null` is an empty value. Map
//! keys are user data and stay unchanged.

use std::cell::RefCell;
use std::rc::Rc;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Map, Value};

/// Reads an object. An error comes with the path of the bad value, such as `config.limits.cpu`; the path of the object
/// itself is empty.
pub(crate) fn read<T: DeserializeOwned>(value: Value) -> Result<T, (String, Error)> {
    let error_path = RefCell::default();
    T::deserialize(LenientValue { value, path: None, error_path: &error_path }).map_err(|error| {
        let mut names = Vec::new();
        let mut next_segment: Option<Rc<PathSegment>> = error_path.take();
        while let Some(segment) = next_segment {
            names.push(segment.name.clone());
            next_segment = segment.parent.clone();
        }
        names.reverse();
        (names.join("."), error)
    })
}

/// One segment of a path: a field or a map key. Children refer to their parent, so long names are not copied.
struct PathSegment {
    name: String,
    parent: Option<Rc<PathSegment>>,
}

/// JSON value to deserialise leniently.
struct LenientValue<'a> {
    value: Value,
    path: Option<Rc<PathSegment>>,
    /// Path of the innermost value that failed to parse.
    error_path: &'a RefCell<Option<Rc<PathSegment>>>,
}

impl<'de> IntoDeserializer<'de, Error> for LenientValue<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl LenientValue<'_> {
    /// Replaces a `null` value with `empty_value`.
    fn or_if_null(self, empty_value: impl Into<Value>) -> Self {
        if self.value.is_null() { Self { value: empty_value.into(), ..self } } else { self }
    }
}

/// Records the path of an error, unless the path of a nested value is already recorded.
fn record_error_path<T>(
    result: Result<T, Error>,
    path: Option<Rc<PathSegment>>,
    error_path: &RefCell<Option<Rc<PathSegment>>>,
) -> Result<T, Error> {
    if result.is_err() && error_path.borrow().is_none() {
        error_path.replace(path);
    }
    result
}

/// Renames fields that differ from an expected name only in case. An exact match takes precedence.
fn normalize_field_case(object: Value, fields: &[&str]) -> Value {
    let Value::Object(mut entries) = object else { return object };
    let unknown_names: Vec<String> = entries.keys().filter(|name| !fields.contains(&name.as_str())).cloned().collect();
    for name in unknown_names {
        let expected_name =
            fields.iter().find(|field| field.eq_ignore_ascii_case(&name) && !entries.contains_key(**field));
        if let Some(expected_name) = expected_name
            && let Some(value) = entries.remove(&name)
        {
            entries.insert((*expected_name).to_owned(), value);
        }
    }
    Value::Object(entries)
}

macro_rules! null_is_empty {
    ($($method:ident: $empty:expr;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.or_if_null($empty).deserialize_any(visitor)
        })*
    };
}

impl<'de> Deserializer<'de> for LenientValue<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Self { value, path: value_path, error_path } = self;
        let child_path = |name: &String| Some(Rc::new(PathSegment { name: name.clone(), parent: value_path.clone() }));
        let result = match value {
            Value::Array(elements) => {
                let items =
                    elements.into_iter().map(|value| LenientValue { value, path: value_path.clone(), error_path });
                visitor.visit_seq(SeqDeserializer::new(items))
            }
            Value::Object(entries) => {
                let fields = entries.into_iter().map(|(name, value)| {
                    let value_path = child_path(&name);
                    (name, LenientValue { value, path: value_path, error_path })
                });
                visitor.visit_map(MapDeserializer::new(fields))
            }
            scalar @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                scalar.deserialize_any(visitor)
            }
        };
        record_error_path(result, value_path, error_path)
    }

    null_is_empty! {
        deserialize_bool: false;
        deserialize_i64: 0;
        deserialize_i32: 0;
        deserialize_u64: 0;
        deserialize_u32: 0;
        deserialize_u16: 0;
        deserialize_str: "";
        deserialize_string: "";
        deserialize_seq: Value::Array(Vec::new());
        deserialize_map: Map::new();
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let object = self.or_if_null(Map::new());
        LenientValue { value: normalize_field_case(object.value, fields), ..object }.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        record_error_path(self.value.deserialize_enum(name, variants, visitor), self.path, self.error_path)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i128 u8 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}
