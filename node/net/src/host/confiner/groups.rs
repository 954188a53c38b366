//! The nftables set elements of all groups. They are recomputed only for the groups that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::elements;
use super::records::Record;
use super::tables::ElementSet;
use crate::IfName;
use crate::confinement::{Group, GroupId, Policy, ResolverPorts};

/// The number of the group without peers, which reaches only the internet.
pub(super) const NO_GROUP: u32 = 0;

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// In the order of the policy, so that both can be compared without a search.
    current: Vec<GroupElements>,
    /// The interfaces that were confined, and that no group has now.
    ungrouped_ports: BTreeMap<IfName, Record>,
    /// The records that differ from their files.
    unsaved: BTreeMap<IfName, Option<Record>>,
}

/// A group with its elements.
#[derive(Debug)]
struct GroupElements {
    id: GroupId,
    inputs: Inputs,
    number: u32,
    elements: ElementSet,
}

/// The inputs from which the elements of a group are computed. An unchanged group is compared by pointer.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    group: Arc<Group>,
    is_enclosed: bool,
    resolver: Option<u16>,
}

impl Inputs {
    fn records(&self) -> impl Iterator<Item = (IfName, Record)> {
        let is_enclosed = self.is_enclosed;
        self.group.ports.iter().map(move |port| (port.name.clone(), Record { port: port.clone(), is_enclosed }))
    }
}

impl Groups {
    /// `recorded` are the interfaces that the previous agent has confined.
    pub(super) fn new(recorded: BTreeMap<IfName, Record>) -> Self {
        Groups { ungrouped_ports: recorded, ..Groups::default() }
    }

    pub(super) fn update(&mut self, policy: &Policy, resolvers: &ResolverPorts) {
        let mut before = std::mem::take(&mut self.current).into_iter().peekable();
        let mut resolvers = resolvers.iter().peekable();
        let mut changed = Vec::new();
        for (id, group) in &policy.groups {
            while let Some(removed) = before.next_if(|known| known.id < *id) {
                self.ungrouped_ports.extend(removed.inputs.records());
            }
            while resolvers.next_if(|(owner, _)| *owner < id).is_some() {}
            let inputs = Inputs {
                group: Arc::clone(group),
                is_enclosed: policy.bridges.get(&id.bridge).is_some_and(|bridge| !bridge.has_other_machines),
                resolver: resolvers.next_if(|(owner, _)| *owner == id).map(|(_, port)| *port),
            };
            match before.next_if(|known| known.id == *id) {
                Some(known) if known.inputs == inputs => self.current.push(GroupElements { inputs, ..known }),
                Some(known) => {
                    self.ungrouped_ports.extend(known.inputs.records());
                    changed.push((id, inputs, Some(known.number)));
                }
                None => changed.push((id, inputs, None)),
            }
        }
        for removed in before {
            self.ungrouped_ports.extend(removed.inputs.records());
        }
        // A new group gets the lowest free number. The others keep theirs, and so their elements.
        let kept = changed.iter().filter_map(|(_, _, number)| *number);
        let used: BTreeSet<u32> = self.current.iter().map(|known| known.number).chain(kept).collect();
        let mut free = (1..u32::MAX).filter(|number| !used.contains(number));
        for (id, inputs, number) in changed {
            let number = number.or_else(|| free.next()).unwrap_or(NO_GROUP);
            self.compute_elements(id, inputs, number);
        }
    }

    fn compute_elements(&mut self, id: &GroupId, inputs: Inputs, number: u32) {
        let mut all = elements::group_elements(id, &inputs.group, number, inputs.resolver);
        for (name, record) in inputs.records() {
            all.extend(elements::port_elements(&record.port, number, record.is_enclosed));
            if self.ungrouped_ports.remove(&name).as_ref() != Some(&record) {
                self.unsaved.insert(name, Some(record));
            }
        }
        let elements = Arc::new(all.into_iter().collect());
        let position = self.current.partition_point(|known| known.id < *id);
        self.current.insert(position, GroupElements { id: id.clone(), inputs, number, elements });
    }

    pub(super) fn former_ports(&self) -> Vec<IfName> {
        self.ungrouped_ports.keys().cloned().collect()
    }

    /// Removes the rules of the former interfaces that are not `kept`.
    pub(super) fn retain_former_ports(&mut self, kept: &BTreeSet<IfName>) {
        for (name, _) in self.ungrouped_ports.extract_if(.., |name, _| !kept.contains(name)) {
            self.unsaved.insert(name, None);
        }
    }

    /// Returns all elements. A former interface keeps its addresses, but leaves its group, whose number may go to another
    /// project.
    pub(super) fn element_sets(&self) -> Vec<ElementSet> {
        let of_former = |record: &Record| elements::port_elements(&record.port, NO_GROUP, record.is_enclosed);
        let mut parts: Vec<ElementSet> = self.current.iter().map(|known| Arc::clone(&known.elements)).collect();
        if !self.ungrouped_ports.is_empty() {
            parts.push(Arc::new(self.ungrouped_ports.values().flat_map(of_former).collect()));
        }
        parts
    }

    pub(super) fn take_unsaved(&mut self) -> BTreeMap<IfName, Option<Record>> {
        std::mem::take(&mut self.unsaved)
    }
}
