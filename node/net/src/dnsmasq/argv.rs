//! Pure functions that build the argument list of a bridge's dnsmasq, and its tag: an environment variable with the
//! settings that the arguments do not show. The agent compares both with those of a running dnsmasq, to decide whether
//! to restart it. In this file, a lease is always a DHCP lease.
//!
//! `BridgeSpec::span` is set for a spanning bridge, which other hosts have too. Its dnsmasq serves only static leases.

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use ipnet::Ipv4Net;

use crate::BridgeSpec;

pub(super) const PROGRAM: &str = "dnsmasq";
/// Environment variable with the interface and addresses that dnsmasq was started for; the arguments do not show them.
pub(super) const TAG_VARIABLE: &str = "BASALT_BRIDGE";

/// The paths of the files that dnsmasq reads and writes.
pub(super) struct Files {
    pub(super) pid: PathBuf,
    pub(super) leases: PathBuf,
    /// The static DHCP leases.
    pub(super) static_leases: PathBuf,
    /// The DNS names of guests.
    pub(super) names: PathBuf,
    /// The DNS names of the guests of all hosts, if the network spans several.
    pub(super) cluster_names: PathBuf,
    /// DHCP options.
    pub(super) options: PathBuf,
    /// The configuration of dnsmasq's DHCP tags, which are unrelated to the tag in the environment.
    pub(super) tags: PathBuf,
    /// The file with the user's `raw.dnsmasq` lines.
    pub(super) user_lines: Option<PathBuf>,
}

/// The argument that identifies Basalt's dnsmasq processes.
pub(super) fn pid_file_argument(path: &std::path::Path) -> String {
    format!("--pid-file={}", path.display())
}

/// Returns the value of [`TAG_VARIABLE`]. It covers what dnsmasq reads only at startup: the interface index, the
/// addresses, and the user's `raw.dnsmasq` configuration, which is in `lines`.
pub(super) fn environment_tag(spec: &BridgeSpec, index: u32, lines: Option<&str>) -> String {
    let mut tag = format!("{} {index}", spec.name);
    // Writing to a string cannot fail.
    if let Some(net) = spec.ipv4 {
        let _ = write!(tag, " {net}");
    }
    if let Some(net) = spec.ipv6 {
        let _ = write!(tag, " {net}");
    }
    if let Some(lines) = lines {
        let mut hasher = DefaultHasher::new();
        lines.hash(&mut hasher);
        let _ = write!(tag, " {:x}", hasher.finish());
    }
    tag
}

pub(super) fn args(spec: &BridgeSpec, files: &Files, user: &str) -> Vec<String> {
    let bridge = &spec.name;
    let user_config_path = files.user_lines.as_deref().map(|path| path.display().to_string()).unwrap_or_default();
    let mut args = vec![
        // This option keeps dnsmasq from reading the host's own configuration file, even if the file name is empty.
        format!("--conf-file={user_config_path}"),
        pid_file_argument(&files.pid),
        format!("--user={user}"),
        "--bind-interfaces".to_owned(),
        "--except-interface=lo".to_owned(),
        format!("--interface={bridge}"),
        "--strict-order".to_owned(),
        // Names without dots, and reverse lookups of private networks, are not forwarded upstream.
        "--domain-needed".to_owned(),
        "--bogus-priv".to_owned(),
        "--no-hosts".to_owned(),
    ];
    if let Some(domain) = &spec.dns_domain {
        args.push(format!("--domain={domain}"));
        args.push(format!("--local=/{domain}/"));
        args.push(format!("--interface-name=_gateway.{domain},{bridge}"));
        args.push(format!("--addn-hosts={}", files.names.display()));
        args.extend(spec.span.as_ref().map(|_| format!("--addn-hosts={}", files.cluster_names.display())));
    }
    let count_before_dhcp = args.len();
    args.extend(dhcp4_arguments(spec));
    args.extend(dhcp6_arguments(spec));
    if args.len() > count_before_dhcp {
        args.extend([
            format!("--dhcp-leasefile={}", files.leases.display()),
            format!("--dhcp-hostsfile={}", files.static_leases.display()),
            format!("--dhcp-lease-max={}", lease_limit(spec)),
            "--dhcp-authoritative".to_owned(),
            "--dhcp-no-override".to_owned(),
            "--dhcp-rapid-commit".to_owned(),
            "--no-ping".to_owned(),
            "--quiet-dhcp".to_owned(),
            "--quiet-dhcp6".to_owned(),
            "--quiet-ra".to_owned(),
        ]);
        if spec.span.is_some() {
            args.push(format!("--dhcp-optsfile={}", files.options.display()));
            args.push(format!("--conf-file={}", files.tags.display()));
        }
        if !spec.allows_client_host_names {
            // Ignore the host names that DHCP clients send: otherwise a client could take over another client's name.
            args.push("--dhcp-ignore-names".to_owned());
        }
    }
    args
}

