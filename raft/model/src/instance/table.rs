//! The instances of a cluster, indexed by member, by whether a controller may have to act on them, and by the addresses
//! that are statically assigned to their network interfaces.
//!
//! After every commit, each member looks up its own instances, and each controller the instances that it must act on;
//! apply looks up which instance has an address. The indexes keep the cost of these lookups independent of the size of
//! the cluster. They exist in memory only: the stored state contains just the rows.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use super::address::{Address, static_addresses_in_spec};
use super::changes::Changes;
use super::{Instance, Placement};
use crate::{InstanceId, Mac, NodeId, Table};

/// All instances by id. Readable like the underlying [`Table`]; changes go through [`Instances::get_mut`].
#[derive(Clone, Default)]
pub struct Instances {
    rows: Table<InstanceId, Instance>,
    index: Index,
    /// The ids of the recently changed instances, for `changed_since`.
    changes: Changes,
}

#[derive(Clone, Default, PartialEq)]
struct Index {
    /// Instances by owner, and by the member that they are moving to.
    by_member: Table<(NodeId, InstanceId), ()>,
    /// Instances that have no owner, are moving, or are part of an evacuation.
    needing_controller: Table<InstanceId, ()>,
    by_address: Table<(Address, InstanceId), ()>,
}

/// Index entries of one instance.
#[derive(Debug, PartialEq, Eq)]
struct Entries {
    owner: Option<NodeId>,
    /// The member that the instance is moving to, unless that is its owner.
    target: Option<NodeId>,
    needs_controller: bool,
    addresses: Vec<Address>,
}

impl Entries {
    fn of(instance: &Instance) -> Self {
        let owner = instance.placement.owner().map(|(node, _)| node);
        let target = instance.placement.current_move().and_then(|m| m.to).filter(|to| Some(*to) != owner);
        let is_placed = matches!(instance.placement, Placement::On { .. });
        let needs_controller = !is_placed || instance.pending.evacuation.is_some();
        Entries { owner, target, needs_controller, addresses: static_addresses_in_spec(&instance.spec) }
    }

    fn members(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.owner.into_iter().chain(self.target)
    }
}

impl Index {
    fn of(rows: &Table<InstanceId, Instance>) -> Self {
        let mut index = Index::default();
        for (id, instance) in rows.iter() {
            index.add(*id, &Entries::of(instance));
        }
        index
    }

    fn add(&mut self, id: InstanceId, entries: &Entries) {
        for node in entries.members() {
            self.by_member.insert((node, id), ());
        }
        if entries.needs_controller {
            self.needing_controller.insert(id, ());
        }
        for address in &entries.addresses {
            self.by_address.insert((*address, id), ());
        }
    }

    fn remove(&mut self, id: InstanceId, entries: &Entries) {
        for node in entries.members() {
            self.by_member.remove(&(node, id));
        }
        self.needing_controller.remove(&id);
        for address in &entries.addresses {
            self.by_address.remove(&(*address, id));
        }
    }
}

impl Instances {
    /// Returns the instance with this id for modification. The indexes are updated when the guard is dropped.
    pub fn get_mut(&mut self, id: &InstanceId) -> Option<InstanceMut<'_>> {
        let instance = self.rows.get_mut(id)?;
        self.changes.add(*id);
        Some(InstanceMut { old_entries: Entries::of(instance), instance, index: &mut self.index })
    }

    /// Adds an instance, replacing one with the same id.
    pub fn insert(&mut self, id: InstanceId, instance: Instance) {
        self.remove(&id);
        self.changes.add(id);
        self.index.add(id, &Entries::of(&instance));
        self.rows.insert(id, instance);
    }

    /// Removes an instance. Returns whether it existed.
    pub fn remove(&mut self, id: &InstanceId) -> bool {
        let Some(instance) = self.rows.get(id) else { return false };
        self.index.remove(*id, &Entries::of(instance));
        self.changes.add(*id);
        self.rows.remove(id)
    }

    /// Marks an instance as changed because one of its snapshots or profiles has changed.
    pub(crate) fn mark_changed(&mut self, id: InstanceId) {
        self.changes.add(id);
    }

    /// Returns the instances that have changed since `earlier`, an older version of this table. Returns `None` if
    /// the list of recent changes cannot tell.
    pub fn changed_since(&self, earlier: &Instances) -> Option<BTreeSet<InstanceId>> {
        self.changes.ids_changed_since(&earlier.changes)
    }

    /// Returns the instances owned by `node` and those moving there, ordered by id.
    pub fn on_or_moving_to(&self, node: NodeId) -> impl Iterator<Item = &Instance> {
        let key_range = (node, InstanceId(Uuid::nil()))..=(node, InstanceId(Uuid::max()));
        self.index.by_member.range(key_range).filter_map(|((_, id), ())| self.rows.get(id))
    }

    /// Returns the instances that a controller may have to act on: without an owner, moving, or being evacuated.
    pub fn needing_controller(&self) -> impl Iterator<Item = &Instance> {
        self.index.needing_controller.keys().filter_map(|id| self.rows.get(id))
    }

    /// Whether an instance has this MAC address, either generated or set in its own spec (not in a profile).
    pub fn has_mac(&self, mac: Mac) -> bool {
        self.with_address(Address::Mac(mac)).next().is_some()
    }

    /// Returns the instances whose own spec assigns this address to an interface, on any network.
    pub(crate) fn with_address(&self, address: Address) -> impl Iterator<Item = &Instance> {
        let key_range = (address, InstanceId(Uuid::nil()))..=(address, InstanceId(Uuid::max()));
        self.index.by_address.range(key_range).filter_map(|((_, id), ())| self.rows.get(id))
    }
}

impl Instances {
    /// Whether the indexes are the same as if they were rebuilt from the instances now.
    pub(crate) fn is_index_consistent(&self) -> bool {
        self.index == Index::of(&self.rows)
    }
}

impl Deref for Instances {
    type Target = Table<InstanceId, Instance>;
    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

/// Guard for changing one instance; updates the indexes when dropped.
pub struct InstanceMut<'a> {
    instance: &'a mut Instance,
    index: &'a mut Index,
    old_entries: Entries,
}

impl Deref for InstanceMut<'_> {
    type Target = Instance;
    fn deref(&self) -> &Instance {
        self.instance
    }
}

impl DerefMut for InstanceMut<'_> {
    fn deref_mut(&mut self) -> &mut Instance {
        self.instance
    }
}

impl Drop for InstanceMut<'_> {
    fn drop(&mut self) {
        let new_entries = Entries::of(self.instance);
        if new_entries != self.old_entries {
            self.index.remove(self.instance.id, &self.old_entries);
            self.index.add(self.instance.id, &new_entries);
        }
    }
}

impl fmt::Debug for InstanceMut<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.instance.fmt(f)
    }
}

impl fmt::Debug for Instances {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.fmt(f)
    }
}

impl PartialEq for Instances {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl FromIterator<(InstanceId, Instance)> for Instances {
    fn from_iter<I: IntoIterator<Item = (InstanceId, Instance)>>(rows: I) -> Self {
        let mut instances = Instances::default();
        for (id, instance) in rows {
            instances.insert(id, instance);
        }
        instances
    }
}

impl Serialize for Instances {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.rows.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Instances {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let rows: Table<InstanceId, Instance> = Table::deserialize(deserializer)?;
        Ok(Instances { index: Index::of(&rows), rows, changes: Changes::default() })
    }
}
