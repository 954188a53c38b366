//! Result of one pass over an instance or a volume.

use crate::error::StepError;

/// Result of a pass.
#[derive(Debug)]
pub enum Pass {
    /// Nothing is left to do.
    Done,
    /// Something was done: run another pass.
    Again,
    /// A problem that is not the object's fault blocks the pass: retry later.
    RetryLater(StepError),
    /// The object does not exist here, and nothing is left of it.
    Gone,
}
