//! Accepted values of keys: checked as text when a key is set, parsed into a type when it is used.

mod container;
mod describe;
// Checks that depend on the cluster's feature level.
mod level;
mod lxc;
mod network;
mod seccomp;
mod url;
mod vm;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::parse::{
    Proxy, Ranges, Span, check_snapshot_pattern, is_false, is_true, parse_expiry, parse_interval, parse_lease,
    parse_listen, parse_networks, parse_proxy, parse_ranges, parse_span, parse_ssh_key,
};
use crate::architecture::kernel_name;
use crate::id::{Mac, NetworkName};
use crate::limit::{self, Allowance, Cpu, DiskRate, Memory};
use crate::schedule::Schedule;

pub use container::Format;
pub(super) use container::{HOST_IDS, ID_RANGES, MODULES, MOUNT_FLAGS, SECCOMP, SYSCALLS};
use network::{check_addresses, check_domain, check_family, check_gateway, check_ranges4, check_remotes, check_subnet};
pub use vm::VmFormat;
// `NODES` is the format of NUMA nodes.
pub(super) use vm::{CPU_FLAGS, CPU_MODEL, HARDWARE_ID, NODES, PCI_ADDRESS};

/// Accepted format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    Text,
    /// Text without line breaks, which would end the value in a generated file.
    Line,
    /// Value of an environment variable whose name is part of the key.
    Variable,
    /// Value of a sysctl whose name is part of the key.
    Sysctl,
    /// Lines of LXC's configuration file.
    Lxc,
    /// A format that only keys of containers have.
    Container(Format),
    /// A format that only keys of virtual machines have.
    Vm(VmFormat),
    Bool,
    /// An integer between a minimum and a maximum, inclusive.
    Number(u64, u64),
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// The value of `limits.cpu`: a number of CPUs, or a set of CPUs.
    Cpu,
    /// The value of `limits.cpu.allowance`, which limits CPU time.
    Allowance,
    /// The value of `limits.memory`.
    Memory,
    /// A size in bytes.
    Size,
    /// Bits per second.
    Rate,
    /// Bytes or requests per second.
    DiskRate,
    /// An IPv4 or IPv6 address with prefix length, `auto` or `none`.
    Subnet4,
    Subnet6,
    /// Comma-separated `first-last` ranges of IPv4 addresses.
    Ranges4,
    /// Comma-separated `first-last` ranges of IPv6 addresses.
    Ranges6,
    /// An address with a prefix length, of one family.
    Gateway4,
    Gateway6,
    /// An IP address.
    Address,
    /// An IP address, or `none`.
    AddressOrNone,
    /// The address of a gateway, `auto` or `none`.
    NextHop,
    /// Comma-separated IP addresses.
    Addresses,
    /// A hardware address.
    Mac,
    /// Comma-separated networks of one family.
    Networks4,
    Networks6,
    /// The name of a network, or `none`.
    NetworkName,
    /// The name of a network interface of the host.
    Interface,
    /// Comma-separated addresses of an OVN database: `unix:/path`, `tcp:address:port` or `ssl:address:port`.
    Remotes,
    /// Comma-separated networks with their prefix lengths.
    Networks,
    /// A DNS domain.
    Domain,
    /// Comma-separated DNS domains; each may end in a dot.
    Domains,
    /// A listen address: an IP address, a port, or both.
    Listen,
    /// Comma-separated absolute paths without `..`.
    Paths,
    /// An `https` URL that may have a path, but no user, query or fragment.
    HttpsUrl,
    /// The URL of an HTTP proxy.
    Proxy,
    /// A web origin: an `https` URL without a path.
    Origin,
    /// Minutes, hours or days: `30M`, `3H`, `1d`.
    Expiry,
    /// Time for which DHCP leases an address.
    Lease,
    /// Time between two repetitions: `5s`, `1m`, `2h`.
    Interval,
    /// A calendar duration: `1M 2H 3d 4w 5m 6y`.
    Span,
    /// Five cron fields, or aliases such as `@daily`; several with `, ` between them.
    Schedule,
    /// Like `Schedule`, but must contain at least one time, and may not contain `@startup`.
    Times,
    /// A pattern for names of snapshots.
    SnapshotPattern,
    /// A resource limit of the kernel: a number or `unlimited`, or a soft and a hard limit.
    Rlimit,
    /// Permissions of a file, in octal.
    Mode,
    /// An architecture, under any of its names.
    Architecture,
    /// An SSH key, prefixed with the name of the guest user who gets it.
    SshKey,
}

