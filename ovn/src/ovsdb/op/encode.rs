//! Serializes OVSDB operations as JSON.

use serde::ser::{SerializeMap, SerializeTuple};
use serde::{Serialize, Serializer};

use super::{Condition, Function, Mutation, Mutator, Operation, Until};
use crate::ovsdb::value::{Datum, Name};

impl Function {
    fn symbol(self) -> &'static str {
        match self {
            Function::Less => "<",
            Function::LessOrEqual => "<=",
            Function::Equal => "==",
            Function::NotEqual => "!=",
            Function::GreaterOrEqual => ">=",
            Function::Greater => ">",
            Function::Includes => "includes",
            Function::Excludes => "excludes",
        }
    }
}

impl Mutator {
    fn symbol(self) -> &'static str {
        match self {
            Mutator::Add => "+=",
            Mutator::Subtract => "-=",
            Mutator::Multiply => "*=",
            Mutator::Divide => "/=",
            Mutator::Remainder => "%=",
            Mutator::Insert => "insert",
            Mutator::Delete => "delete",
        }
    }
}

impl Serialize for Condition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write_triple(serializer, &self.column, self.function.symbol(), &self.value)
    }
}

impl Serialize for Mutation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write_triple(serializer, &self.column, self.mutator.symbol(), &self.value)
    }
}

fn write_triple<S: Serializer>(serializer: S, column: &Name, symbol: &str, value: &Datum) -> Result<S::Ok, S::Error> {
    let mut parts = serializer.serialize_tuple(3)?;
    parts.serialize_element(column)?;
    parts.serialize_element(symbol)?;
    parts.serialize_element(value)?;
    parts.end()
}

impl Serialize for Operation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("op", self.name())?;
        if let Some(table) = self.table() {
            map.serialize_entry("table", table)?;
        }
        match self {
            Operation::Insert { row, uuid_name, .. } => {
                map.serialize_entry("row", row)?;
                if let Some(name) = uuid_name {
                    map.serialize_entry("uuid-name", name)?;
                }
            }
            Operation::Update { where_, row, .. } => {
                map.serialize_entry("where", where_)?;
                map.serialize_entry("row", row)?;
            }
            Operation::Mutate { where_, mutations, .. } => {
                map.serialize_entry("where", where_)?;
                map.serialize_entry("mutations", mutations)?;
            }
            Operation::Delete { where_, .. } => map.serialize_entry("where", where_)?,
            Operation::Wait { where_, columns, until, rows, timeout, .. } => {
                map.serialize_entry("where", where_)?;
                map.serialize_entry("columns", columns)?;
                map.serialize_entry("until", until.symbol())?;
                map.serialize_entry("rows", rows)?;
                map.serialize_entry("timeout", timeout)?;
            }
            Operation::Select { where_, columns, .. } => {
                map.serialize_entry("where", where_)?;
                if !columns.is_empty() {
                    map.serialize_entry("columns", columns)?;
                }
            }
            Operation::Comment(text) => map.serialize_entry("comment", text)?,
            Operation::Assert(lock) => map.serialize_entry("lock", lock)?,
            Operation::Abort => {}
        }
        map.end()
    }
}

impl Until {
    fn symbol(self) -> &'static str {
        match self {
            Until::Equal => "==",
            Until::Different => "!=",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use uuid::Uuid;

    use super::*;
    use crate::ovsdb::value::{Atom, Row};

    #[test]
    fn operations_match_the_rfc() {
        let row = Uuid::from_u128(7);
        let id = "00000000-0000-0000-0000-000000000007";
        let columns = || Row::from([("name".into(), "ls1".into())]);
        let all = [
            (
                Operation::insert_named("T", "r1", Row::from([("ports".into(), Atom::Named("p1".into()).into())])),
                json!({"op": "insert", "table": "T", "row": {"ports": ["named-uuid", "p1"]}, "uuid-name": "r1"}),
            ),
            (
                Operation::update("T", row, columns()),
                json!({"op": "update", "table": "T", "where": [["_uuid", "==", ["uuid", id]]], "row": {"name": "ls1"}}),
            ),
            (
                Operation::mutate("T", row, vec![Mutation::insert("ports", Datum::set(["a", "b"]))]),
                json!({"op": "mutate", "table": "T", "where": [["_uuid", "==", ["uuid", id]]],
                       "mutations": [["ports", "insert", ["set", ["a", "b"]]]]}),
            ),
            (
                Operation::require_values("T", row, columns()),
                json!({"op": "wait", "table": "T", "where": [["_uuid", "==", ["uuid", id]]], "columns": ["name"],
                       "until": "==", "rows": [{"name": "ls1"}], "timeout": 0}),
            ),
            (Operation::select("T", Vec::new(), &[]), json!({"op": "select", "table": "T", "where": []})),
            (Operation::Comment("x".into()), json!({"op": "comment", "comment": "x"})),
            (Operation::Assert("l".into()), json!({"op": "assert", "lock": "l"})),
            (Operation::Abort, json!({"op": "abort"})),
        ];
        for (operation, wanted) in all {
            assert_eq!(serde_json::to_value(&operation).unwrap(), wanted);
        }
    }
}
