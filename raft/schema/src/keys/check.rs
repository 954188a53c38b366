//! Accepted values of keys: checked as text when a key is set, parsed into a type when it is used.

mod container;
mod describe;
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
use network::{addresses, domain, family, gateway, ranges4, remotes, subnet};
pub use vm::VmFormat;
pub(super) use vm::{CPU_FLAGS, CPU_MODEL, HARDWARE_ID, NODES, PCI_ADDRESS};

/// Accepted format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    Text,
    /// Text without line breaks, which end a value in the files that are written from it.
    Line,
    /// Value of an environment variable, which the key is named after.
    Variable,
    /// Value of a setting of the kernel, which the key is named after.
    Sysctl,
    /// Lines of LXC's configuration file.
    Lxc,
    /// A format that only keys of containers have.
    Container(Format),
    /// One that only keys of virtual machines have.
    Vm(VmFormat),
    Bool,
    /// A whole number in this range.
    Number(u64, u64),
    /// One of these.
    OneOf(&'static [&'static str]),
    /// `limits.cpu`.
    Cpu,
    /// `limits.cpu.allowance`.
    Allowance,
    /// `limits.memory`.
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
    /// The same, or `none`.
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
    /// An `https` URL without a path.
    Origin,
    /// Minutes, hours or days: `30M`, `3H`, `1d`.
    Expiry,
    /// Lease time of an address.
    Lease,
    /// Time between two repetitions: `5s`, `1m`, `2h`.
    Interval,
    /// A calendar duration: `1M 2H 3d 4w 5m 6y`.
    Span,
    /// Five cron fields, or aliases such as `@daily`; several with `, ` between them.
    Schedule,
    /// The same for what never starts: at least one time.
    Times,
    /// A pattern for names of snapshots.
    SnapshotPattern,
    /// A resource limit of the kernel: a number or `unlimited`, or a soft and a hard limit.
    Rlimit,
    /// Permissions of a file, in octal.
    Mode,
    /// An architecture, under any of its names.
    Architecture,
    /// A key for SSH, after the user of the guest who has it.
    SshKey,
}

/// Accepted values of a key, and their parser.
#[derive(Debug)]
pub struct Takes<T> {
    pub(super) check: Check,
    read: fn(Check, &str) -> Option<T>,
}

impl<T> Takes<T> {
    /// Parses a value. Returns `None` if it is invalid, and for words such as `none` and `auto`. Text is returned as an
    /// earlier release has stored it: one bad line must not take the good ones with it.
    pub(super) fn read(&self, text: &str) -> Option<T> {
        if !self.check.is_text() {
            self.check.accepts(text).ok()?;
        }
        (self.read)(self.check, text)
    }
}

const fn takes<T>(check: Check, read: fn(Check, &str) -> Option<T>) -> Takes<T> {
    Takes { check, read }
}

fn whole<T: FromStr>(_: Check, text: &str) -> Option<T> {
    text.parse().ok()
}

/// Parses a name; `none` means no name.
fn name<T: FromStr>(_: Check, text: &str) -> Option<T> {
    (text != "none").then(|| text.parse().ok())?
}

/// Parses a comma-separated list.
fn list<T: FromStr>(_: Check, text: &str) -> Option<Vec<T>> {
    text.split(',').map(|part| part.trim().parse().ok()).collect()
}

fn flag(_: Check, text: &str) -> Option<bool> {
    (is_true(text) || is_false(text)).then(|| is_true(text))
}

fn word(check: Check, text: &str) -> Option<&'static str> {
    match check {
        Check::OneOf(words) => words.iter().copied().find(|word| *word == text),
        _ => None,
    }
}

