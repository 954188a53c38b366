//! Parses and edits dnsmasq's file of DHCP leases. Each lease is a line with the expiry time, the client (its MAC
//! address, or its IAID for IPv6), the IP address, the host name and the client id. `*` stands for a missing value.
//! IPv6 leases follow a line with the server's DUID.
//!
//! ```text
//! 1700000000 00:16:3e:00:00:02 10.1.2.9 web 01:00:16:3e:00:00:02
//! duid 00:01:00:01:2c:...
//! 1700000000 1052688 fd00:1::9 web 00:01:00:01:2d:...
//! ```
//! dnsmasq rewrites the file in place, so a malformed line is one that is only half written, and is skipped.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::HwAddr;

/// An address assigned by DHCP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DhcpLease {
    pub address: IpAddr,
    /// The client's hardware address; `None` for IPv6 leases, which do not have it.
    pub mac: Option<HwAddr>,
    /// The name that the client sent, or was assigned.
    pub hostname: Option<String>,
    /// When the lease expires; `None` for never.
    pub expires: Option<SystemTime>,
}

pub(crate) fn parse(text: &str) -> Vec<DhcpLease> {
    text.lines().filter_map(parse_line).collect()
}

/// Returns the file without the leases of these clients. IPv6 clients are recognised if their DUID ends in the hardware
/// address (RFC 8415, sections 11.2 and 11.4).
pub(super) fn without_clients(text: &str, removed_clients: &BTreeSet<HwAddr>) -> String {
    let is_removed = |line: &&str| {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            [_, client, address, _, id] => removed_clients.iter().any(|mac| {
                let mac = mac.to_string();
                client == mac || address.contains(':') && id.ends_with(&mac)
            }),
            _ => false,
        }
    };
    text.split_inclusive('\n').filter(|line| !is_removed(&line.trim_end())).collect()
}

/// Returns the lease file with every host name that is not in `assigned_names` removed.
pub(super) fn without_names(text: &str, assigned_names: &BTreeSet<&str>) -> String {
    let strip_name = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            [expires, client, address, name, id] if !assigned_names.contains(name) => {
                format!("{expires} {client} {address} * {id}")
            }
            _ => line.to_owned(),
        }
    };
    text.split_inclusive('\n').map(strip_name).collect()
}

fn parse_line(line: &str) -> Option<DhcpLease> {
    let mut words = line.split(' ');
    let expires: u64 = words.next()?.parse().ok()?;
    let client = words.next()?;
    let address: IpAddr = words.next()?.parse().ok()?;
    let hostname = words.next()?;
    // The client id is the last field; without it the line is incomplete.
    words.next()?;
    let mac = match address {
        IpAddr::V4(_) => client.parse().ok(),
        IpAddr::V6(_) => None,
    };
    Some(DhcpLease {
        address,
        mac,
        hostname: (hostname != "*").then(|| hostname.to_owned()),
        expires: (expires != 0).then(|| UNIX_EPOCH + Duration::from_secs(expires)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_families_and_skips_incomplete_lines() {
        let text = "\
1700000000 00:16:3e:00:00:02 10.1.2.9 web 01:00:16:3e:00:00:02
0 00:16:3e:00:00:03 10.1.2.10 * *
duid 00:01:00:01:2c:00:00:00:00:16:3e:00:00:01
1700000001 1052688 fd00:1::9 web 00:01:00:01:2d
1700000002 00:16:3e:00:00:04 10.1.";
        let leases = parse(text);
        assert_eq!(leases.len(), 3);
        assert_eq!(
            leases[0],
            DhcpLease {
                address: "10.1.2.9".parse().unwrap(),
                mac: Some(HwAddr([0, 0x16, 0x3e, 0, 0, 2])),
                hostname: Some("web".into()),
                expires: Some(UNIX_EPOCH + Duration::from_secs(1_700_000_000)),
            }
        );
        assert_eq!((leases[1].hostname.clone(), leases[1].expires), (None, None));
        assert_eq!((leases[2].address.is_ipv6(), leases[2].mac), (true, None));
    }

    #[test]
    fn drops_names_that_were_not_given() {
        let text = "\
1 00:16:3e:00:00:02 10.1.2.9 web 01:00:16:3e:00:00:02
1 00:16:3e:00:00:03 10.1.2.10 own *
duid 00:01:00:01:2c:00:00:00:00:16:3e:00:00:02
1 1052688 fd00:1::9 own 00:03:00:01:00:16:3e:00:00:02
";
        assert_eq!(without_names(text, &BTreeSet::from(["web"])), text.replace("own", "*"));
    }

    #[test]
    fn drops_the_leases_of_a_client() {
        let text = "\
1 00:16:3e:00:00:02 10.1.2.9 web 01:00:16:3e:00:00:02
1 00:16:3e:00:00:03 10.1.2.10 * *
duid 00:01:00:01:2c:00:00:00:00:16:3e:00:00:02
1 1052688 fd00:1::9 web 00:03:00:01:00:16:3e:00:00:02
1 1052689 fd00:1::10 db 00:03:00:01:00:16:3e:00:00:03
";
        let left = without_clients(text, &BTreeSet::from([HwAddr([0, 0x16, 0x3e, 0, 0, 2])]));
        let lines: Vec<&str> = left.lines().map(|line| line.split(' ').nth(2).unwrap_or("duid")).collect();
        assert_eq!(lines, ["10.1.2.10", "duid", "fd00:1::10"]);
        assert_eq!(without_clients(text, &BTreeSet::new()), text);
    }
}
