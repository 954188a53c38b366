//! The sources of records: requests, operations, and what the cluster does by itself.

// Records from the events of this member.
pub(crate) mod events;
// Joins the end of an operation with the request that started it.
pub(crate) mod operations;
// Records that a project has reached a limit.
pub(crate) mod quota;
// Combines repeated refused requests into summary records.
pub(crate) mod refusals;
