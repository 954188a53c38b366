//! Resources that a running virtual machine can keep after its limits were lowered.

use serde::{Deserialize, Serialize};

/// The largest memory and CPU limits that a guest has had since its start. Only the guest can release memory and CPUs,
/// and it can reclaim the memory, so quotas count these amounts until the guest has stopped. The scheduler counts the
/// memory too: a live migration allocates all of it, on both members.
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
