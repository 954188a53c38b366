//! Routing by packet mark: for each mark, a routing policy rule selects the routing table whose id equals the mark.
//! That table has only a default route.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_route::AddressFamily;
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use rtnetlink::{RouteMessageBuilder, RuleMessageBuilder};

use super::{dump, with_socket};

/// The priority of the rules. They are evaluated after the rule for the kernel's `local` table, and before the rules of
/// VPN programs.
const PRIORITY: u32 = 84;

/// A route that sends the packets with `mark` to `gateway`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MarkedRoute {
    pub(crate) mark: u32,
    pub(crate) gateway: IpAddr,
}

impl MarkedRoute {
    fn matches_rule(&self, rule: &RuleMessage) -> bool {
        rule_mark(rule) == Some(self.mark) && (rule.header.family == AddressFamily::Inet) == self.gateway.is_ipv4()
    }

    fn rule(&self) -> RuleMessage {
        let mark = self.mark;
        if self.gateway.is_ipv4() {
            RuleMessageBuilder::<Ipv4Addr>::new().priority(PRIORITY).fw_mark(mark).table_id(mark).build()
        } else {
            RuleMessageBuilder::<Ipv6Addr>::new().priority(PRIORITY).fw_mark(mark).table_id(mark).build()
        }
    }
}

/// Adds these routes through the link with this index. They take effect once `ensure_rules` has added their rules.
pub(crate) async fn add_routes(index: u32, routes: &[MarkedRoute]) -> io::Result<()> {
    for route in routes {
        let message = RouteMessageBuilder::<IpAddr>::new_static().gateway(route.gateway).output_interface(index);
        let message = message.table_id(route.mark).build();
        with_socket(async |handle| handle.route().replace(message).execute().await).await?;
    }
    Ok(())
}

/// Adds the rules of these routes, and removes the other rules for whose mark `is_managed_mark` holds.
pub(crate) async fn ensure_rules(routes: &[MarkedRoute], is_managed_mark: fn(u32) -> bool) -> io::Result<()> {
    let mut existing_rules = dump(|handle| handle.rule().dump().match_family(AddressFamily::Unspec).execute()).await?;
    existing_rules.retain(|rule| rule_mark(rule).is_some_and(is_managed_mark));
    for route in routes {
        if !existing_rules.iter().any(|rule| route.matches_rule(rule)) {
            with_socket(async |handle| handle.rule().add(route.rule()).execute().await).await?;
        }
    }
    for rule in existing_rules {
        if !routes.iter().any(|route| route.matches_rule(&rule)) {
            with_socket(async |handle| handle.rule().del(rule).execute().await).await?;
        }
    }
    Ok(())
}

/// The mark of a rule, if the rule has the priority `PRIORITY`.
fn rule_mark(rule: &RuleMessage) -> Option<u32> {
    if !rule.attributes.contains(&RuleAttribute::Priority(PRIORITY)) {
        return None;
    }
    rule.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::FwMark(mark) => Some(*mark),
        _ => None,
    })
}
