//! Checks the addresses that may be contacted for images and copies, against server-side request forgery. A user must
//! not be able to make this host connect to itself, or to services that trust every host on their link (cloud metadata
//! services). Tenants must not reach the operator's private networks either.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::keys::project::RESTRICTED_IMAGES_SERVERS;
use basalt_model::restriction::remedy;
use basalt_port::remote::ServerPolicy;
use ipnet::IpNet;

use crate::url::Url;

/// Address of a cloud metadata service outside the link-local ranges.
const METADATA_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// Checks whether `address` may be connected to; `allowed_networks` lists the operator's exceptions.
///
/// # Errors
/// The address is refused. The text has the reason and the key that can allow it.
pub(super) fn check_address(address: IpAddr, allowed_networks: &[IpNet]) -> Result<(), String> {
    let refused_kind = match address {
        IpAddr::V4(v4) => refused_kind_v4(v4),
        IpAddr::V6(v6) => refused_kind_v6(v6),
    };
    match refused_kind {
        Some(_) if allowed_networks.iter().any(|net| net.contains(&address)) => Ok(()),
        Some(refused_kind) => Err(format!("{address} is {refused_kind}; images.remote_allowed_addresses can allow it")),
        None => Ok(()),
    }
}

/// Checks the server in `url` against the project's `restricted.images.servers`.
pub(super) fn check_server(url: &Url, policy: &ServerPolicy) -> Result<(), String> {
    let Some(allowed_servers) = &policy.allowed_servers else { return Ok(()) };
    if is_listed(url, policy) {
        return Ok(());
    }
    let allowed_servers: Vec<&str> = allowed_servers.iter().map(String::as_str).collect();
    // `remedy` returns the advice on how to lift the restriction.
    let remedy = remedy(RESTRICTED_IMAGES_SERVERS.name());
    Err(format!(
        "is not in {RESTRICTED_IMAGES_SERVERS} of the project: use one of {}, or {remedy}",
        allowed_servers.join(", ")
    ))
}

/// Checks an address of the server in `url` against the project's policy. The error omits the address: a tenant need
/// not learn what internal names resolve to.
pub(super) fn check_address_for_project(url: &Url, address: IpAddr, policy: &ServerPolicy) -> Result<(), String> {
    if !policy.requires_public_addresses || is_public(address) || is_listed(url, policy) {
        return Ok(());
    }
    Err(format!("has a private address; {}", remedy(RESTRICTED_IMAGES_SERVERS.name())))
}

fn is_listed(url: &Url, policy: &ServerPolicy) -> bool {
    let mut allowed_servers =
        policy.allowed_servers.iter().flatten().filter_map(|server| Url::parse(&format!("https://{server}")).ok());
    allowed_servers.any(|server| server.authority() == url.authority())
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            // Carrier-grade NAT, protocol assignments, benchmarks, and the reserved range.
            let is_special =
                matches!(v4.octets(), [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..] | [240..=255, ..]);
            refused_kind_v4(v4).is_none() && !v4.is_private() && !is_special
        }
        IpAddr::V6(v6) => match embedded_v4(v6) {
            Some(v4) => is_public(v4.into()),
            // Global unicast, without Teredo and the documentation range.
            None => matches!(v6.segments(), [0x2000..=0x3fff, ..]) && !matches!(v6.segments(), [0x2001, 0 | 0xdb8, ..]),
        },
    }
}

/// Describes the kind of an IPv4 address if it is refused by default.
fn refused_kind_v4(address: Ipv4Addr) -> Option<&'static str> {
    if address.is_loopback() {
        Some("a loopback address")
    } else if address.is_link_local() {
        Some("a link-local address")
    } else if address.octets()[0] == 0 {
        Some("not a host address")
    } else if address.is_multicast() || address.is_broadcast() {
        Some("a multicast or broadcast address")
    } else if address.is_documentation() {
        Some("a documentation address")
    } else {
        None
    }
}

