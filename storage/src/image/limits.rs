//! Limits for the content of an image, so that no upload can fill a disk or the agent's memory.

/// Limits for what is unpacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Total size of all files in bytes, without holes. A pool lowers this limit to its free space minus the reserve.
    pub max_bytes: u64,
    /// Maximum number of unpacked bytes per compressed byte, once `ratio_exempt_bytes` is exceeded.
    pub max_compression_ratio: u64,
    /// Unpacked bytes up to which the ratio is not checked: a small image may hold a swap file or an empty database,
    /// whose zeros compress a thousandfold.
    pub ratio_exempt_bytes: u64,
    /// Number of entries.
    pub max_entries: u64,
    /// Depth of nested directories.
    pub max_depth: usize,
    /// Length of a path in bytes.
    pub max_path_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_bytes: u64::MAX,
            max_compression_ratio: 100,
            ratio_exempt_bytes: 4 << 30,
            max_entries: 2_000_000,
            max_depth: 128,
            max_path_bytes: 4095,
        }
    }
}

impl Limits {
    /// Bytes that an archive of `compressed_bytes` may unpack to.
    pub fn allowed_bytes(&self, compressed_bytes: u64) -> u64 {
        self.max_bytes.min(compressed_bytes.saturating_mul(self.max_compression_ratio).max(self.ratio_exempt_bytes))
    }
}
