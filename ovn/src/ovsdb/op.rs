//! The operations of an OVSDB transaction, and their results (RFC 7047, section 5.2).

mod encode;
mod result;

use uuid::Uuid;

use super::value::{Datum, Name, Row};

pub use result::OpResult;
pub(crate) use result::Reply;

/// One operation of a transaction. Either all operations of a transaction take effect, or none does.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Inserts a row. Columns that are not given get their default.
    Insert {
        table: Name,
        /// The column values.
        row: Row,
        /// The name by which other operations of this transaction refer to the row ([`super::value::Atom::Named`]):
        /// letters, digits and `_`, not starting with a digit.
        uuid_name: Option<String>,
    },
    /// Sets columns of all matching rows.
    Update {
        table: Name,
        /// The conditions that rows must meet.
        where_: Vec<Condition>,
        /// The new values.
        row: Row,
    },
    /// Changes columns of all matching rows, depending on their current values.
    Mutate {
        table: Name,
        /// The conditions that rows must meet.
        where_: Vec<Condition>,
        /// The changes, applied in this order.
        mutations: Vec<Mutation>,
    },
    /// Deletes all matching rows.
    Delete {
        table: Name,
        /// The conditions that rows must meet.
        where_: Vec<Condition>,
    },
    /// Fails the transaction (`timed out`) unless the matching rows are equal to, or different from, `rows`.
    Wait {
        table: Name,
        /// The conditions that rows must meet.
        where_: Vec<Condition>,
        /// The columns to compare.
        columns: Vec<Name>,
        /// The expected result.
        until: Until,
        /// The rows to compare with.
        rows: Vec<Row>,
        /// How long the server waits for the expected result, in milliseconds; 0 checks only once.
        timeout: u32,
    },
    /// Reads all matching rows.
    Select {
        table: Name,
        /// The conditions that rows must meet.
        where_: Vec<Condition>,
        /// The columns to read; empty for all.
        columns: Vec<Name>,
    },
    /// Adds a comment to the database's log.
    Comment(String),
    /// Fails the transaction (`not owner`) unless this connection holds the OVSDB lock of the given name.
    Assert(String),
    /// Fails the transaction.
    Abort,
}

/// The comparison that a `wait` operation waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// The rows are equal.
    Equal,
    /// The rows are different.
    Different,
}

/// A condition on one column. In a list, all must hold; an empty list matches every row.
#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    /// The column; the special column `_uuid` holds the UUID of the row.
    pub column: Name,
    pub function: Function,
    /// The value to compare with.
    pub value: Datum,
}

/// The comparison of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Function {
    Less,
    LessOrEqual,
    Equal,
    NotEqual,
    GreaterOrEqual,
    Greater,
    /// The column contains all elements of the value.
    Includes,
    /// The column contains no element of the value.
    Excludes,
}

/// A change to one column that depends on its current value.
#[derive(Debug, Clone, PartialEq)]
pub struct Mutation {
    pub column: Name,
    /// The kind of change.
    pub mutator: Mutator,
    /// The operand.
    pub value: Datum,
}

/// The kind of change of a mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Mutator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    /// Adds elements. In a map, existing keys keep their value: delete a key first to overwrite it.
    Insert,
    /// Removes elements. From a map, either pairs (given as a map) or keys (given as a set).
    Delete,
}

impl Operation {
    /// Inserts a row.
    pub fn insert(table: impl Into<Name>, row: Row) -> Self {
        Operation::Insert { table: table.into(), row, uuid_name: None }
    }

    /// Inserts a row that other operations of the transaction can refer to.
    pub fn insert_named(table: impl Into<Name>, uuid_name: impl Into<String>, row: Row) -> Self {
        Operation::Insert { table: table.into(), row, uuid_name: Some(uuid_name.into()) }
    }

    /// Sets columns of one row.
    pub fn update(table: impl Into<Name>, row: Uuid, columns: Row) -> Self {
        Operation::Update { table: table.into(), where_: vec![Condition::has_uuid(row)], row: columns }
    }

    /// Changes columns of one row.
    pub fn mutate(table: impl Into<Name>, row: Uuid, mutations: Vec<Mutation>) -> Self {
        Operation::Mutate { table: table.into(), where_: vec![Condition::has_uuid(row)], mutations }
    }

    /// Deletes one row.
    pub fn delete(table: impl Into<Name>, row: Uuid) -> Self {
        Operation::Delete { table: table.into(), where_: vec![Condition::has_uuid(row)] }
    }

    /// Reads rows.
    pub fn select(table: impl Into<Name>, where_: Vec<Condition>, columns: &[&str]) -> Self {
        Operation::Select { table: table.into(), where_, columns: columns.iter().map(|c| (*c).into()).collect() }
    }

    /// Fails the transaction unless the row has these values.
    pub fn require_values(table: impl Into<Name>, row: Uuid, columns: Row) -> Self {
        Operation::Wait {
            table: table.into(),
            where_: vec![Condition::has_uuid(row)],
            columns: columns.keys().cloned().collect(),
            until: Until::Equal,
            rows: vec![columns],
            timeout: 0,
        }
    }

    /// The operation's name in the protocol.
    pub fn name(&self) -> &'static str {
        match self {
            Operation::Insert { .. } => "insert",
            Operation::Update { .. } => "update",
            Operation::Mutate { .. } => "mutate",
            Operation::Delete { .. } => "delete",
            Operation::Wait { .. } => "wait",
            Operation::Select { .. } => "select",
            Operation::Comment(_) => "comment",
            Operation::Assert(_) => "assert",
            Operation::Abort => "abort",
        }
    }

    /// The table that the operation refers to.
    pub fn table(&self) -> Option<&Name> {
        match self {
            Operation::Insert { table, .. }
            | Operation::Update { table, .. }
            | Operation::Mutate { table, .. }
            | Operation::Delete { table, .. }
            | Operation::Wait { table, .. }
            | Operation::Select { table, .. } => Some(table),
            Operation::Comment(_) | Operation::Assert(_) | Operation::Abort => None,
        }
    }
}

impl Condition {
    /// The column has exactly this value.
    pub fn equal(column: impl Into<Name>, value: impl Into<Datum>) -> Self {
        Condition { column: column.into(), function: Function::Equal, value: value.into() }
    }

    /// The column contains this value.
    pub fn includes(column: impl Into<Name>, value: impl Into<Datum>) -> Self {
        Condition { column: column.into(), function: Function::Includes, value: value.into() }
    }

    /// The row has this UUID.
    pub fn has_uuid(row: Uuid) -> Self {
        Self::equal("_uuid", row)
    }
}

impl Mutation {
    /// Adds elements.
    pub fn insert(column: impl Into<Name>, value: impl Into<Datum>) -> Self {
        Mutation { column: column.into(), mutator: Mutator::Insert, value: value.into() }
    }

    /// Removes elements. From a map, either pairs (given as a map) or keys (given as a set).
    pub fn delete(column: impl Into<Name>, value: impl Into<Datum>) -> Self {
        Mutation { column: column.into(), mutator: Mutator::Delete, value: value.into() }
    }
}