/// Accepted values of a key, and their parser.
#[derive(Debug)]
pub struct ValueFormat<T> {
    pub(super) check: Check,
    read: fn(Check, &str) -> Option<T>,
}

impl<T> ValueFormat<T> {
    /// Parses a value. Returns `None` if it is invalid, and for words such as `none` and `auto`. Plain text is returned
    /// unchecked, so that one invalid line that an earlier release stored does not discard the valid ones.
    pub(super) fn read(&self, text: &str) -> Option<T> {
        if !self.check.is_text() {
            self.check.accepts(text).ok()?;
        }
        (self.read)(self.check, text)
    }
}

const fn value_format<T>(check: Check, read: fn(Check, &str) -> Option<T>) -> ValueFormat<T> {
    ValueFormat { check, read }
}

fn from_text<T: FromStr>(_: Check, text: &str) -> Option<T> {
    text.parse().ok()
}

/// Parses a name; `none` means no name.
fn parse_name<T: FromStr>(_: Check, text: &str) -> Option<T> {
    (text != "none").then(|| text.parse().ok())?
}

/// Parses a comma-separated list.
fn parse_list<T: FromStr>(_: Check, text: &str) -> Option<Vec<T>> {
    text.split(',').map(|part| part.trim().parse().ok()).collect()
}

fn parse_bool(_: Check, text: &str) -> Option<bool> {
    (is_true(text) || is_false(text)).then(|| is_true(text))
}

fn parse_word(check: Check, text: &str) -> Option<&'static str> {
    match check {
        Check::OneOf(words) => words.iter().copied().find(|word| *word == text),
        _ => None,
    }
}

pub(super) const TEXT: ValueFormat<String> = text();
pub(super) const LINE: ValueFormat<String> = value_format(Check::Line, from_text);
pub(super) const VARIABLE: ValueFormat<String> = value_format(Check::Variable, from_text);
pub(super) const SYSCTL: ValueFormat<String> = value_format(Check::Sysctl, from_text);
pub(super) const LXC: ValueFormat<String> = value_format(Check::Lxc, from_text);
pub(super) const BOOL: ValueFormat<bool> = value_format(Check::Bool, parse_bool);
pub(super) const CPU: ValueFormat<Cpu> = value_format(Check::Cpu, |_, text| limit::parse_cpu(text).ok());
pub(super) const ALLOWANCE: ValueFormat<Allowance> =
    value_format(Check::Allowance, |_, text| limit::parse_allowance(text).ok());
pub(super) const MEMORY: ValueFormat<Memory> = value_format(Check::Memory, |_, text| limit::parse_memory(text).ok());
pub(super) const SIZE: ValueFormat<u64> = value_format(Check::Size, |_, text| limit::parse_bytes(text).ok());
pub(super) const RATE: ValueFormat<u64> = value_format(Check::Rate, |_, text| limit::parse_rate(text).ok());
pub(super) const DISK_RATE: ValueFormat<DiskRate> =
    value_format(Check::DiskRate, |_, text| limit::parse_disk_rate(text).ok());
pub(super) const SUBNET4: ValueFormat<Ipv4Net> = value_format(Check::Subnet4, from_text);
pub(super) const SUBNET6: ValueFormat<Ipv6Net> = value_format(Check::Subnet6, from_text);
pub(super) const RANGES4: ValueFormat<Ranges<Ipv4Addr>> =
    value_format(Check::Ranges4, |_, text| parse_ranges(text).ok());
