//! Helpers for the audit record of a request. They describe the caller (`caller`), find the keys that the request
//! changes (`changes`), limit the rate of a tenant's audited requests (`rate`), and remove submitted values from error
//! texts (`scrub`).

pub mod caller;
pub mod changes;
pub mod rate;
pub mod scrub;
