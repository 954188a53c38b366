//! The nftables set elements of all confined groups, a group being the guests of one restricted project on one bridge.
//! Elements are recomputed only for the groups that have changed. The tables identify a group by a number. A port is a
//! guest's interface on the bridge, and its `Record` is saved in a file for the next run of the agent.
//!
//! A former port is an interface that was confined, but is not in any group of the current policy. It stays confined
//! until `retain_former_interfaces` removes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::elements;
use super::records::Record;
use super::tables::ElementSet;
use crate::IfName;
use crate::confinement::{Group, GroupId, Policy, ResolverPorts};

/// The group number for ports that are in no group. Their guests reach only the internet, and no other guests.
pub(super) const NO_GROUP: u32 = 0;

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// Sorted by id like `Policy::groups`, so that `update` can compare the two lists in one iteration.
    current_groups: Vec<GroupElements>,
    /// The former ports.
    ungrouped_ports: BTreeMap<IfName, Record>,
    /// The interface records that differ from their files; `None` if the file must be removed.
    unsaved_records: BTreeMap<IfName, Option<Record>>,
}

/// A group with its elements.
#[derive(Debug)]
struct GroupElements {
    id: GroupId,
    inputs: Inputs,
    number: u32,
    elements: ElementSet,
}

/// The inputs from which the elements of a group are computed. The comparison of unchanged inputs is cheap, because
/// `Arc` compares its pointers first.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    group: Arc<Group>,
    /// Whether the bridge has only the cluster's own guests, and no other machines such as those of a LAN.
    has_only_cluster_guests: bool,
    /// The UDP and TCP port of the group's name server.
    resolver_port: Option<u16>,
}

impl Inputs {
    fn records(&self) -> impl Iterator<Item = (IfName, Record)> {
        let has_only_cluster_guests = self.has_only_cluster_guests;
        self.group
            .ports
            .iter()
            .map(move |port| (port.name.clone(), Record { port: port.clone(), has_only_cluster_guests }))
    }
}

impl Groups {
    /// `recorded_ports` are the interfaces that the previous run of the agent confined.
    pub(super) fn new(recorded_ports: BTreeMap<IfName, Record>) -> Self {
        Groups { ungrouped_ports: recorded_ports, ..Groups::default() }
    }

    pub(super) fn update(&mut self, policy: &Policy, resolvers: &ResolverPorts) {
        let mut old_groups = std::mem::take(&mut self.current_groups).into_iter().peekable();
        let mut resolvers = resolvers.iter().peekable();
        let mut changed_groups = Vec::new();
        for (id, group) in &policy.groups {
            while let Some(removed_group) = old_groups.next_if(|entry| entry.id < *id) {
                self.ungrouped_ports.extend(removed_group.inputs.records());
            }
            while resolvers.next_if(|(group_id, _)| *group_id < id).is_some() {}
            let inputs = Inputs {
                group: Arc::clone(group),
                has_only_cluster_guests: policy
                    .bridges
                    .get(&id.bridge)
                    .is_some_and(|bridge| !bridge.has_other_machines),
                resolver_port: resolvers.next_if(|(group_id, _)| *group_id == id).map(|(_, port)| *port),
            };
            match old_groups.next_if(|entry| entry.id == *id) {
                Some(entry) if entry.inputs == inputs => self.current_groups.push(GroupElements { inputs, ..entry }),
                Some(entry) => {
                    self.ungrouped_ports.extend(entry.inputs.records());
                    changed_groups.push((id, inputs, Some(entry.number)));
                }
                None => changed_groups.push((id, inputs, None)),
            }
        }
        for removed_group in old_groups {
            self.ungrouped_ports.extend(removed_group.inputs.records());
        }
        // A new group gets the lowest free number. The other groups keep their numbers, so their elements stay the
        // same.
        let kept_numbers = changed_groups.iter().filter_map(|(_, _, number)| *number);
        let used_numbers: BTreeSet<u32> =
            self.current_groups.iter().map(|entry| entry.number).chain(kept_numbers).collect();
        let mut free_numbers = (1..u32::MAX).filter(|number| !used_numbers.contains(number));
        for (id, inputs, number) in changed_groups {
            let number = number.or_else(|| free_numbers.next()).unwrap_or(NO_GROUP);
            self.compute_elements(id, inputs, number);
        }
    }

    fn compute_elements(&mut self, id: &GroupId, inputs: Inputs, number: u32) {
        let mut group_elements = elements::group_elements(id, &inputs.group, number, inputs.resolver_port);
        for (name, record) in inputs.records() {
            group_elements.extend(elements::port_elements(&record.port, number, record.has_only_cluster_guests));
            if self.ungrouped_ports.remove(&name).as_ref() != Some(&record) {
                self.unsaved_records.insert(name, Some(record));
            }
        }
        let elements = Arc::new(group_elements.into_iter().collect());
        let position = self.current_groups.partition_point(|entry| entry.id < *id);
        self.current_groups.insert(position, GroupElements { id: id.clone(), inputs, number, elements });
    }

    pub(super) fn former_interfaces(&self) -> Vec<IfName> {
        self.ungrouped_ports.keys().cloned().collect()
    }

    /// Removes the rules of the former ports that are not in `kept_ports`.
    pub(super) fn retain_former_interfaces(&mut self, kept_ports: &BTreeSet<IfName>) {
        for (name, _) in self.ungrouped_ports.extract_if(.., |name, _| !kept_ports.contains(name)) {
            self.unsaved_records.insert(name, None);
        }
    }

    /// Returns all elements. A former port keeps the elements for its addresses, but gets `NO_GROUP`, because the
    /// number of its old group may be reassigned to another project.
    pub(super) fn element_sets(&self) -> Vec<ElementSet> {
        let former_port_elements =
            |record: &Record| elements::port_elements(&record.port, NO_GROUP, record.has_only_cluster_guests);
        let mut sets: Vec<ElementSet> = self.current_groups.iter().map(|entry| Arc::clone(&entry.elements)).collect();
        if !self.ungrouped_ports.is_empty() {
            sets.push(Arc::new(self.ungrouped_ports.values().flat_map(former_port_elements).collect()));
        }
        sets
    }

    pub(super) fn take_unsaved_records(&mut self) -> BTreeMap<IfName, Option<Record>> {
        std::mem::take(&mut self.unsaved_records)
    }
}