pub(super) const RANGES6: ValueFormat<Ranges<Ipv6Addr>> =
    value_format(Check::Ranges6, |_, text| parse_ranges(text).ok());
pub(super) const GATEWAY4: ValueFormat<Ipv4Net> = value_format(Check::Gateway4, from_text);
pub(super) const GATEWAY6: ValueFormat<Ipv6Net> = value_format(Check::Gateway6, from_text);
pub(super) const NEXT_HOP: ValueFormat<String> = value_format(Check::NextHop, from_text);
pub(super) const ADDRESSES: ValueFormat<Vec<IpAddr>> = value_format(Check::Addresses, parse_list);
pub(super) const MAC: ValueFormat<Mac> = value_format(Check::Mac, from_text);
pub(super) const NETWORKS: ValueFormat<Vec<IpNet>> = value_format(Check::Networks, |_, text| parse_networks(text).ok());
pub(super) const NETWORKS4: ValueFormat<Vec<IpNet>> =
    value_format(Check::Networks4, |_, text| parse_networks(text).ok());
pub(super) const NETWORKS6: ValueFormat<Vec<IpNet>> =
    value_format(Check::Networks6, |_, text| parse_networks(text).ok());
pub(super) const NETWORK_NAME: ValueFormat<NetworkName> = value_format(Check::NetworkName, parse_name);
pub(super) const INTERFACE: ValueFormat<NetworkName> = value_format(Check::Interface, from_text);
pub(super) const REMOTES: ValueFormat<String> = value_format(Check::Remotes, from_text);
pub(super) const DOMAIN: ValueFormat<String> = value_format(Check::Domain, parse_name);
pub(super) const DOMAINS: ValueFormat<String> = value_format(Check::Domains, parse_name);
pub(super) const LISTEN: ValueFormat<String> = value_format(Check::Listen, from_text);
pub(super) const PATHS: ValueFormat<String> = value_format(Check::Paths, from_text);
pub(super) const HTTPS_URL: ValueFormat<String> = value_format(Check::HttpsUrl, from_text);
pub(super) const PROXY: ValueFormat<Proxy> = value_format(Check::Proxy, |_, text| parse_proxy(text).ok());
pub(super) const ORIGIN: ValueFormat<String> = value_format(Check::Origin, |_, text| Some(url::canonical_origin(text)));
pub(super) const EXPIRY: ValueFormat<u64> = value_format(Check::Expiry, |_, text| parse_expiry(text).ok());
pub(super) const LEASE: ValueFormat<u64> = value_format(Check::Lease, |_, text| parse_lease(text).ok());
pub(super) const INTERVAL: ValueFormat<u64> = value_format(Check::Interval, |_, text| parse_interval(text).ok());
pub(super) const SPAN: ValueFormat<Span> = value_format(Check::Span, |_, text| parse_span(text).ok());
pub(super) const SCHEDULE: ValueFormat<Schedule> = value_format(Check::Schedule, |_, text| Schedule::parse(text).ok());
pub(super) const TIMES: ValueFormat<Schedule> = value_format(Check::Times, |_, text| Schedule::parse(text).ok());
pub(super) const SNAPSHOT_PATTERN: ValueFormat<String> = value_format(Check::SnapshotPattern, from_text);
pub(super) const RLIMIT: ValueFormat<String> = value_format(Check::Rlimit, from_text);
pub(super) const MODE: ValueFormat<u32> = value_format(Check::Mode, |_, text| u32::from_str_radix(text, 8).ok());
pub(super) const SSH_KEY: ValueFormat<String> = value_format(Check::SshKey, from_text);
pub(super) const ARCHITECTURE: ValueFormat<&'static str> =
    value_format(Check::Architecture, |_, text| kernel_name(text).ok());
