//! What the instances of each member were promised. The sums follow the state: only instances that changed are counted
//! again.

use std::collections::BTreeMap;

use basalt_model::device::Root;
use basalt_model::instance::{Instance, Intent};
use basalt_model::keys::instance::LIMITS_MEMORY_HUGEPAGES;
use basalt_model::{ClusterState, NodeId, PoolName, ProjectName};

use crate::layers::Profiles;
use crate::request::{memory, stem, wants, with_retained};

/// Sums that are kept from one call to the next. Any state may follow any other: they only save time.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The state that the sums are of.
    seen: ClusterState,
    sums: Sums,
}

impl Ledger {
    /// Returns the sums of `view`.
    pub(crate) fn follow(&mut self, view: &ClusterState) -> &Sums {
        let seen = std::mem::replace(&mut self.seen, view.clone());
        let Some(changed) = view.instances.changed_since(&seen.instances).filter(|_| counts_alike(&seen, view)) else {
            self.sums = Sums::of(view, |_, _| true);
            return &self.sums;
        };
        let profiles = Profiles::of(view);
        for (state, sign) in [(&seen, -1), (view, 1)] {
            for instance in changed.iter().filter_map(|id| state.instances.get(id)) {
                self.sums.count(view, &profiles, instance, sign, true);
            }
        }
        &self.sums
    }
}

/// Whether the same instance is promised the same in both states.
fn counts_alike(one: &ClusterState, other: &ClusterState) -> bool {
    fn sizes(state: &ClusterState) -> impl Iterator<Item = (NodeId, u64)> {
        state.members.values().map(|member| (member.id, member.announced.memory))
    }
    sizes(one).eq(sizes(other)) && one.projects == other.projects && one.profiles == other.profiles
}

/// Sums by member.
#[derive(Debug, Default)]
pub(crate) struct Sums(BTreeMap<NodeId, Promised>);

/// Sums of one member, so wide that none is ever cut off: what was added can be taken away again.
#[derive(Debug, Default)]
pub(crate) struct Promised {
    pub(crate) instances: i128,
    pub(crate) memory: i128,
    pub(crate) huge_pages: i128,
    pub(crate) unlimited: i128,
    pub(crate) disk: BTreeMap<PoolName, i128>,
    /// Number of instances by project and stem of their names.
    families: BTreeMap<ProjectName, BTreeMap<String, i128>>,
}

impl Promised {
    pub(crate) fn family(&self, project: &ProjectName, stem: &str) -> i128 {
        self.families.get(project).and_then(|stems| stems.get(stem)).copied().unwrap_or(0)
    }
}

impl Sums {
    /// Counts all instances, but of their families only those that are `wanted`.
    pub(crate) fn of(view: &ClusterState, wanted: impl Fn(&ProjectName, &str) -> bool) -> Self {
        let mut sums = Sums::default();
        let profiles = Profiles::of(view);
        for instance in view.instances.values() {
            sums.count(view, &profiles, instance, 1, wanted(&instance.project, stem(&instance.name)));
        }
        sums
    }

    pub(crate) fn on(&self, node: NodeId) -> Option<&Promised> {
        self.0.get(&node)
    }

    /// Adds an instance, or with a `sign` of -1 takes it away.
    fn count(&mut self, view: &ClusterState, profiles: &Profiles<'_>, instance: &Instance, sign: i128, kin: bool) {
        let layers = profiles.layers(instance);
        // A moving instance uses capacity at both ends until the move is complete.
        let to = instance.placement.moving().and_then(|m| m.to);
        let owner = instance.placement.owner().map(|(node, _)| node);
        for node in owner.into_iter().chain(to.filter(|to| owner != Some(*to))) {
            let Some(member) = view.members.get(&node) else { continue };
            let promised = self.0.entry(node).or_default();
            // An instance that is being deleted frees its memory immediately, but its disk only once it is gone.
            if let Some(Root { pool, size: Some(size) }) = layers.root() {
                add(&mut promised.disk, pool, sign * i128::from(*size));
            }
            if instance.run.intent == Intent::Deleted {
                continue;
            }
            promised.instances += sign;
            match with_retained(memory(instance.spec.kind, &layers), instance) {
                Some(wanted) => {
                    let bytes = sign * i128::from(wanted.on_host(member.announced.memory));
                    promised.memory += bytes;
                    if wants(instance.spec.kind, &layers, &LIMITS_MEMORY_HUGEPAGES) {
                        promised.huge_pages += bytes;
                    }
                }
                None => promised.unlimited += sign,
            }
            if kin {
                add(promised.families.entry(instance.project.clone()).or_default(), stem(&instance.name), sign);
            }
        }
    }
}

/// Changes a sum. One of zero is not kept.
fn add<K: Ord + ToOwned<Owned: Ord> + ?Sized>(sums: &mut BTreeMap<K::Owned, i128>, key: &K, change: i128) {
    match sums.get_mut(key) {
        Some(sum) if *sum + change == 0 => drop(sums.remove(key)),
        Some(sum) => *sum += change,
        None if change == 0 => {}
        None => drop(sums.insert(key.to_owned(), change)),
    }
}
