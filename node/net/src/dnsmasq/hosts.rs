//! The files that dnsmasq reads again on SIGHUP. They map hardware addresses to fixed IP addresses and names, map IP
//! addresses to further names, and set DHCP options. In this file, a lease is always a DHCP lease.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{lease::DhcpLease, search};
use crate::{BridgeSpec, DnsName, HwAddr, StaticLease};

/// The contents of the files that describe the DHCP clients.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Hosts {
    /// For `--dhcp-hostsfile`: one line per static lease, in a stable order.
    pub(super) leases: String,
    /// For `--addn-hosts`: names that cannot be put into a lease, such as names with dots, of which dnsmasq would keep
    /// only the first label.
    pub(super) names: String,
    /// For `--dhcp-optsfile`: the DNS search domains of each client.
    pub(super) options: String,
}

impl Hosts {
    /// A fixed address is left out if it is outside the subnet or an earlier line has it; its client then gets a
    /// dynamic address.
    pub(super) fn new(spec: &BridgeSpec, current_leases: &[DhcpLease]) -> Self {
        let mut static_leases: Vec<&StaticLease> =
            spec.static_leases.iter().filter(|lease| lease.mac.is_unicast()).collect();
        static_leases.sort();
        let mut assigned_addresses: BTreeSet<IpAddr> = BTreeSet::new();
        let mut assign = |ip: IpAddr| spec.can_assign(ip) && assigned_addresses.insert(ip);
        let current_leases: BTreeMap<HwAddr, IpAddr> =
            current_leases.iter().filter_map(|lease| Some((lease.mac?, lease.address))).collect();
        let mut leases = String::new();
        let mut names = String::new();
        for lease in static_leases {
            let ipv4 = lease.ipv4.map(IpAddr::V4).filter(|ip| assign(*ip));
            let ipv6 = lease.ipv6.map(IpAddr::V6).filter(|ip| assign(*ip));
            let lease_name = lease.hostname.as_ref().filter(|name| !name.as_str().contains('.') && !is_option(name));
            // dnsmasq ignores a line with only an IPv4 address when it serves IPv6, and vice versa. So add a line
            // without addresses for the other family. The last matching line wins.
            if spec.ipv4.is_some() && spec.ipv6.is_some() && ipv4.is_some() != ipv6.is_some() {
                leases += &hosts_file_line(lease.mac, [None, None], lease_name);
            }
            leases += &hosts_file_line(lease.mac, [ipv4, ipv6], lease_name);
            if let (Some(name), None, Some(domain)) = (&lease.hostname, lease_name, &spec.dns_domain) {
                let addresses = ipv4.or_else(|| current_leases.get(&lease.mac).copied()).into_iter().chain(ipv6);
                names.extend(addresses.map(|ip| format!("{ip} {name}.{domain}\n")));
            }
        }
        Self { leases, names, options: search::options_file(spec) }
    }

    /// Everything that dnsmasq has to read again if it changes.
    pub(super) fn text(&self) -> String {
        format!("{}{}{}", self.leases, self.names, self.options)
    }

    /// Returns the hardware addresses that are in `old_text`, an earlier [`Hosts::text`], and have been removed since.
    pub(super) fn removed_clients(&self, old_text: &str) -> BTreeSet<HwAddr> {
        &macs(old_text.lines()) - &macs(self.leases.lines())
    }

    /// Whether a remaining client had a name in `old_text`, an earlier [`Hosts::text`], and has none now.
    pub(super) fn removes_names(&self, old_text: &str) -> bool {
        let named_clients = |text: &str| macs(text.lines().filter(|line| assigned_name(line).is_some()));
        !(&named_clients(old_text) - &named_clients(&self.leases)).is_disjoint(&macs(self.leases.lines()))
    }

    /// Returns the host names that the static leases assign, which excludes those in `names`.
    pub(super) fn assigned_names(&self) -> BTreeSet<&str> {
        self.leases.lines().filter_map(assigned_name).collect()
    }
}

fn macs<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeSet<HwAddr> {
    lines.filter_map(|line| line.split(',').next()?.parse().ok()).collect()
}

/// Returns the name at the end of a line for `--dhcp-hostsfile`, after the addresses.
fn assigned_name(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once(',')?;
    let last_field = rest.rsplit(',').next()?;
    Some(last_field).filter(|last_field| !last_field.contains(':') && last_field.parse::<IpAddr>().is_err())
}

/// Whether dnsmasq reads `name` as an option of the lease: its duration, such as `2d`, or a keyword.
fn is_option(name: &DnsName) -> bool {
    let name = name.as_str();
    let number = name.strip_suffix(['w', 'd', 'h', 'm', 's']).filter(|number| !number.is_empty()).unwrap_or(name);
    number.bytes().all(|b| b.is_ascii_digit()) || matches!(name, "ignore" | "infinite")
}

