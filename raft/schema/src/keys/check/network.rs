//! Checks of network-related values: addresses, address ranges, OVN database remotes and DNS domains.

use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use crate::keys::parse::parse_networks;

/// Accepts `auto`, `none`, or an address with a prefix length of the type `T`. `example` is shown in the error.
pub(super) fn check_subnet<T: FromStr>(value: &str, example: &str) -> Result<(), String> {
    if matches!(value, "auto" | "none") || value.parse::<T>().is_ok() {
        Ok(())
    } else {
        Err(format!("{value:?} is not an address with a prefix length such as {example}, auto or none"))
    }
}

/// Checks a comma-separated list of IPv4 address ranges.
pub(super) fn check_ranges4(value: &str) -> Result<(), String> {
    for range in value.split(',') {
        let ends = range.trim().split_once('-');
        let addresses = ends.and_then(|(a, b)| Some((a.parse::<Ipv4Addr>().ok()?, b.parse::<Ipv4Addr>().ok()?)));
        match addresses {
            Some((first, last)) if first <= last => {}
            Some(_) | None => return Err(format!("{range:?} is not a range such as 10.0.0.10-10.0.0.99")),
        }
    }
    Ok(())
}

/// Like [`check_subnet`], but does not accept `auto`.
pub(super) fn check_gateway<T: FromStr>(value: &str, example: &str) -> Result<(), String> {
    if value == "none" || value.parse::<T>().is_ok() {
        Ok(())
    } else {
        Err(format!("{value:?} is not an address with a prefix length such as {example}, or none"))
    }
}

pub(super) fn check_addresses(value: &str) -> Result<(), String> {
    match value.split(',').map(str::trim).find(|part| part.parse::<IpAddr>().is_err()) {
        Some(part) => Err(format!("{part:?} is not an address")),
        None => Ok(()),
    }
}

/// Checks that all networks in a list are IPv4 networks if `is_ipv4` is set, and IPv6 networks otherwise.
pub(super) fn check_family(value: &str, is_ipv4: bool) -> Result<(), String> {
    match parse_networks(value)?.into_iter().find(|net| net.addr().is_ipv4() != is_ipv4) {
        Some(net) => Err(format!("{net} is not of IPv{}", if is_ipv4 { 4 } else { 6 })),
        None => Ok(()),
    }
}

/// Checks a comma-separated list of OVSDB remotes: the addresses at which an OVN database is reached.
pub(super) fn check_remotes(value: &str) -> Result<(), String> {
    let is_valid_remote = |remote: &str| match remote.split_once(':') {
        Some(("unix", path)) => path.starts_with('/'),
        Some(("tcp" | "ssl", host)) => host.rsplit_once(':').is_some_and(|(address, port)| {
            let address = address.strip_circumfix('[', ']').unwrap_or(address);
            !address.is_empty() && !address.contains(char::is_whitespace) && port.parse::<u16>().is_ok_and(|p| p > 0)
        }),
        Some(_) | None => false,
    };
    match value.split(',').map(str::trim).find(|remote| !is_valid_remote(remote)) {
        Some(remote) => Err(format!("{remote:?} is not unix:/path, tcp:address:port or ssl:address:port")),
        None => Ok(()),
    }
}

/// Checks a DNS domain. DNS allows 63 characters in a label, and 253 in the whole name.
pub(super) fn check_domain(value: &str) -> Result<(), String> {
    let is_label = |l: &str| !l.is_empty() && l.len() < 64 && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    if value.len() < 254 && value.split('.').all(is_label) {
        Ok(())
    } else {
        Err(format!("{value:?} is not a DNS domain"))
    }
}
