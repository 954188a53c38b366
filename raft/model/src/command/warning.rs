//! Commands that change warnings.

use serde::{Deserialize, Serialize};

use crate::warning::WarningKey;
use crate::{Timestamp, WarningId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WarningCommand {
    /// Records a problem. `cause` identifies the problem by its kind and the affected object. `id` is used only if
    /// there is no warning about this problem yet.
    Raise {
        id: WarningId,
        cause: WarningKey,
        message: String,
        at: Timestamp,
    },
    /// Resolves a warning whose problem is gone.
    Resolve {
        id: WarningId,
        at: Timestamp,
    },
    /// A user has acknowledged the warning, or marked it as new again.
    SetStatus {
        id: WarningId,
        status: crate::warning::Status,
    },
    Remove(WarningId),
}
