//! Resources that a running virtual machine can keep after its limits were lowered.

use serde::{Deserialize, Serialize};

/// The largest memory and CPU limits that a guest has had since its start. Only the guest can give memory and CPUs
/// back, and it can take the memory again, so quotas count these amounts until it has stopped. The scheduler counts the
/// memory too: a live migration allocates all of it, on both members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retained {
    /// In bytes.
    pub memory: u64,
    pub cpus: u64,
    /// Number of the start that created the guest.
    pub start: u64,
}
