//! The part of the northbound database that we write: tables and columns, desired rows by keys of our own, and our
//! actual rows in a database.

pub mod actual;
pub mod rows;
pub mod table;

pub use actual::ActualRows;
pub use rows::{Row, RowId, Rows, Value};
pub use table::{Column, Kind, RefType, Table};
