//! Database schemas (RFC 7047, section 3.2), as far as a client needs them: which columns exist, their defaults
//! (updates omit default values), and which hold at most one value (updates send the new value of these, not a
//! difference).

use std::collections::BTreeMap;

use serde::Deserialize;
use uuid::Uuid;

use super::value::{Atom, Datum, Name};

/// The schema of a database.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Schema {
    /// The database's name.
    pub name: String,
    /// The version, like `7.0.0`.
    #[serde(default)]
    pub version: String,
    tables: BTreeMap<Name, Table>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
struct Table {
    columns: BTreeMap<Name, Column>,
}

/// A column's type.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Column {
    #[serde(rename = "type")]
    kind: Kind,
}

/// The `<type>` of RFC 7047: an atomic type, or a set or map with limits on its number of elements.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
enum Kind {
    Scalar(Base),
    Full {
        key: Key,
        value: Option<Key>,
        #[serde(default = "default_min")]
        min: u64,
        #[serde(default)]
        max: Max,
    },
}

/// The maximum number of elements of a column.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
enum Max {
    Number(u64),
    /// The string `unlimited`.
    Word(String),
}

impl Default for Max {
    fn default() -> Self {
        Max::Number(1)
    }
}

fn default_min() -> u64 {
    1
}

/// The type of a column's keys or values (`<base-type>` in RFC 7047).
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
enum Key {
    Plain(Base),
    Full {
        #[serde(rename = "type")]
        base: Base,
    },
}

/// The `<atomic-type>` of RFC 7047.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Base {
    Integer,
    Real,
    Boolean,
    String,
    Uuid,
}

impl Schema {
    /// A column, if it exists.
    pub fn column(&self, table: &str, column: &str) -> Option<&Column> {
        self.tables.get(table)?.columns.get(column)
    }

    /// Whether the table exists.
    pub fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// The names of a table's columns.
    pub fn columns(&self, table: &str) -> impl Iterator<Item = &Name> {
        self.tables.get(table).into_iter().flat_map(|t| t.columns.keys())
    }

    /// The missing tables and columns, as `Table` or `Table.column`. `required_columns` lists tables with their
    /// columns.
    pub fn missing_columns<'a>(
        &self,
        required_columns: impl IntoIterator<Item = &'a (Name, Vec<Name>)>,
    ) -> Vec<String> {
        let mut missing_names = Vec::new();
        for (table, columns) in required_columns {
            match self.tables.get(table) {
                None => missing_names.push(table.to_string()),
                Some(table_schema) => missing_names.extend(
                    columns.iter().filter(|c| !table_schema.columns.contains_key(*c)).map(|c| format!("{table}.{c}")),
                ),
            }
        }
        missing_names
    }
}

impl Column {
    /// The value of a column that was not set.
    pub fn default_value(&self) -> Datum {
        match &self.kind {
            Kind::Scalar(base) => base.default_value().into(),
            Kind::Full { key, value: None, min, .. } => match min {
                0 => Datum::empty(),
                _ => key.base().default_value().into(),
            },
            Kind::Full { key, value: Some(value), min, .. } => match min {
                0 => Datum::Map(BTreeMap::new()),
                _ => Datum::map([(key.base().default_value(), value.base().default_value())]),
            },
        }
    }

    /// Whether the column holds at most one value. Updates then send its new value instead of a difference.
    pub fn holds_at_most_one_value(&self) -> bool {
        match &self.kind {
            Kind::Scalar(_) => true,
            Kind::Full { max, .. } => *max == Max::Number(1),
        }
    }
}

impl Key {
    fn base(&self) -> Base {
        match self {
            Key::Plain(base) | Key::Full { base } => *base,
        }
    }
}

impl Base {
    fn default_value(self) -> Atom {
        match self {
            Base::Integer | Base::Real => Atom::Integer(0),
            Base::Boolean => Atom::Boolean(false),
            Base::String => Atom::String(String::new()),
            Base::Uuid => Atom::Uuid(Uuid::nil()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{"name": "D", "version": "1.0.0", "cksum": "1 2", "tables": {"T": {"isRoot": true, "columns": {
        "name": {"type": "string"},
        "up": {"type": {"key": "boolean", "min": 0, "max": 1}},
        "number": {"type": {"key": {"type": "integer", "minInteger": 0}}},
        "kind": {"type": {"key": {"type": "string", "enum": ["set", ["a", "b"]]}}, "ephemeral": true},
        "ports": {"type": {"key": {"type": "uuid", "refTable": "T"}, "min": 0, "max": "unlimited"}},
        "ids": {"type": {"key": "string", "value": "string", "min": 0, "max": "unlimited"}}}}}}"#;

    #[test]
    fn columns_are_parsed() {
        let schema: Schema = serde_json::from_str(TEXT).unwrap();
        let default = |name| schema.column("T", name).unwrap().default_value();
        let single = |name| schema.column("T", name).unwrap().holds_at_most_one_value();
        assert_eq!(default("name"), "".into());
        assert_eq!(default("up"), Datum::empty());
        assert_eq!(default("number"), 0.into());
        assert_eq!(default("kind"), "".into());
        assert_eq!(default("ports"), Datum::empty());
        assert_eq!(default("ids"), Datum::Map(BTreeMap::new()));
        assert!(single("name") && single("number") && single("kind") && single("up"));
        assert!(!single("ports") && !single("ids"));
        let required_columns = [("T".into(), vec!["name".into(), "other".into()]), ("U".into(), Vec::new())];
        assert_eq!(schema.missing_columns(&required_columns), ["T.other", "U"]);
    }
}
