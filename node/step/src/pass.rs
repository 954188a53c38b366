//! Result of one pass over an instance or a volume.

use crate::error::StepError;

/// Result of a pass.
#[derive(Debug)]
pub enum Pass {
    /// Nothing is left to do.
    Done,
    /// Something was done: run another pass.
    Again,
    /// The pass is blocked by a problem that does not lie in the instance or volume itself, and must be retried later.
    RetryLater(StepError),
    /// The instance or volume does not exist on this member, and nothing is left of it on the host.
    Gone,
}
