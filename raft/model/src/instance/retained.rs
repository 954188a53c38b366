//! Resources that a running virtual machine can keep after its limits were lowered.

use serde::{Deserialize, Serialize};

/// The largest memory and CPU limits that a guest has had since its start.
///
/// Lowering a limit only asks the guest to release memory or CPUs. The guest can refuse, and it can take released
/// memory back later. Project quotas therefore count these amounts until the guest has stopped. The scheduler also
/// counts this amount of memory, because a live migration allocates all of it on both members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retained {
    /// In bytes.
    #[serde(rename = "memory")]
    pub memory_bytes: u64,
    pub cpus: u64,
    /// The instance's count of starts (`Run::start_number`) when the guest was started.
    #[serde(rename = "start")]
    pub start_number: u64,
}
