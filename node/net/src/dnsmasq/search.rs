//! Per-client DNS search domains: the instance `web` of project `blue` searches the subdomain `blue` before the
//! bridge's domain. Otherwise it would resolve `db` to an instance of another project.
//!
//! dnsmasq selects DHCP options by tags. Its hosts file must not set tags, because dnsmasq 2.90 crashes on SIGHUP after
//! it has served a client that is tagged there. Tags in other files change only with a restart, which interrupts DNS.
//! So a constant file gives each client one tag per byte of its MAC address, and an option requires all six tags.

use std::collections::BTreeSet;

use crate::{BridgeSpec, StaticLease};

const MAC_BYTES: usize = 6;

fn tag(index: usize, byte: u8) -> String {
    format!("mac{index}-{byte:02x}")
}

/// Returns the configuration file that sets the tags.
pub(super) fn tags_file() -> String {
    let format_line = |index: usize, byte: u8| {
        let leading_wildcards = "*:".repeat(index);
        let trailing_wildcards = ":*".repeat(MAC_BYTES - 1 - index);
        format!("dhcp-mac=set:{},{leading_wildcards}{byte:02x}{trailing_wildcards}\n", tag(index, byte))
    };
    (0..MAC_BYTES).flat_map(|index| (0..=u8::MAX).map(move |byte| format_line(index, byte))).collect()
}

/// Returns the content for `--dhcp-optsfile`, in a stable order.
pub(super) fn options_file(spec: &BridgeSpec) -> String {
    // Only a bridge that spans the cluster (`span` lists its other hosts) has per-project subdomains, and `dns.search`
    // overrides them.
    if spec.span.is_none() || !spec.dns_search.is_empty() {
        return String::new();
    }
    let Some(domain) = &spec.dns_domain else { return String::new() };
    let option_lines = |lease: &StaticLease| {
        let subdomain = lease.subdomain.as_ref()?;
        let tags = lease.mac.0.into_iter().enumerate().map(|(index, byte)| format!("tag:{}", tag(index, byte)));
        let tags = tags.collect::<Vec<_>>().join(",");
        Some(format!(
            "{tags},option:domain-name,{subdomain}.{domain}\n{tags},option:domain-search,{subdomain}.{domain},{domain}\n"
        ))
    };
    spec.static_leases.iter().filter_map(option_lines).collect::<BTreeSet<_>>().into_iter().collect()
}