/// Action for traffic that no rule matches.
pub(super) const ACTION: ValueFormat<&'static str> = one_of(&["allow", "allow-stateless", "drop", "reject"]);
/// A number that fits into 32 bits.
pub(super) const COUNT: ValueFormat<u64> = number(0, 4_294_967_295);
/// Whether a restricted project may use a feature.
pub(super) const BLOCK: ValueFormat<&'static str> = one_of(&["allow", "block"]);
/// Like `BLOCK`, with the additional value `managed`, which allows only the devices that use a storage pool or a
/// network that Basalt manages.
pub(super) const MANAGED: ValueFormat<&'static str> = one_of(&["allow", "block", "managed"]);

/// Text that is not checked: it is for users, or written by Basalt itself.
pub(super) const fn text<T: FromStr>() -> ValueFormat<T> {
    value_format(Check::Text, from_text)
}

pub(super) const fn number<T: FromStr>(min: u64, max: u64) -> ValueFormat<T> {
    value_format(Check::Number(min, max), from_text)
}

/// An address of one family.
pub(super) const fn address<T: FromStr>() -> ValueFormat<T> {
    value_format(Check::Address, from_text)
}

/// An address of one family, or `none`, which reads as no value.
pub(super) const fn address_or_none<T: FromStr>() -> ValueFormat<T> {
    value_format(Check::AddressOrNone, from_text)
}

/// One of the numbers that `words` lists.
pub(super) const fn one_of_numbers<T: FromStr>(words: &'static [&'static str]) -> ValueFormat<T> {
    value_format(Check::OneOf(words), from_text)
}

pub(super) const fn one_of(words: &'static [&'static str]) -> ValueFormat<&'static str> {
    value_format(Check::OneOf(words), parse_word)
}

impl Check {
    /// Whether the value is used as it is written.
    fn is_text(self) -> bool {
        matches!(self, Check::Text | Check::Line | Check::Variable | Check::Sysctl | Check::Lxc)
    }

