//! Errors of host networking. Most messages name the bridge or interface, and the step that failed.

use std::{io, path::PathBuf};

use basalt_runtime::ExecError;

use crate::IfName;

/// Why the host could not be configured or inspected.
#[derive(thiserror::Error, Debug)]
pub enum Error {
    /// The requested configuration of the bridge is invalid.
    #[error("bridge {bridge}: {mistake}")]
    Invalid {
        bridge: IfName,
        /// What is wrong.
        mistake: String,
    },
    /// The bridge works, but a part of its requested configuration is not in effect.
    #[error("bridge {bridge}: {mistake}")]
    PartlyApplied {
        bridge: IfName,
        /// Which part is not in effect, and why.
        mistake: String,
    },
    /// An interface that Basalt does not manage has the requested name.
    #[error("interface {name} exists and is not ours; it was not changed")]
    UnmanagedInterface { name: IfName },
    /// The interface does not exist.
    #[error("interface {name} does not exist")]
    NotFound { name: IfName },
    /// A program is not installed.
    #[error("bridge {bridge}: program {program} is missing; install the package {package}")]
    MissingProgram {
        bridge: IfName,
        program: String,
        /// The Debian package that contains it.
        package: &'static str,
    },
    /// A program failed.
    #[error("bridge {bridge}: cannot {step}")]
    Command {
        bridge: IfName,
        /// The step that the program was run for.
        step: &'static str,
        /// How it failed.
        source: ExecError,
    },
    /// Rules that belong to no single bridge could not be loaded or listed.
    #[error("cannot load the firewall rules; check that nftables is installed, and that the kernel supports it")]
    Firewall {
        /// How nft failed.
        source: ExecError,
    },
    /// The nftables tables named `basalt__guard` could not be loaded or removed. Unlike Basalt's other tables, they
    /// survive when another program flushes the ruleset.
    #[error(
        "cannot load or remove the firewall tables basalt__guard; check that `nft --interactive` works, that the kernel \
         is Linux 5.12 or later, and that no other program has created tables of that name"
    )]
    Guard { source: io::Error },
    /// The kernel refused a change or a listing.
    #[error("interface {name}: cannot {step}")]
    Netlink {
        /// The interface, or `all`.
        name: String,
        /// The attempted operation.
        step: &'static str,
        source: io::Error,
    },
    /// A sysctl could not be set.
    #[error("bridge {bridge}: cannot set {key}={value}; where /proc/sys is read-only, set it on the host")]
    Sysctl {
        bridge: IfName,
        /// The key, as `sysctl` names it.
        key: String,
        /// The required value.
        value: &'static str,
        source: io::Error,
    },
    /// A state file could not be read or written.
    #[error("cannot {step} {}", .path.display())]
    File {
        /// The attempted operation.
        step: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// dnsmasq could not be found, signalled or stopped.
    #[error("bridge {bridge}: cannot {step}")]
    Daemon {
        bridge: IfName,
        /// The attempted operation.
        step: &'static str,
        source: io::Error,
    },
    /// The network namespace of a process could not be inspected.
    #[error("cannot {step} of process {pid}")]
    Namespace {
        pid: u32,
        /// The attempted operation.
        step: &'static str,
        source: io::Error,
    },
}

/// Converts the error of a command; if the program is missing, names its package.
pub(crate) fn command_error(bridge: &IfName, step: &'static str, source: ExecError) -> Error {
    let bridge = bridge.clone();
    match source {
        ExecError::NotFound { program } => {
            let package = if program == "nft" { "nftables" } else { "dnsmasq-base" };
            Error::MissingProgram { bridge, program, package }
        }
        ExecError::Spawn { .. } | ExecError::Failed { .. } | ExecError::Deadline { .. } | ExecError::Io { .. } => {
            Error::Command { bridge, step, source }
        }
    }
}