fn hosts_file_line(mac: HwAddr, addresses: [Option<IpAddr>; 2], name: Option<&DnsName>) -> String {
    let addresses = addresses.into_iter().flatten().map(|ip| match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    });
    let parts = addresses.chain(name.map(ToString::to_string));
    let parts: Vec<String> = [mac.to_string()].into_iter().chain(parts).collect();
    parts.join(",") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IfName;

    fn lease(last_mac_byte: u8, ipv4: Option<&str>, ipv6: Option<&str>, name: Option<&str>) -> StaticLease {
        StaticLease {
            mac: HwAddr([0, 0x16, 0x3e, 0, 0, last_mac_byte]),
            ipv4: ipv4.map(|ip| ip.parse().unwrap()),
            ipv6: ipv6.map(|ip| ip.parse().unwrap()),
            hostname: name.map(|name| DnsName::new(name).unwrap()),
            subdomain: None,
        }
    }

    fn spec(static_leases: Vec<StaticLease>) -> BridgeSpec {
        BridgeSpec {
            ipv4: Some("10.1.2.1/24".parse().unwrap()),
            ipv6: "fd00:1::1/64".parse().ok(),
            dns_domain: Some(DnsName::new("lab").unwrap()),
            static_leases,
            ..BridgeSpec::new(IfName::new("br0").unwrap())
        }
    }

    #[test]
    fn a_line_for_each_client() {
        let spec = spec(vec![
            lease(2, Some("10.1.2.9"), Some("fd00:1::9"), Some("web")),
            lease(1, None, None, Some("db")),
            lease(3, None, None, None),
        ]);
        let expected = "00:16:3e:00:00:01,db\n00:16:3e:00:00:02,10.1.2.9,[fd00:1::9],web\n00:16:3e:00:00:03\n";
        assert_eq!(
            Hosts::new(&spec, &[]),
            Hosts { leases: expected.into(), names: String::new(), options: String::new() }
        );
    }

    #[test]
    fn names_that_look_like_options_do_not_belong_to_leases() {
        for name in ["2d", "ignore", "infinite"] {
            let hosts = Hosts::new(&spec(vec![lease(1, Some("10.1.2.9"), Some("fd00:1::9"), Some(name))]), &[]);
            assert_eq!(hosts.leases, "00:16:3e:00:00:01,10.1.2.9,[fd00:1::9]\n");
            assert_eq!(hosts.names, format!("10.1.2.9 {name}.lab\nfd00:1::9 {name}.lab\n"));
        }
        for name in ["2fa", "h", "infinite1"] {
            let hosts = Hosts::new(&spec(vec![lease(1, None, None, Some(name))]), &[]);
            assert_eq!(hosts.leases, format!("00:16:3e:00:00:01,{name}\n"));
        }
    }

    #[test]
    fn the_family_without_an_address_has_a_line_of_its_own() {
        let mut spec = spec(vec![lease(1, None, Some("fd00:1::9"), Some("web"))]);
        let both = "00:16:3e:00:00:01,web\n00:16:3e:00:00:01,[fd00:1::9],web\n";
        assert_eq!(Hosts::new(&spec, &[]).leases, both);
        spec.ipv4 = None;
        assert_eq!(Hosts::new(&spec, &[]).leases, "00:16:3e:00:00:01,[fd00:1::9],web\n");
    }

    #[test]
    fn addresses_that_are_taken_or_do_not_fit_are_left_out() {
        let mut spec = spec(vec![
            lease(1, Some("10.1.2.9"), None, None),
            lease(2, Some("10.1.2.9"), None, Some("twin")),
            lease(3, Some("10.1.3.9"), Some("fd00:2::9"), Some("lost")),
        ]);
        spec.ipv6 = None;
        let expected = "00:16:3e:00:00:01,10.1.2.9\n00:16:3e:00:00:02,twin\n00:16:3e:00:00:03,lost\n";
        assert_eq!(Hosts::new(&spec, &[]).leases, expected);
    }

    #[test]
    fn names_with_dots_follow_the_addresses() {
        let mut spec =
            spec(vec![lease(1, Some("10.1.2.9"), None, Some("web.blue")), lease(2, None, None, Some("db.blue"))]);
        spec.ipv6 = None;
        let held = super::super::lease::parse("1 00:16:3e:00:00:02 10.1.2.77 * *\n1 00:16:3e:00:00:09 10.1.2.78 * *\n");
        let hosts = Hosts::new(&spec, &held);
        assert_eq!(hosts.leases, "00:16:3e:00:00:01,10.1.2.9\n00:16:3e:00:00:02\n");
        assert_eq!(hosts.names, "10.1.2.9 web.blue.lab\n10.1.2.77 db.blue.lab\n");
    }

    #[test]
    fn finds_clients_that_lose_their_names() {
        let named = |name: Option<&str>| {
            let dual = lease(1, None, Some("fd00:1::9"), name);
            Hosts::new(&spec(vec![dual, lease(2, Some("10.1.2.9"), None, name.map(|_| "db"))]), &[])
        };
        let before = named(Some("web"));
        let now = named(None);
        assert_eq!((before.assigned_names(), now.assigned_names()), (BTreeSet::from(["db", "web"]), BTreeSet::new()));
        assert!(now.removes_names(&before.text()));
        assert!(!before.removes_names(&now.text()));
        for later in [named(Some("www")), Hosts::new(&spec(Vec::new()), &[])] {
            assert!(!later.removes_names(&before.text()), "{later:?}");
        }
    }

    #[test]
    fn finds_clients_that_are_gone() {
        let before =
            Hosts::new(&spec(vec![lease(1, Some("10.1.2.9"), None, Some("a.b")), lease(2, None, None, None)]), &[]);
        let now = Hosts::new(&spec(vec![lease(2, None, None, Some("x"))]), &[]);
        assert_eq!(now.removed_clients(&before.text()), BTreeSet::from([HwAddr([0, 0x16, 0x3e, 0, 0, 1])]));
        assert_eq!(now.removed_clients(&now.text()), BTreeSet::new());
    }
}
