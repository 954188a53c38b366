//! Value formats that only the configuration keys of containers use. Each `ValueFormat` constant pairs the check that
//! validates a text with a function that converts the text to a typed value.

use std::ops::RangeInclusive;

use super::{Check, ValueFormat, seccomp, value_format};
use crate::id_map::{HostIds, parse_host_ids, parse_id_ranges};
use crate::mount::{MountFlag, parse_flags};

/// Format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Ranges of the host's user and group IDs that are mapped into a container, as in `raw.idmap`.
    HostIds,
    /// Comma-separated user or group IDs, and ranges of IDs.
    IdRanges,
    /// Comma-separated kernel modules.
    Modules,
    /// Comma-separated options of mount(8).
    MountFlags,
    /// A seccomp profile of LXC, as in `raw.seccomp`.
    Seccomp,
    /// System calls, one per line, each with an optional action.
    Syscalls,
}

pub(in crate::keys) const HOST_IDS: ValueFormat<Vec<HostIds>> =
    value_format(Check::Container(Format::HostIds), |_, text| parse_host_ids(text).ok());
pub(in crate::keys) const ID_RANGES: ValueFormat<Vec<RangeInclusive<u32>>> =
    value_format(Check::Container(Format::IdRanges), |_, text| parse_id_ranges(text).ok());
pub(in crate::keys) const MODULES: ValueFormat<Vec<String>> =
    value_format(Check::Container(Format::Modules), |_, text| parse_modules(text).ok());
pub(in crate::keys) const MOUNT_FLAGS: ValueFormat<Vec<MountFlag>> =
    value_format(Check::Container(Format::MountFlags), |_, text| parse_flags(text).ok());
pub(in crate::keys) const SECCOMP: ValueFormat<String> =
    value_format(Check::Container(Format::Seccomp), |_, text| seccomp::parse_profile(text).ok());
pub(in crate::keys) const SYSCALLS: ValueFormat<String> =
    value_format(Check::Container(Format::Syscalls), |_, text| seccomp::parse_rules(text).ok());

impl Format {
    /// Checks that `value` has this format. The error says why it does not.
    pub(super) fn accepts(self, value: &str) -> Result<(), String> {
        match self {
            Format::HostIds => parse_host_ids(value).map(|_| ()),
            Format::IdRanges => parse_id_ranges(value).map(|_| ()),
            Format::Modules => parse_modules(value).map(|_| ()),
            Format::MountFlags => parse_flags(value).map(|_| ()),
            Format::Seccomp => seccomp::parse_profile(value).map(|_| ()),
            Format::Syscalls => seccomp::parse_rules(value).map(|_| ()),
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Format::HostIds => "lines such as `both 1000 1000` or `uid 50-60 500-510`, the host's IDs first",
            Format::IdRanges => "comma-separated IDs and ranges (`1000,2000-2010`)",
            Format::Modules => "comma-separated modules (`nfs,overlay`)",
            Format::MountFlags => "comma-separated options of mount(8) (`noexec,nosuid`)",
            Format::Seccomp => "a seccomp profile of LXC, version 2",
            Format::Syscalls => "lines such as `keyctl errno 38`",
        }
    }
}

fn parse_modules(text: &str) -> Result<Vec<String>, String> {
    let parse_module = |text: &str| {
        let has_valid_characters = text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'));
        if has_valid_characters && text.starts_with(|c: char| c.is_ascii_alphanumeric()) {
            Ok(text.to_owned())
        } else {
            Err(format!("{text:?} is not the name of a module of the kernel"))
        }
    };
    text.split(',').map(str::trim).map(parse_module).collect()
}
