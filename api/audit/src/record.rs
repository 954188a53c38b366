//! The sources of audit records: API requests, operations, and actions that the cluster takes without a request.

// Creates audit records from the events of this member.
pub(crate) mod events;
// Matches the result of an operation with the request that started the operation.
pub(crate) mod operations;
// Records that a project has reached a limit.
pub(crate) mod quota;
// Combines repeated refused requests into summary records.
pub(crate) mod refusals;
