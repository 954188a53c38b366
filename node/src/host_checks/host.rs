//! The input of the host checks: access to the host's files, and the results of the drivers' probes.

use std::path::PathBuf;

use basalt_port::HostFacts;
use basalt_runtime::fs;

/// What the checks know of a host.
#[derive(Debug, Clone)]
pub struct Host {
    /// The directory that paths are relative to: `/`, except in tests.
    pub root: PathBuf,
    /// The state directory, with symbolic links resolved.
    pub state_dir: PathBuf,
    /// What the drivers detected when they probed the host, such as the versions of the engines.
    pub facts: HostFacts,
    /// Whether an agent runs on the host, as a member of a cluster.
    pub is_member: bool,
}

impl Host {
    pub(crate) fn has_path(&self, path: &str) -> bool {
        fs::exists(self.root.join(path))
    }

    /// Returns the content of a file; empty if it cannot be read.
    pub(crate) fn read(&self, path: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.root.join(path)).unwrap_or_default()).into_owned()
    }

    pub(crate) fn runs_vms(&self) -> bool {
        self.facts.engine_versions.contains_key("qemu")
    }
}
