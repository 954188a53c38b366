//! Helpers for recording a request: caller, changed keys, rate limit, and removal of values from errors.

pub mod caller;
pub mod changes;
pub mod rate;
pub mod scrub;
