//! Proxy devices in NAT mode: traffic to ports of this host is translated and sent to guests, as by the forwards of a
//! bridge.
//!
//! ```text
//! table inet basalt__proxies
//!   inward, inward_own   destination NAT, for incoming packets and for those of the host itself
//!   back                 source NAT for clients on the guest's subnet: replies must come back through the host
//! ```
//! All proxies share one table, because they are created and removed with guests, which need not be on a managed
//! bridge.

use std::collections::BTreeSet;

use basalt_runtime::CommandRunner;
use ipnet::IpNet;

use crate::state::StateDirectory;
use crate::table::{Table, base_chain};
use crate::{Error, Forward, IfName, forward};

/// The second underscore avoids a conflict with a bridge's table, `basalt_NAME`: no interface name begins with `_`.
const TABLE_NAME: &str = "basalt__proxies";

/// Sends traffic to ports of this host to a guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Translation {
    pub forward: Forward,
    /// The guest's subnet: the addresses that reach the guest without being routed by this host.
    pub guest_subnet: IpNet,
}

/// Makes the table contain the rules for exactly these translations.
pub(crate) async fn ensure(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    translations: &[Translation],
) -> Result<(), Error> {
    let table_name = name();
    state.create()?;
    table(state, &table_name).ensure(runner, &chains(translations)).await
}

/// Returns a predicate that tests whether a translation is among the rules that were last loaded into nftables.
pub(crate) fn was_applied_predicate(state: &StateDirectory) -> Result<impl Fn(&Translation) -> bool + use<>, Error> {
    let script = table(state, &name()).last_loaded_script()?.unwrap_or_default();
    Ok(move |translation: &Translation| {
        let rule = forward::rule(&translation.forward);
        script.lines().any(|line| line.trim_start() == rule)
    })
}

/// Returns the table's name as an `IfName`, because the errors of a `Table` name an interface, and this table has none.
fn name() -> IfName {
    IfName::new(TABLE_NAME).expect("the table's name is a valid interface name")
}

fn table<'a>(state: &'a StateDirectory, table_name: &'a IfName) -> Table<'a> {
    Table { family: "inet", name: table_name.to_string(), state_directory: state, interface_for_errors: table_name }
}

fn chains(translations: &[Translation]) -> Vec<String> {
    let dnat_rules: Vec<String> = translations.iter().map(|translation| forward::rule(&translation.forward)).collect();
    let hairpin_rules: BTreeSet<String> = translations.iter().map(hairpin_rule).collect();
    let hairpin_rules: Vec<String> = hairpin_rules.into_iter().collect();
    let chains = [
        base_chain("inward", "nat hook prerouting priority dstnat", &dnat_rules),
        base_chain("inward_own", "nat hook output priority -100", &dnat_rules),
        base_chain("back", "nat hook postrouting priority srcnat", &hairpin_rules),
    ];
    chains.into_iter().flatten().collect()
}

fn hairpin_rule(translation: &Translation) -> String {
    let Translation { forward: Forward { target_address: target, .. }, guest_subnet } = translation;
    let family = if target.is_ipv4() { "ip" } else { "ip6" };
    format!("ct status dnat {family} saddr {guest_subnet} {family} daddr {target} masquerade")
}

#[cfg(test)]
mod tests {
    use basalt_model::network::balance::Transport;

    use super::*;

    #[test]
    fn replies_to_the_guest_subnet_come_back_through_the_host() {
        let translation = |listen: &str, port, target: &str, guest_subnet: &str| Translation {
            forward: Forward {
                listen_address: listen.parse().unwrap(),
                ports: Some((Transport::Tcp, port, port)),
                target_address: target.parse().unwrap(),
                target_port: None,
            },
            guest_subnet: guest_subnet.parse().unwrap(),
        };
        let all = [
            translation("192.0.2.1", 80, "10.1.0.5", "10.1.0.0/24"),
            translation("192.0.2.1", 443, "10.1.0.5", "10.1.0.0/24"),
            translation("2001:db8::1", 80, "2001:db8:1::5", "2001:db8:1::5/128"),
        ];
        let inward = "\
\t\tip daddr 192.0.2.1 fib daddr type local tcp dport 80 dnat ip to 10.1.0.5
\t\tip daddr 192.0.2.1 fib daddr type local tcp dport 443 dnat ip to 10.1.0.5
\t\tip6 daddr 2001:db8::1 fib daddr type local tcp dport 80 dnat ip6 to 2001:db8:1::5
";
        let back = "\
\t\tct status dnat ip saddr 10.1.0.0/24 ip daddr 10.1.0.5 masquerade
\t\tct status dnat ip6 saddr 2001:db8:1::5/128 ip6 daddr 2001:db8:1::5 masquerade
";
        let chain = |name: &str, hook: &str, rules: &str| {
            format!("\tchain {name} {{\n\t\ttype nat hook {hook}; policy accept;\n{rules}\t}}\n")
        };
        let expected = [
            chain("inward", "prerouting priority dstnat", inward),
            chain("inward_own", "output priority -100", inward),
            chain("back", "postrouting priority srcnat", back),
        ];
        assert_eq!(chains(&all), expected);
        assert_eq!(chains(&[]), Vec::<String>::new());
    }
}