pub(super) const TEXT: Takes<String> = text();
pub(super) const LINE: Takes<String> = takes(Check::Line, whole);
pub(super) const VARIABLE: Takes<String> = takes(Check::Variable, whole);
pub(super) const SYSCTL: Takes<String> = takes(Check::Sysctl, whole);
pub(super) const LXC: Takes<String> = takes(Check::Lxc, whole);
pub(super) const BOOL: Takes<bool> = takes(Check::Bool, flag);
pub(super) const CPU: Takes<Cpu> = takes(Check::Cpu, |_, text| limit::parse_cpu(text).ok());
pub(super) const ALLOWANCE: Takes<Allowance> = takes(Check::Allowance, |_, text| limit::parse_allowance(text).ok());
pub(super) const MEMORY: Takes<Memory> = takes(Check::Memory, |_, text| limit::parse_memory(text).ok());
pub(super) const SIZE: Takes<u64> = takes(Check::Size, |_, text| limit::parse_bytes(text).ok());
pub(super) const RATE: Takes<u64> = takes(Check::Rate, |_, text| limit::parse_rate(text).ok());
pub(super) const DISK_RATE: Takes<DiskRate> = takes(Check::DiskRate, |_, text| limit::parse_disk_rate(text).ok());
pub(super) const SUBNET4: Takes<Ipv4Net> = takes(Check::Subnet4, whole);
pub(super) const SUBNET6: Takes<Ipv6Net> = takes(Check::Subnet6, whole);
pub(super) const RANGES4: Takes<Ranges<Ipv4Addr>> = takes(Check::Ranges4, |_, text| parse_ranges(text).ok());
pub(super) const RANGES6: Takes<Ranges<Ipv6Addr>> = takes(Check::Ranges6, |_, text| parse_ranges(text).ok());
pub(super) const GATEWAY4: Takes<Ipv4Net> = takes(Check::Gateway4, whole);
pub(super) const GATEWAY6: Takes<Ipv6Net> = takes(Check::Gateway6, whole);
pub(super) const NEXT_HOP: Takes<String> = takes(Check::NextHop, whole);
pub(super) const ADDRESSES: Takes<Vec<IpAddr>> = takes(Check::Addresses, list);
pub(super) const MAC: Takes<Mac> = takes(Check::Mac, whole);
pub(super) const NETWORKS: Takes<Vec<IpNet>> = takes(Check::Networks, |_, text| parse_networks(text).ok());
pub(super) const NETWORKS4: Takes<Vec<IpNet>> = takes(Check::Networks4, |_, text| parse_networks(text).ok());
pub(super) const NETWORKS6: Takes<Vec<IpNet>> = takes(Check::Networks6, |_, text| parse_networks(text).ok());
pub(super) const NETWORK_NAME: Takes<NetworkName> = takes(Check::NetworkName, name);
pub(super) const INTERFACE: Takes<NetworkName> = takes(Check::Interface, whole);
pub(super) const REMOTES: Takes<String> = takes(Check::Remotes, whole);
pub(super) const DOMAIN: Takes<String> = takes(Check::Domain, name);
pub(super) const DOMAINS: Takes<String> = takes(Check::Domains, name);
pub(super) const LISTEN: Takes<String> = takes(Check::Listen, whole);
pub(super) const PATHS: Takes<String> = takes(Check::Paths, whole);
pub(super) const HTTPS_URL: Takes<String> = takes(Check::HttpsUrl, whole);
pub(super) const PROXY: Takes<Proxy> = takes(Check::Proxy, |_, text| parse_proxy(text).ok());
pub(super) const ORIGIN: Takes<String> = takes(Check::Origin, |_, text| Some(url::canonical(text)));
pub(super) const EXPIRY: Takes<u64> = takes(Check::Expiry, |_, text| parse_expiry(text).ok());
pub(super) const LEASE: Takes<u64> = takes(Check::Lease, |_, text| parse_lease(text).ok());
pub(super) const INTERVAL: Takes<u64> = takes(Check::Interval, |_, text| parse_interval(text).ok());
pub(super) const SPAN: Takes<Span> = takes(Check::Span, |_, text| parse_span(text).ok());
pub(super) const SCHEDULE: Takes<Schedule> = takes(Check::Schedule, |_, text| Schedule::parse(text).ok());
pub(super) const TIMES: Takes<Schedule> = takes(Check::Times, |_, text| Schedule::parse(text).ok());
pub(super) const SNAPSHOT_PATTERN: Takes<String> = takes(Check::SnapshotPattern, whole);
pub(super) const RLIMIT: Takes<String> = takes(Check::Rlimit, whole);
pub(super) const MODE: Takes<u32> = takes(Check::Mode, |_, text| u32::from_str_radix(text, 8).ok());
pub(super) const SSH_KEY: Takes<String> = takes(Check::SshKey, whole);
pub(super) const ARCHITECTURE: Takes<&'static str> = takes(Check::Architecture, |_, text| kernel_name(text).ok());
/// Action for traffic that no rule matches.
pub(super) const ACTION: Takes<&'static str> = one_of(&["allow", "allow-stateless", "drop", "reject"]);
pub(super) const COUNT: Takes<u64> = number(0, 4_294_967_295);
pub(super) const BLOCK: Takes<&'static str> = one_of(&["allow", "block"]);
pub(super) const MANAGED: Takes<&'static str> = one_of(&["allow", "block", "managed"]);

/// Text that is not checked: it is for users, or written by Basalt itself.
pub(super) const fn text<T: FromStr>() -> Takes<T> {
    takes(Check::Text, whole)
}

pub(super) const fn number<T: FromStr>(min: u64, max: u64) -> Takes<T> {
    takes(Check::Number(min, max), whole)
}

