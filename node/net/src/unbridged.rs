//! Filters and rate limits for guest interfaces that end at the host itself, without a bridge.
//!
//! The filters are nftables rules rather than sysctls of the interface, for two reasons: a rule is already in effect
//! for the first packet of a new interface, and IPv6 has no `rp_filter` sysctl to check source addresses.

use basalt_model::device::Rates;
use basalt_runtime::CommandRunner;

use crate::state::StateDirectory;
use crate::table::{Table, base_chain};
use crate::{Error, IfName, rates};

/// The second underscore avoids a conflict with a bridge's table, `basalt_NAME`.
const TABLE_NAME: &str = "basalt__direct";

/// The kind of an interface without a bridge. The host accepts no router advertisements from either kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unbridged {
    PointToPoint,
    /// Its guest may send only from the addresses that the host routes to it.
    Routed,
}

/// Makes the nftables table hold the rules for exactly these interfaces.
pub(crate) async fn ensure(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    interfaces: &[(&IfName, Unbridged, Rates)],
) -> Result<(), Error> {
    let drop_rule = |kinds: &[Unbridged], packet_match: &str| {
        let matching_interfaces = interfaces.iter().filter(|(_, kind, _)| kinds.contains(kind));
        let names: Vec<String> = matching_interfaces.map(|(name, ..)| format!("\"{name}\"")).collect();
        Vec::from_iter((!names.is_empty()).then(|| format!("iifname {{ {} }} {packet_match} drop", names.join(", "))))
    };
    let advertisement_rules = drop_rule(&[Unbridged::PointToPoint, Unbridged::Routed], "icmpv6 type nd-router-advert");
    // `send_rules` filter what guests send, starting with a reverse path check. `receive_rules` filter the traffic
    // to guests.
    let mut send_rules = drop_rule(&[Unbridged::Routed], "fib saddr . iif oif missing");
    let mut receive_rules = Vec::new();
    for (name, _, limits) in interfaces {
        send_rules.extend(rates::egress_rules(*limits).map(|rule| format!("iifname \"{name}\" {rule}")));
        receive_rules.extend(rates::ingress_rule(*limits).map(|rule| format!("oifname \"{name}\" {rule}")));
    }
    let hooks = [("prerouting", send_rules), ("input", advertisement_rules), ("postrouting", receive_rules)];
    let chains: Vec<String> = hooks
        .iter()
        .filter_map(|(hook, rules)| base_chain(hook, &format!("filter hook {hook} priority -300"), rules))
        .collect();
    let table_name = IfName::new(TABLE_NAME).expect("the table's name is a valid interface name");
    if !chains.is_empty() {
        state.create()?;
    }
    Table { family: "inet", name: table_name.to_string(), state_directory: state, interface_for_errors: &table_name }
        .ensure(runner, &chains)
        .await
}