fn dhcp4_arguments(spec: &BridgeSpec) -> Vec<String> {
    if !spec.ipv4_dhcp {
        return Vec::new();
    }
    let Some(net) = spec.ipv4 else { return Vec::new() };
    let mask = net.netmask();
    let expiry = spec.ipv4_dhcp_expiry.as_secs();
    let range_argument = |(first, last): (Ipv4Addr, Ipv4Addr)| format!("--dhcp-range={first},{last},{mask},{expiry}");
    let mut args: Vec<String> = match spec.span {
        Some(_) => vec![format!("--dhcp-range={},static,{mask},{expiry}", net.network())],
        None => ranges(spec, net).into_iter().map(range_argument).collect(),
    };
    match spec.ipv4_dhcp_gateway {
        Some(gateway) => args.push(format!("--dhcp-option=option:router,{gateway}")),
        // Naming the option without a value makes dnsmasq announce no router.
        None if !spec.ipv4_routing => args.push("--dhcp-option=option:router".to_owned()),
        None => {}
    }
    if let Some(mtu) = spec.mtu {
        args.push(format!("--dhcp-option-force=option:mtu,{mtu}"));
    }
    args.extend(option("option:dns-server", spec.dns_servers.iter().filter(|ip| ip.is_ipv4())));
    args.extend(option("option:domain-search", &spec.dns_search));
    args.extend(option("option:classless-static-route", routes(spec, net)));
    args
}

fn ranges(spec: &BridgeSpec, net: Ipv4Net) -> Vec<(Ipv4Addr, Ipv4Addr)> {
    if spec.ipv4_dhcp_ranges.is_empty() { vec![host_range(net)] } else { spec.ipv4_dhcp_ranges.clone() }
}

/// Returns the maximum number of leases: one for each address in the IPv4 ranges, but at least dnsmasq's default of
/// 1000. The number is doubled if clients can also have an IPv6 lease.
fn lease_limit(spec: &BridgeSpec) -> u64 {
    let ranges = spec.ipv4.map(|net| ranges(spec, net)).unwrap_or_default();
    let range_size = |(first, last): (Ipv4Addr, Ipv4Addr)| u64::from(u32::from(last).saturating_sub(first.into())) + 1;
    let client_count = ranges.into_iter().map(range_size).sum::<u64>().max(1000);
    if spec.ipv6.is_some() { 2 * client_count } else { client_count }
}

/// The argument that sends a DHCP option with these values; `None` if there are no values.
fn option<T: ToString>(name: &str, values: impl IntoIterator<Item = T>) -> Option<String> {
    let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    (!values.is_empty()).then(|| format!("--dhcp-option-force={name},{}", values.join(",")))
}

/// Returns the static routes for DHCP clients, as alternating subnets and gateways. Clients that are given routes
/// ignore the announced router (RFC 3442), so the default route is added to the list.
fn routes(spec: &BridgeSpec, net: Ipv4Net) -> Vec<String> {
    let default_gateway = spec.ipv4_dhcp_gateway.or_else(|| spec.ipv4_routing.then(|| net.addr()));
    let default_route = default_gateway.map(|gateway| (Ipv4Net::default(), gateway));
    let configured_routes = &spec.ipv4_dhcp_routes;
    let lacks_default = !configured_routes.is_empty() && configured_routes.iter().all(|(net, _)| net.prefix_len() > 0);
    let added_route = if lacks_default { default_route } else { None };
    configured_routes
        .iter()
        .copied()
        .chain(added_route)
        .flat_map(|(net, gateway)| [net.to_string(), gateway.to_string()])
        .collect()
}

/// The host addresses of the subnet; dnsmasq itself leaves out its own address.
fn host_range(net: Ipv4Net) -> (Ipv4Addr, Ipv4Addr) {
    let network = u32::from(net.network());
    let broadcast = u32::from(net.broadcast());
    (Ipv4Addr::from(network + 1), Ipv4Addr::from(broadcast - 1))
}

