//! LXC's programs on this host.

use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;

/// Paths of LXC's programs.
#[derive(Debug, Clone)]
pub(crate) struct Programs {
    pub(crate) lxc_start: PathBuf,
    pub(crate) lxc_stop: PathBuf,
    pub(crate) lxc_attach: PathBuf,
    pub(crate) lxc_console: PathBuf,
    pub(crate) lxc_info: PathBuf,
}

impl Programs {
    pub(crate) fn of_host() -> Self {
        let find = |name| find_program(name).unwrap_or_else(|| PathBuf::from("/usr/bin").join(name));
        Programs {
            lxc_start: find("lxc-start"),
            lxc_stop: find("lxc-stop"),
            lxc_attach: find("lxc-attach"),
            lxc_console: find("lxc-console"),
            lxc_info: find("lxc-info"),
        }
    }

    pub(crate) fn all(&self) -> [&Path; 5] {
        [&self.lxc_start, &self.lxc_stop, &self.lxc_attach, &self.lxc_console, &self.lxc_info]
    }
}