/// Describes the kind of an IPv6 address if it is refused by default.
fn refused_kind_v6(address: Ipv6Addr) -> Option<&'static str> {
    if address.is_loopback() {
        Some("a loopback address")
    } else if address.is_unicast_link_local() {
        Some("a link-local address")
    } else if address.is_unspecified() {
        Some("not a host address")
    } else if address.is_multicast() {
        Some("a multicast or broadcast address")
    } else if address == METADATA_V6 {
        Some("the address of a metadata service")
    } else {
        embedded_v4(address).and_then(refused_kind_v4)
    }
}

/// Returns the IPv4 address that an IPv6 address represents: mapped, compatible, translated (NAT64) or 6to4.
fn embedded_v4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let segments = address.segments();
    let join_segments = |high: u16, low: u16| Some(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low)));
    match segments {
        [0, 0, 0, 0, 0, 0 | 0xffff, high, low] | [0, 0, 0, 0, 0xffff, 0, high, low] => join_segments(high, low),
        [0x64, 0xff9b, 0 | 1, _, _, _, high, low] => join_segments(high, low),
        [0x2002, high, low, ..] => join_segments(high, low),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_special_addresses_are_refused_in_every_notation() {
        for bad in [
            "127.0.0.1",
            "127.8.8.8",
            "169.254.1.2",
            "192.0.2.1",
            "0.0.0.0",
            "0.1.2.3",
            "224.0.0.1",
            "255.255.255.255",
            "::1",
            "::",
            "fe80::1",
            "ff02::1",
            "::ffff:127.0.0.1",
            "::ffff:169.254.1.2",
            "::ffff:192.0.2.1",
            "::127.0.0.1",
            "64:ff9b::a9fe:102",
            "64:ff9b:1::7f00:1",
            "2002:7f00:1::",
            "2002:a9fe:102::1",
            "::ffff:0:127.0.0.1",
        ] {
            assert!(check_address(bad.parse().unwrap(), &[]).is_err(), "{bad}");
        }
        for good in
            ["10.0.0.1", "192.168.1.1", "8.8.8.8", "fd00::1", "2001:db8::1", "64:ff9b::808:808", "2002:808:808::1"]
        {
            assert_eq!(check_address(good.parse().unwrap(), &[]), Ok(()), "{good}");
        }
    }

    #[test]
    fn tenants_reach_private_addresses_only_of_listed_servers() {
        let policy = ServerPolicy {
            allowed_servers: Some(["Mirror.invalid:443".to_owned()].into()),
            requires_public_addresses: true,
        };
        let allows = |url: &str, address: &str| {
            check_address_for_project(&Url::parse(url).unwrap(), address.parse().unwrap(), &policy).is_ok()
        };
        let v4 = ["10.0.0.1", "172.31.0.1", "192.168.1.1", "100.64.0.1", "198.19.0.1", "240.0.0.1", "127.0.0.1"];
        let v6 = ["::1", "fd00::1", "fec0::1", "::ffff:10.0.0.1", "64:ff9b::a00:1", "2002:c0a8:101::1"];
        for private in v4.into_iter().chain(v6) {
            assert!(allows("https://mirror.invalid/images", private), "{private}");
            assert!(!allows("https://mirror.invalid:8443", private) && !allows("https://other.invalid", private));
        }
        for public in ["172.32.0.1", "100.128.0.1", "2a00::1", "64:ff9b::ac20:1"] {
            assert!(allows("https://other.invalid", public), "{public}");
        }
    }

    #[test]
    fn the_operator_may_allow_networks() {
        let allowed = ["127.0.0.0/8".parse().unwrap(), "fe80::/10".parse().unwrap()];
        assert_eq!(check_address("127.0.0.1".parse().unwrap(), &allowed), Ok(()));
        assert_eq!(check_address("fe80::5".parse().unwrap(), &allowed), Ok(()));
        assert!(check_address("169.254.1.2".parse().unwrap(), &allowed).is_err());
        // An allowed IPv4 network does not include the IPv6 notations of its addresses.
        assert!(check_address("::ffff:127.0.0.1".parse().unwrap(), &allowed).is_err(), "only as it is written");
    }
}
