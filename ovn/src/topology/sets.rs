//! Builds the address sets in OVN's northbound database. The match expressions of ACLs refer to them by name, such as
//! `$basalt_set3_net7_ip4`, which has the numeric ids of the set and the network. Each network has its own copy of the
//! sets that it uses, so that a change of a network is one transaction, and unused sets have no rows.
//!
//! `LogicalTopology` is the input: all logical networks, with their access control lists and address sets.

use std::collections::BTreeSet;

use basalt_model::SetName;
use basalt_model::acl::{ParsedRule, Subject};

use super::facts::{AccessList, AddressSet, LogicalTopology, Network};
use crate::nb::{Rows, Table};

/// Each address family's name in OVN, and whether it is IPv4.
const FAMILIES: [(&str, bool); 2] = [("ip4", true), ("ip6", false)];

/// Adds the address sets that a network's access control lists refer to.
pub(super) fn add<'a>(
    rows: &mut Rows,
    facts: &LogicalTopology,
    net: &Network,
    lists: impl Iterator<Item = &'a AccessList>,
) {
    let used_sets: BTreeSet<&SetName> =
        lists.flat_map(|list| &list.rules).flat_map(|rule| referenced_sets(&rule.match_terms)).collect();
    for set in used_sets.into_iter().filter_map(|name| facts.address_sets.get(&net.name.in_same_project(name.clone())))
    {
        for (family, is_ipv4) in FAMILIES {
            let nets: Vec<String> = subnets_of_family(set, is_ipv4).collect();
            if !nets.is_empty() {
                rows.add(Table::AddressSet, net.row_key(&format!("set/{}-{family}", set.number)))
                    .set_text("name", row_name(set, net, family))
                    .set_texts("addresses", nets);
            }
        }
    }
}

fn referenced_sets(terms: &ParsedRule) -> impl Iterator<Item = &SetName> {
    terms.sources.iter().chain(&terms.destinations).filter_map(|subject| match subject {
        Subject::Set(name) => Some(name),
        Subject::Net(_)
        | Subject::Range(..)
        | Subject::Acl(_)
        | Subject::Internal
        | Subject::External
        | Subject::Peer(..) => None,
    })
}

fn subnets_of_family(set: &AddressSet, is_ipv4: bool) -> impl Iterator<Item = String> {
    set.nets.iter().filter(move |net| net.addr().is_ipv4() == is_ipv4).map(ToString::to_string)
}

/// Returns the name of the address set's row. It has no `-`, which would end the name in a match expression.
fn row_name(set: &AddressSet, net: &Network, family: &str) -> String {
    format!("basalt_set{}_net{}_{family}", set.number, net.number)
}

/// Returns the OVN expressions that match a packet's address against a set, one for each address family in the set.
/// `side` is `src` or `dst`.
pub(super) fn match_expressions(facts: &LogicalTopology, net: &Network, name: &SetName, side: &str) -> Vec<String> {
    let Some(set) = facts.address_sets.get(&net.name.in_same_project(name.clone())) else { return Vec::new() };
    let present_families =
        FAMILIES.into_iter().filter(|(_, is_ipv4)| subnets_of_family(set, *is_ipv4).next().is_some());
    present_families.map(|(family, _)| format!("{family}.{side} == ${}", row_name(set, net, family))).collect()
}
