//! Adds missing interfaces to the saved nft script that confines the guests of restricted projects. Starting a guest
//! records its interface at once, but the script is saved later, so an agent that is killed in between leaves a script
//! without that guest.

use std::collections::{BTreeMap, BTreeSet};

use super::elements::{self, Element, TABLE};
use super::groups::NO_GROUP;
use super::records::{self, Record};
use super::tables::RULES;
use crate::state::StateDirectory;
use crate::{Error, IfName};

/// If `script` defines the confinement tables, adds the interfaces that have a record in the directory `interfaces` and
/// that the script lacks. Other scripts are returned unchanged.
pub(super) async fn complete_script(interfaces: &StateDirectory, script: String) -> Result<String, Error> {
    if !script.contains(&format!("table inet {TABLE} {{")) {
        return Ok(script);
    }
    Ok(with_interfaces(script, &interfaces.run_blocking(records::read).await?))
}

/// Adds the recorded interfaces that `script` lacks to its nft sets and maps, whose entries are called elements.
///
/// A confined interface normally belongs to a numbered group: the guests of its project on its bridge. The added
/// interfaces get `NO_GROUP` instead, with which they reach only the internet. In a record, `port` is the host's end of
/// the interface, and `has_only_cluster_guests` means that the interface's bridge has only the cluster's own guests.
fn with_interfaces(mut script: String, records: &BTreeMap<IfName, Record>) -> String {
    let quoted_strings: BTreeSet<&str> = script.split('"').collect();
    let missing_records = records.values().filter(|record| !quoted_strings.contains(record.port.name.as_str()));
    let new_elements: Vec<Element> = missing_records
        .flat_map(|record| elements::port_elements(&record.port, NO_GROUP, record.has_only_cluster_guests))
        .collect();
    if new_elements.is_empty() {
        return script;
    }
    // The script lacks the table of the `bridge` family if it was saved while the host had no confined interface.
    // `RULES` defines that table first, followed by the table of the `inet` family.
    if !script.contains(&format!("table bridge {TABLE} {{")) {
        script += RULES.split_once("table inet").map_or(RULES, |(bridge_rules, _)| bridge_rules);
    }
    script + &elements::commands("add", &new_elements.iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::confinement::Port;

    #[test]
    fn each_recorded_interface_is_added_once() {
        let record = |name: &str| {
            let name = IfName::new(name).unwrap();
            (name.clone(), Record { port: Port { name, allowed_sources: None }, has_only_cluster_guests: false })
        };
        let first = with_interfaces(String::new(), &[record("bst1")].into());
        let both = with_interfaces(first, &[record("bst1"), record("bst2")].into());
        // 0xd0000000 is the packet mark of `NO_GROUP`.
        for part in ["table bridge basalt__tenants {", "\"bst1\" : 0xd0000000", "\"bst2\" : 0xd0000000"] {
            assert_eq!(both.matches(part).count(), 1, "{part} in {both}");
        }
    }
}
