//! The part of the northbound database that Basalt writes: its tables and columns, the desired rows, identified by keys
//! that Basalt assigns, and Basalt's actual rows in a database.

pub mod actual;
pub mod rows;
pub mod table;

pub use actual::ActualRows;
pub use rows::{Row, RowId, Rows, Value};
pub use table::{Column, Kind, RefType, Table};
