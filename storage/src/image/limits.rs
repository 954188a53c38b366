//! Limits for the content of an image, so that no upload can fill a disk or the agent's memory.

/// Limits for what is unpacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Total size of all files in bytes, without holes. A pool lowers this limit to its free space minus the reserve.
    pub bytes: u64,
    /// Maximum number of unpacked bytes per compressed byte, once `ratio_floor` is exceeded.
    pub ratio: u64,
    /// Unpacked bytes up to which the ratio is not checked: a small image may hold a swap file or an empty database,
    /// whose zeros compress a thousandfold.
    pub ratio_floor: u64,
    /// Number of entries.
    pub entries: u64,
    /// Depth of nested directories.
    pub depth: usize,
    /// Length of a path in bytes.
    pub path_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { bytes: u64::MAX, ratio: 100, ratio_floor: 4 << 30, entries: 2_000_000, depth: 128, path_bytes: 4095 }
    }
}

impl Limits {
    /// Bytes that an archive of `compressed_bytes` may unpack to.
    pub fn allowed_bytes(&self, compressed_bytes: u64) -> u64 {
        self.bytes.min(compressed_bytes.saturating_mul(self.ratio).max(self.ratio_floor))
    }
}
