//! Probes whether the kernel supports soft limits on memory. Newer kernels accept them on cgroup version 1, but discard
//! them.

use std::io;
use std::path::Path;

use basalt_runtime::fs;

use super::Layout;

const FILE: &str = "memory.soft_limit_in_bytes";
/// Limit that the probe writes: a multiple of every page size.
const PROBE_LIMIT: &str = "1073741824";

impl Layout {
    /// Whether `limits.memory.enforce=soft` has no effect on this host. The only way to find out is to set a soft limit
    /// and read it back, which this function does in a temporary empty cgroup.
    pub fn discards_soft_limits(&self) -> io::Result<bool> {
        let Some(mount) = self.v1_hierarchies.get("memory") else { return Ok(false) };
        // The name is random, because several members may run this probe on one host at the same time.
        let probe_cgroup = mount.join(format!("soft-limit-{}", uuid::Uuid::new_v4()));
        fs::create_dir(&probe_cgroup)?;
        let discards = discards(&probe_cgroup.join(FILE));
        fs::remove_dir(&probe_cgroup)?;
        discards
    }
}

fn discards(file: &Path) -> io::Result<bool> {
    fs::write(file, PROBE_LIMIT)?;
    Ok(fs::read_to_string(file)?.trim() != PROBE_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::super::samples::unified;
    use super::*;

    #[test]
    fn a_limit_counts_if_it_can_be_read_back() {
        let directory = tempfile::tempdir().unwrap();
        assert!(!discards(&directory.path().join(FILE)).unwrap());
        assert!(discards(Path::new("/dev/null")).unwrap());
        assert!(!unified().discards_soft_limits().unwrap());
    }
}
