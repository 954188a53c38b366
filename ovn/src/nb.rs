//! The part of OVN's northbound database that Basalt writes.
//!
//! - [`table`] lists the tables and columns. `Kind` is the type of a column.
//! - [`rows`] represents the desired rows. Each is identified by a key that Basalt assigns.
//! - [`actual`] represents the rows of Basalt that a database currently contains.

pub mod actual;
pub mod rows;
pub mod table;

pub use actual::ActualRows;
pub use rows::{Row, RowId, Rows, Value};
pub use table::{Column, Kind, RefType, Table};
