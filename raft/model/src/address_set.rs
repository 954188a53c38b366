//! Address sets: named groups of addresses that rules of access control lists refer to as `$NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::change::{Change, ProjectObject, Section};
use crate::generation::Expect;
use crate::keys::{self, InvalidKey};
use crate::rejected::{Outcome, already_exists, invalid, next_generation, not_found};
use crate::{ClusterState, Generation, InProject, ProjectName, Rejected, SetName};

const OBJECT_TYPE: &str = "network address set";

/// Key of an address set.
pub type SetKey = InProject<SetName>;

/// One address set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressSet {
    pub name: SetName,
    /// Project that owns the set.
    #[serde(default = "ProjectName::default_project", skip_serializing_if = "ProjectName::is_default")]
    pub project: ProjectName,
    /// Number that names the set in the OVN northbound database (`basalt_set{number}_...`). Assigned by apply and never
    /// reused.
    #[serde(rename = "number")]
    pub ovn_number: u32,
    pub description: String,
    /// Only `user.*` keys are allowed.
    pub config: BTreeMap<String, String>,
    /// Addresses and networks of both families, as the user wrote them.
    pub addresses: Vec<String>,
    pub generation: Generation,
}

impl AddressSet {
    /// Creates a set without addresses in the default project. Apply has not assigned its number yet.
    pub fn new(name: SetName) -> Self {
        let description = String::new();
        let config = BTreeMap::new();
        let addresses = Vec::new();
        let project = ProjectName::default_project();
        AddressSet { name, project, ovn_number: 0, description, config, addresses, generation: Generation(1) }
    }

    /// Returns the key of the set.
    pub fn id(&self) -> SetKey {
        InProject { project: self.project.clone(), name: self.name.clone() }
    }

    /// Returns the addresses and networks in the set, sorted.
    pub fn nets(&self) -> BTreeSet<IpNet> {
        self.addresses.iter().filter_map(|text| parse_net(text)).collect()
    }
}

fn parse_net(text: &str) -> Option<IpNet> {
    text.parse::<IpNet>().ok().map(|net| net.trunc()).or_else(|| Some(text.parse::<IpAddr>().ok()?.into()))
}

/// Checks the configuration and the addresses of a set. An error names the invalid key or field.
pub fn check(set: &AddressSet, feature_level: u32) -> Result<(), InvalidKey> {
    if let Err(errors) = keys::validate(keys::address_set::TABLE, &set.config, feature_level)
        && let Some(first_error) = errors.into_iter().next()
    {
        return Err(InvalidKey { key: format!("config.{}", first_error.key), why: first_error.why });
    }
    let mut unique_nets = BTreeSet::new();
    for (index, text) in set.addresses.iter().enumerate() {
        let invalid_address = |why: String| InvalidKey { key: format!("addresses[{index}]"), why };
        let net = parse_net(text).ok_or_else(|| invalid_address(format!("{text:?} is not an address or a network")))?;
        if !unique_nets.insert(net) {
            return Err(invalid_address(format!("{text} is there twice")));
        }
    }
    Ok(())
}

/// Commands that change address sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressSetCommand {
    /// Creates or replaces a set. `expect` says whether the set must already exist, and with which generation.
    Put {
        set: Box<AddressSet>,
        expect: Expect,
    },
    Rename {
        name: SetKey,
        to: SetName,
    },
    Remove(SetKey),
}

impl Change for AddressSetCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            AddressSetCommand::Put { set, expect } => put(state, set, *expect),
            AddressSetCommand::Rename { name, to } => {
                let set = find_unused(state, name)?;
                let new_key = name.in_same_project(to.clone());
                if state.address_sets.contains_key(&new_key) {
                    return Err(already_exists(OBJECT_TYPE, to));
                }
                state.address_sets.remove(name);
                let renamed = AddressSet { name: to.clone(), generation: set.generation.next(), ..set };
                state.address_sets.insert(new_key, renamed);
                Ok(())
            }
            AddressSetCommand::Remove(name) => {
                find_unused(state, name)?;
                state.address_sets.remove(name);
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        2
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |id: &SetKey| ProjectObject {
            section: Section::Networks,
            object_type: OBJECT_TYPE,
            collection: "network-address-sets",
            name: id.name.to_string(),
            removal_command: Some(AddressSetCommand::Remove(id.clone())),
        };
        state.address_sets.keys().filter(|id| id.project == *project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        for (id, set) in state.address_sets.iter() {
            let name = &set.name;
            if *id != set.id() || state.network_project(&set.project) != set.project {
                violations
                    .push(format!("network address set {name} is kept under another name, or in a wrong project"));
            }
            if set.ovn_number == 0 || set.ovn_number > state.last_address_set_number {
                violations.push(format!("network address set {name} has a number that was not given out"));
            }
            if let Err(why) = check(set, state.feature_level) {
                violations.push(format!("network address set {name} may not be as it is: {why}"));
            }
        }
    }
}

fn put(state: &mut ClusterState, set: &AddressSet, expect: Expect) -> Outcome {
    let id = set.id();
    state.check_has_own_networks(&set.project, "network address sets")?;
    let existing_set = state.address_sets.get(&id);
    let generation = next_generation(OBJECT_TYPE, &set.name, existing_set.map(|s| s.generation), expect)?;
    let number = existing_set.map_or(state.last_address_set_number + 1, |existing_set| existing_set.ovn_number);
    check(set, state.feature_level).map_err(|e| invalid(&e.key, e.why))?;
    state.last_address_set_number = state.last_address_set_number.max(number);
    state.address_sets.insert(id, AddressSet { ovn_number: number, generation, ..set.clone() });
    Ok(())
}

/// Returns the set, if no rule refers to it.
fn find_unused(state: &ClusterState, id: &SetKey) -> Result<AddressSet, Rejected> {
    let set = state.address_sets.get(id).cloned().ok_or_else(|| not_found(OBJECT_TYPE, &id.name))?;
    match state.urls_of_acls_using_set(id).into_iter().next() {
        Some(referrer_url) => Err(Rejected::Taken(format!("{OBJECT_TYPE} {} is used by {referrer_url}", id.name))),
        None => Ok(set),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(addresses: &[&str]) -> AddressSet {
        let addresses = addresses.iter().map(|text| (*text).to_owned()).collect();
        AddressSet { addresses, ..AddressSet::new(SetName::new("office").unwrap()) }
    }

    #[test]
    fn addresses_and_networks_of_both_families() {
        let set = set(&["192.0.2.9", "198.51.100.7/24", "2001:db8::1", "2001:db8:1::/48"]);
        check(&set, 2).unwrap();
        let shown: Vec<String> = set.nets().iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["192.0.2.9/32", "198.51.100.0/24", "2001:db8::1/128", "2001:db8:1::/48"]);
    }

    #[test]
    fn the_error_names_the_invalid_address() {
        for (addresses, field) in [
            (&["192.0.2.300"][..], "addresses[0]"),
            (&["192.0.2.1", "192.0.2.1-192.0.2.9"], "addresses[1]"),
            (&["192.0.2.1", "192.0.2.1/32"], "addresses[1]"),
            (&["192.0.2.0/33"], "addresses[0]"),
            (&[""], "addresses[0]"),
        ] {
            assert_eq!(check(&set(addresses), 2).unwrap_err().key, field, "{addresses:?}");
        }
    }
}
