//! Parses the results of OVSDB operations.

use serde::Deserialize;
use uuid::Uuid;

use crate::ovsdb::value::{Datum, Row};

/// The result of an operation.
#[derive(Debug, Clone, PartialEq)]
pub enum OpResult {
    /// The UUID of the inserted row.
    Inserted(Uuid),
    /// The number of matching rows.
    Count(u64),
    /// The selected rows.
    Rows(Vec<Row>),
    /// No result: the operation succeeded.
    Done,
}

impl OpResult {
    /// The UUID of the inserted row.
    pub fn inserted_uuid(&self) -> Option<Uuid> {
        match self {
            OpResult::Inserted(uuid) => Some(*uuid),
            OpResult::Count(_) | OpResult::Rows(_) | OpResult::Done => None,
        }
    }

    /// The selected rows; none for other operations.
    pub fn rows(&self) -> &[Row] {
        match self {
            OpResult::Rows(rows) => rows,
            OpResult::Inserted(_) | OpResult::Count(_) | OpResult::Done => &[],
        }
    }
}

/// The result of one operation in the server's format.
#[derive(Debug, Deserialize)]
pub(crate) struct Reply {
    uuid: Option<Datum>,
    count: Option<u64>,
    rows: Option<Vec<Row>>,
    pub(crate) error: Option<String>,
    pub(crate) details: Option<String>,
}

impl Reply {
    pub(crate) fn into_result(self) -> OpResult {
        match (self.uuid.as_ref().and_then(Datum::as_uuid), self.count, self.rows) {
            (Some(uuid), ..) => OpResult::Inserted(uuid),
            (None, Some(count), _) => OpResult::Count(count),
            (None, None, Some(rows)) => OpResult::Rows(rows),
            (None, None, None) => OpResult::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_parsed() {
        let read = |text: &str| serde_json::from_str::<Reply>(text).unwrap().into_result();
        assert_eq!(
            read(r#"{"uuid":["uuid","00000000-0000-0000-0000-000000000007"]}"#).inserted_uuid(),
            Some(Uuid::from_u128(7))
        );
        assert_eq!(read(r#"{"count":3}"#), OpResult::Count(3));
        assert_eq!(read(r#"{"rows":[{"a":1}]}"#).rows().len(), 1);
        assert_eq!(read("{}"), OpResult::Done);
    }
}