    /// Checks whether `value` is acceptable; the error describes what would be.
    pub fn accepts(self, value: &str) -> Result<(), String> {
        match self {
            Check::Text => Ok(()),
            Check::Line | Check::Variable | Check::Sysctl => {
                if value.contains(['\n', '\r', '\0']) {
                    Err("must be a single line".into())
                } else {
                    Ok(())
                }
            }
            Check::Lxc => lxc::check(value),
            Check::Container(format) => format.accepts(value),
            Check::Vm(format) => format.accepts(value),
            Check::Bool if is_true(value) || is_false(value) => Ok(()),
            Check::Bool => Err(format!("{value:?} is neither true nor false")),
            Check::Number(min, max) => match value.parse::<i128>() {
                Ok(number) if number >= i128::from(min) && number <= i128::from(max) => Ok(()),
                Ok(_) | Err(_) => Err(format!("{value:?} is not a whole number between {min} and {max}")),
            },
            Check::OneOf(words) if words.contains(&value) => Ok(()),
            Check::OneOf(words) => Err(format!("{value:?} is not one of {}", words.join(", "))),
            Check::Cpu => limit::parse_cpu(value).map(|_| ()),
            Check::Allowance => limit::parse_allowance(value).map(|_| ()),
            Check::Memory => limit::parse_memory(value).map(|_| ()),
            Check::Size => limit::parse_bytes(value).map(|_| ()),
            Check::Rate => limit::parse_rate(value).map(|_| ()),
            Check::DiskRate => limit::parse_disk_rate(value).map(|_| ()),
            Check::Subnet4 => check_subnet::<Ipv4Net>(value, "10.0.0.1/24"),
            Check::Subnet6 => check_subnet::<Ipv6Net>(value, "fd42::1/64"),
            Check::Ranges4 => check_ranges4(value),
            Check::Ranges6 => parse_ranges::<Ipv6Addr>(value).map(|_| ()),
            Check::Gateway4 => check_gateway::<Ipv4Net>(value, "192.0.2.1/24"),
            Check::Gateway6 => check_gateway::<Ipv6Net>(value, "2001:db8::1/64"),
            Check::AddressOrNone if value == "none" => Ok(()),
            Check::Address | Check::AddressOrNone => {
                value.parse::<IpAddr>().map(|_| ()).map_err(|_| format!("{value:?} is not an address"))
            }
            Check::NextHop if matches!(value, "auto" | "none") || value.parse::<IpAddr>().is_ok() => Ok(()),
            Check::NextHop => Err(format!("{value:?} is neither auto, nor none, nor an address")),
            Check::Addresses => check_addresses(value),
            Check::Mac => value.parse::<Mac>().map(|_| ()).map_err(|e| e.to_string()),
            Check::Networks => parse_networks(value).map(|_| ()),
            Check::Networks4 | Check::Networks6 => {
                let is_ipv4 = self == Check::Networks4;
                check_family(value, is_ipv4)
            }
            Check::NetworkName | Check::Interface => {
                NetworkName::new(value).map(|_| ()).map_err(|e| format!("{value:?} {}", e.why))
            }
            Check::Remotes => check_remotes(value),
            Check::Domain => check_domain(value),
            Check::Domains => value.split(',').map(str::trim).try_for_each(|d| check_domain(d.trim_suffix('.'))),
            Check::Listen => {
                // The parsed address is discarded, so any valid port will do.
                let default_port = 1;
                parse_listen(value, default_port).map(|_| ())
            }
            Check::Paths => check_paths(value),
            Check::HttpsUrl => url::check_https(value),
            Check::Proxy => parse_proxy(value).map(|_| ()),
            Check::Origin => url::check_origin(value),
            Check::Expiry => parse_expiry(value).map(|_| ()),
            Check::Lease => parse_lease(value).map(|_| ()),
            Check::Interval => parse_interval(value).map(|_| ()),
            Check::Span => parse_span(value).map(|_| ()),
            Check::Schedule => Schedule::parse(value).map(|_| ()),
            Check::Times => match Schedule::parse(value)? {
                schedule if schedule.includes_startup => Err("@startup is for snapshots of instances".into()),
                schedule if !schedule.has_times() => Err(format!("{value:?} names no time: unset the key instead")),
                _ => Ok(()),
            },
            Check::SnapshotPattern => check_snapshot_pattern(value),
            Check::Rlimit => check_rlimit(value),
            Check::Mode => check_mode(value),
            Check::Architecture => kernel_name(value).map(|_| ()),
            Check::SshKey => parse_ssh_key(value).map(|_| ()),
        }
    }
}

fn check_rlimit(value: &str) -> Result<(), String> {
    let invalid = || format!("{value:?} is not a number, unlimited, or a soft and a hard limit such as 1024:4096");
    let parse_limit = |text: &str| match text {
        "unlimited" => Ok(u64::MAX),
        digits => digits.parse::<u64>().map_err(|_| invalid()),
    };
    match value.split_once(':') {
        None => parse_limit(value).map(|_| ()),
        Some((soft, hard)) if parse_limit(soft)? <= parse_limit(hard)? => Ok(()),
        Some(_) => Err(format!("{value:?}: the soft limit is above the hard one")),
    }
}

fn check_mode(value: &str) -> Result<(), String> {
    let is_octal = value.bytes().all(|b| (b'0'..=b'7').contains(&b));
    if is_octal && u32::from_str_radix(value, 8).is_ok_and(|mode| mode <= 0o777) {
        Ok(())
    } else {
        Err(format!("{value:?} is not a mode such as 0660"))
    }
}

fn check_paths(value: &str) -> Result<(), String> {
    let is_valid_path = |path: &str| path.starts_with('/') && path.split('/').all(|part| part != "..");
    if value.split(',').map(str::trim).all(is_valid_path) {
        Ok(())
    } else {
        Err(format!("{value:?} is not a list of absolute paths such as /srv/a,/srv/b"))
    }
}