fn dhcp6_arguments(spec: &BridgeSpec) -> Vec<String> {
    if !spec.ipv6_dhcp {
        return Vec::new();
    }
    let Some(net) = spec.ipv6 else { return Vec::new() };
    let ranges = if spec.ipv6_dhcp_stateful && spec.span.is_some() {
        let prefix = net.prefix_len();
        let expiry = spec.ipv6_dhcp_expiry.as_secs();
        vec![format!("--dhcp-range={},static,{prefix},{expiry}", net.network())]
    } else if spec.ipv6_dhcp_stateful {
        let network = u128::from(net.network());
        let last = u128::from(net.broadcast());
        let whole_subnet = [(Ipv6Addr::from(network + 2), Ipv6Addr::from(last))];
        let ranges = if spec.ipv6_dhcp_ranges.is_empty() { &whole_subnet[..] } else { &spec.ipv6_dhcp_ranges };
        let prefix = net.prefix_len();
        let expiry = spec.ipv6_dhcp_expiry.as_secs();
        ranges.iter().map(|(first, last)| format!("--dhcp-range={first},{last},{prefix},{expiry}")).collect()
    } else {
        // With `static`, DHCPv6 gives only fixed addresses; every client also configures an address by SLAAC.
        let has_fixed_addresses =
            spec.static_leases.iter().filter_map(|lease| lease.ipv6).any(|ip| spec.can_assign(ip.into()));
        let mode = if has_fixed_addresses { "static,slaac" } else { "ra-stateless" };
        vec![format!("--dhcp-range=::,constructor:{},{mode},ra-names", spec.name)]
    };
    let mut args = vec!["--enable-ra".to_owned()];
    args.extend(ranges);
    let servers = spec.dns_servers.iter().filter(|ip| ip.is_ipv6()).map(|ip| format!("[{ip}]"));
    args.extend(option("option6:dns-server", servers));
    args.extend(option("option6:domain-search", &spec.dns_search));
    if let Some(mtu) = spec.mtu {
        // The final 0 selects the default interval between router advertisements.
        args.push(format!("--ra-param={},mtu:{mtu},0", spec.name));
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DnsName, HwAddr, IfName, StaticLease};

    fn spec() -> BridgeSpec {
        BridgeSpec {
            ipv4: Some("10.1.2.1/24".parse().unwrap()),
            dns_domain: Some(DnsName::new("lab").unwrap()),
            ..BridgeSpec::new(IfName::new("br0").unwrap())
        }
    }

    /// Returns the arguments for a bridge, one per line.
    fn text(spec: &BridgeSpec) -> String {
        let file = |name: &str| PathBuf::from("/s").join(name);
        let pid = file("pid");
        let leases = file("leases");
        let hosts = file("hosts");
        let names = file("names");
        let lines = (!spec.raw_dnsmasq.is_empty()).then(|| file("lines"));
        let [all_names, options, tags] = ["all", "options", "tags"].map(file);
        let files = Files {
            pid,
            leases,
            static_leases: hosts,
            names,
            cluster_names: all_names,
            options,
            tags,
            user_lines: lines,
        };
        args(spec, &files, "dnsmasq").join("\n")
    }

    #[test]
    fn default_arguments() {
        let expected = "\
--conf-file=
--pid-file=/s/pid
--user=dnsmasq
--bind-interfaces
--except-interface=lo
--interface=br0
--strict-order
--domain-needed
--bogus-priv
--no-hosts
--domain=lab
--local=/lab/
--interface-name=_gateway.lab,br0
--addn-hosts=/s/names
--dhcp-range=10.1.2.1,10.1.2.254,255.255.255.0,3600
--dhcp-leasefile=/s/leases
--dhcp-hostsfile=/s/hosts
--dhcp-lease-max=1000
--dhcp-authoritative
--dhcp-no-override
--dhcp-rapid-commit
--no-ping
--quiet-dhcp
--quiet-dhcp6
--quiet-ra
--dhcp-ignore-names";
        assert_eq!(text(&spec()), expected);
    }

    #[test]
    fn options() {
        let range = ("10.1.2.50".parse().unwrap(), "10.1.2.60".parse().unwrap());
        let spec = BridgeSpec {
            ipv4_dhcp_ranges: vec![range, range],
            ipv4_routing: false,
            mtu: Some(1400),
            ipv6: Some("fd00:1::1/64".parse().unwrap()),
            ..spec()
        };
        let lines = text(&spec);
        let count = |line: &str| lines.lines().filter(|&l| l == line).count();
        assert_eq!(count("--dhcp-range=10.1.2.50,10.1.2.60,255.255.255.0,3600"), 2, "{lines}");
        assert_eq!(count("--dhcp-option=option:router"), 1, "{lines}");
        assert_eq!(count("--dhcp-option-force=option:mtu,1400"), 1, "{lines}");
        assert_eq!(count("--enable-ra"), 1, "{lines}");
        assert_eq!(count("--dhcp-range=::,constructor:br0,ra-stateless,ra-names"), 1, "{lines}");
        let stateful = text(&BridgeSpec { ipv6_dhcp_stateful: true, ..spec });
        let line = "--dhcp-range=fd00:1::2,fd00:1::ffff:ffff:ffff:ffff,64,3600";
        assert!(stateful.lines().any(|l| l == line), "{stateful}");
    }

    #[test]
    fn raw_dnsmasq_is_passed_as_a_configuration_file() {
        let lines = text(&BridgeSpec { raw_dnsmasq: "no-resolv".into(), ..spec() });
        assert!(lines.starts_with("--conf-file=/s/lines\n"), "{lines}");
    }

    #[test]
    fn a_spanning_bridge_serves_only_static_leases() {
        let ipv6 = "fd00:1::1/64".parse().ok();
        let lines = text(&BridgeSpec { span: Some(crate::Span::default()), ipv6, ipv6_dhcp_stateful: true, ..spec() });
        let ranges: Vec<&str> = lines.lines().filter_map(|line| line.strip_prefix("--dhcp-range=")).collect();
        assert_eq!(ranges, ["10.1.2.0,static,255.255.255.0,3600", "fd00:1::,static,64,3600"]);
        assert!(lines.contains("--addn-hosts=/s/all\n"), "{lines}");
    }

    #[test]
    fn dns_without_dhcp() {
        let lines = text(&BridgeSpec { ipv4_dhcp: false, ..spec() });
        assert!(!lines.contains("dhcp"), "{lines}");
    }

    #[test]
    fn dhcp_options_announce_dns_servers_and_routes() {
        let spec = BridgeSpec {
            ipv6: "fd00:1::1/64".parse().ok(),
            ipv6_dhcp_stateful: true,
            ipv6_dhcp_ranges: vec![("fd00:1::10".parse().unwrap(), "fd00:1::99".parse().unwrap())],
            dns_servers: vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()],
            dns_search: vec![DnsName::new("lab").unwrap(), DnsName::new("example.org").unwrap()],
            ipv4_dhcp_routes: vec![("10.9.0.0/16".parse().unwrap(), "10.1.2.9".parse().unwrap())],
            allows_client_host_names: true,
            ..spec()
        };
        let lines = text(&spec);
        for wanted in [
            "--dhcp-range=fd00:1::10,fd00:1::99,64,3600",
            "--dhcp-option-force=option:dns-server,192.0.2.1",
            "--dhcp-option-force=option6:dns-server,[2001:db8::1]",
            "--dhcp-option-force=option:domain-search,lab,example.org",
            "--dhcp-option-force=option6:domain-search,lab,example.org",
            "--dhcp-option-force=option:classless-static-route,10.9.0.0/16,10.1.2.9,0.0.0.0/0,10.1.2.1",
        ] {
            assert!(lines.lines().any(|line| line == wanted), "{wanted}: {lines}");
        }
        assert!(!lines.contains("--dhcp-ignore-names"));
    }

    #[test]
    fn the_limit_of_leases_fits_the_range() {
        let limit = |spec: &BridgeSpec| {
            let lines = text(spec);
            lines.lines().find_map(|l| l.strip_prefix("--dhcp-lease-max=")?.parse::<u64>().ok()).unwrap()
        };
        let wide = BridgeSpec { ipv4: "10.1.0.1/16".parse().ok(), ..spec() };
        assert_eq!((limit(&spec()), limit(&wide)), (1000, 65_534));
        let range = ("10.1.2.0".parse().unwrap(), "10.1.7.255".parse().unwrap());
        assert_eq!(limit(&BridgeSpec { ipv4_dhcp_ranges: vec![range], ..wide.clone() }), 1536);
        // An IPv6 lease counts too.
        assert_eq!(limit(&BridgeSpec { ipv6: "fd00:1::1/64".parse().ok(), ..wide }), 2 * 65_534);
    }

    #[test]
    fn fixed_ipv6_addresses_need_dhcpv6() {
        let lease = StaticLease {
            mac: HwAddr([2; 6]),
            ipv4: None,
            ipv6: "fd00:1::9".parse().ok(),
            hostname: None,
            subdomain: None,
        };
        let mut spec = BridgeSpec { ipv6: "fd00:1::1/64".parse().ok(), ..spec() };
        assert!(text(&spec).contains(",ra-stateless,ra-names"));
        spec.static_leases.push(lease);
        assert!(text(&spec).contains("--dhcp-range=::,constructor:br0,static,slaac,ra-names"));
        spec.static_leases[0].ipv6 = "fd00:2::9".parse().ok();
        assert!(text(&spec).contains(",ra-stateless,ra-names"));
    }

    #[test]
    fn tags_name_the_interface_and_its_addresses() {
        assert_eq!(environment_tag(&spec(), 7, None), "br0 7 10.1.2.1/24");
        let both = BridgeSpec { ipv6: "fd00:1::1/64".parse().ok(), ..spec() };
        assert_eq!(environment_tag(&both, 7, None), "br0 7 10.1.2.1/24 fd00:1::1/64");
        assert_ne!(
            environment_tag(&both, 7, Some("no-resolv")),
            environment_tag(&both, 7, Some("no-hosts")),
            "changed lines need a restart"
        );
    }
}
