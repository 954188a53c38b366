//! Detects which init a root file system has, and the signal that shuts it down.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use basalt_runtime::block_in_place;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// Kinds of init that differ in how they shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Init {
    Systemd,
    Busybox,
    /// SysV init, OpenRC, runit and others that shut down when notified of a power failure.
    Other,
}

impl Init {
    /// The kind of init, by the file name of its program.
    pub(crate) fn from_program_name(program: &str) -> Self {
        match program {
            "systemd" => Init::Systemd,
            "busybox" | "busybox.static" => Init::Busybox,
            _ => Init::Other,
        }
    }

    /// The kind of `/sbin/init` under `root`. Links are followed as the guest would, never out of its root.
    pub(crate) fn detect_in_root(root: &Path) -> Self {
        resolve_init_program(root).map_or(Init::Other, |program| Init::from_program_name(&program))
    }

    /// LXC's name for the signal that shuts it down.
    pub(crate) fn halt_signal(self) -> &'static str {
        match self {
            Init::Systemd => "SIGRTMIN+3",
            Init::Busybox => "SIGUSR2",
            Init::Other => "SIGPWR",
        }
    }
}

/// Name of the file that `/sbin/init` resolves to; the file itself is not read.
fn resolve_init_program(root: &Path) -> Option<String> {
    block_in_place(|| {
        let root = File::open(root).ok()?;
        let open_options = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        let init = openat2(&root, "sbin/init", open_options).ok()?;
        let path = std::fs::read_link(format!("/proc/self/fd/{}", init.as_raw_fd())).ok()?;
        Some(path.file_name()?.to_string_lossy().into_owned())
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_inside_the_root_only() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        assert_eq!(Init::detect_in_root(root.path()), Init::Other);
        std::fs::create_dir_all(at("usr/sbin")).unwrap();
        std::fs::create_dir_all(at("usr/lib/systemd")).unwrap();
        std::fs::write(at("usr/lib/systemd/systemd"), "").unwrap();
        symlink("usr/sbin", at("sbin")).unwrap();
        symlink("/usr/lib/systemd/systemd", at("usr/sbin/init")).unwrap();
        assert_eq!(Init::detect_in_root(root.path()), Init::Systemd);
        std::fs::remove_file(at("usr/sbin/init")).unwrap();
        // The host's busybox, not the guest's: there is none in the guest.
        symlink("../../../../../../../../bin/busybox", at("usr/sbin/init")).unwrap();
        assert_eq!(Init::detect_in_root(root.path()), Init::Other);
        std::fs::create_dir_all(at("bin")).unwrap();
        std::fs::write(at("bin/busybox"), "").unwrap();
        assert_eq!(Init::detect_in_root(root.path()), Init::Busybox);
    }
}