/// An address of one family.
pub(super) const fn address<T: FromStr>() -> Takes<T> {
    takes(Check::Address, whole)
}

/// The same, or `none`, which reads as no value.
pub(super) const fn address_or_none<T: FromStr>() -> Takes<T> {
    takes(Check::AddressOrNone, whole)
}

/// One of these numbers.
pub(super) const fn number_of<T: FromStr>(words: &'static [&'static str]) -> Takes<T> {
    takes(Check::OneOf(words), whole)
}

pub(super) const fn one_of(words: &'static [&'static str]) -> Takes<&'static str> {
    takes(Check::OneOf(words), word)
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
            Check::Subnet4 => subnet::<Ipv4Net>(value, "10.0.0.1/24"),
            Check::Subnet6 => subnet::<Ipv6Net>(value, "fd42::1/64"),
            Check::Ranges4 => ranges4(value),
            Check::Ranges6 => parse_ranges::<Ipv6Addr>(value).map(|_| ()),
            Check::Gateway4 => gateway::<Ipv4Net>(value, "192.0.2.1/24"),
            Check::Gateway6 => gateway::<Ipv6Net>(value, "2001:db8::1/64"),
            Check::AddressOrNone if value == "none" => Ok(()),
            Check::Address | Check::AddressOrNone => {
                value.parse::<IpAddr>().map(|_| ()).map_err(|_| format!("{value:?} is not an address"))
            }
            Check::NextHop if matches!(value, "auto" | "none") || value.parse::<IpAddr>().is_ok() => Ok(()),
            Check::NextHop => Err(format!("{value:?} is neither auto, nor none, nor an address")),
            Check::Addresses => addresses(value),
            Check::Mac => value.parse::<Mac>().map(|_| ()).map_err(|e| e.to_string()),
            Check::Networks => parse_networks(value).map(|_| ()),
            Check::Networks4 => family(value, true),
            Check::Networks6 => family(value, false),
            Check::NetworkName | Check::Interface => {
                NetworkName::new(value).map(|_| ()).map_err(|e| format!("{value:?} {}", e.why))
            }
            Check::Remotes => remotes(value),
            Check::Domain => domain(value),
            Check::Domains => value.split(',').map(str::trim).try_for_each(|d| domain(d.trim_suffix('.'))),
            Check::Listen => parse_listen(value, 1).map(|_| ()),
            Check::Paths => paths(value),
            Check::HttpsUrl => url::https(value),
            Check::Proxy => parse_proxy(value).map(|_| ()),
            Check::Origin => url::origin(value),
            Check::Expiry => parse_expiry(value).map(|_| ()),
            Check::Lease => parse_lease(value).map(|_| ()),
            Check::Interval => parse_interval(value).map(|_| ()),
            Check::Span => parse_span(value).map(|_| ()),
            Check::Schedule => Schedule::parse(value).map(|_| ()),
            Check::Times => match Schedule::parse(value)? {
                found if found.at_start => Err("@startup is for snapshots of instances".into()),
                found if !found.has_times() => Err(format!("{value:?} names no time: unset the key instead")),
                _ => Ok(()),
            },
            Check::SnapshotPattern => check_snapshot_pattern(value),
            Check::Rlimit => rlimit(value),
            Check::Mode => mode(value),
            Check::Architecture => kernel_name(value).map(|_| ()),
            Check::SshKey => parse_ssh_key(value).map(|_| ()),
        }
    }
}

fn rlimit(value: &str) -> Result<(), String> {
    let bad = || format!("{value:?} is not a number, unlimited, or a soft and a hard limit such as 1024:4096");
    let number = |text: &str| match text {
        "unlimited" => Ok(u64::MAX),
        digits => digits.parse::<u64>().map_err(|_| bad()),
    };
    match value.split_once(':') {
        None => number(value).map(|_| ()),
        Some((soft, hard)) if number(soft)? <= number(hard)? => Ok(()),
        Some(_) => Err(format!("{value:?}: the soft limit is above the hard one")),
    }
}

fn mode(value: &str) -> Result<(), String> {
    let digits = value.bytes().all(|b| (b'0'..=b'7').contains(&b));
    if digits && u32::from_str_radix(value, 8).is_ok_and(|mode| mode <= 0o777) {
        Ok(())
    } else {
        Err(format!("{value:?} is not a mode such as 0660"))
    }
}

fn paths(value: &str) -> Result<(), String> {
    let plain = |path: &str| path.starts_with('/') && path.split('/').all(|part| part != "..");
    if value.split(',').map(str::trim).all(plain) {
        Ok(())
    } else {
        Err(format!("{value:?} is not a list of absolute paths such as /srv/a,/srv/b"))
    }
}
