//! Size and use of a pool or a disk.

/// Size of a pool or a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Total number of bytes.
    pub total: u64,
    /// Number of bytes in use.
    pub used: u64,
}
