//! What recording a request takes besides the log itself.

pub mod caller;
pub mod changes;
pub mod rate;
pub mod scrub;
