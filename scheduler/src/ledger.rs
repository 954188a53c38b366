//! The sums of the resources that are committed to the instances of each member. They are updated incrementally: only
//! instances that have changed are counted again.

use std::collections::BTreeMap;

use basalt_model::device::Root;
use basalt_model::instance::{Instance, Intent};
use basalt_model::keys::instance::LIMITS_MEMORY_HUGEPAGES;
use basalt_model::{ClusterState, NodeId, PoolName, ProjectName};

use crate::layers::Profiles;
use crate::request::{is_enabled_for_vm, memory_limit, name_stem, with_retained_memory};

/// A cache of the sums between calls. It only saves time, and is correct for any sequence of states.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The state for which `sums` were computed.
    last_state: ClusterState,
    sums: Sums,
}

impl Ledger {
    /// Brings the cache up to date with `view`, and returns the sums.
    pub(crate) fn update(&mut self, view: &ClusterState) -> &Sums {
        let previous_state = std::mem::replace(&mut self.last_state, view.clone());
        let changed_ids = match view.instances.changed_since(&previous_state.instances) {
            Some(changed_ids) if have_same_inputs(&previous_state, view) => changed_ids,
            Some(_) | None => {
                self.sums = Sums::of(view, |_, _| true);
                return &self.sums;
            }
        };
        let profiles = Profiles::of(view);
        // Subtract the old version of each changed instance, and add the new version.
        for (state, sign) in [(&previous_state, -1), (view, 1)] {
            for instance in changed_ids.iter().filter_map(|id| state.instances.get(id)) {
                let count_family = true;
                self.sums.add_instance(view, &profiles, instance, sign, count_family);
            }
        }
        &self.sums
    }
}

/// Whether an unchanged instance needs the same resources in both states, so that the sums can be updated
/// incrementally. The members' memory sizes matter because a memory limit can be a percentage.
fn have_same_inputs(old_state: &ClusterState, new_state: &ClusterState) -> bool {
    fn memory_sizes(state: &ClusterState) -> impl Iterator<Item = (NodeId, u64)> {
        state.members.values().map(|member| (member.id, member.announced.memory_bytes))
    }
    memory_sizes(old_state).eq(memory_sizes(new_state))
        && old_state.projects == new_state.projects
        && old_state.profiles == new_state.profiles
}

/// Sums by member.
#[derive(Debug, Default)]
pub(crate) struct Sums(BTreeMap<NodeId, Committed>);

/// The sums of one member, with sizes in bytes. They are `i128`, so that they never saturate, and every addition can be
/// undone.
#[derive(Debug, Default)]
pub(crate) struct Committed {
    pub(crate) instance_count: i128,
    pub(crate) memory: i128,
    pub(crate) huge_pages: i128,
    /// Number of instances without a memory limit.
    pub(crate) unlimited_instances: i128,
    pub(crate) disk: BTreeMap<PoolName, i128>,
    /// Number of instances in each family. A family is the instances of a project whose names have the same stem, such
    /// as `web-1` and `web-2`.
    family_sizes: BTreeMap<ProjectName, BTreeMap<String, i128>>,
}

impl Committed {
    pub(crate) fn family_size(&self, project: &ProjectName, stem: &str) -> i128 {
        self.family_sizes.get(project).and_then(|stems| stems.get(stem)).copied().unwrap_or(0)
    }
}

impl Sums {
    /// Sums up all instances. A family is counted only if `counts_family` returns true for its project and name stem.
    pub(crate) fn of(view: &ClusterState, counts_family: impl Fn(&ProjectName, &str) -> bool) -> Self {
        let mut sums = Sums::default();
        let profiles = Profiles::of(view);
        for instance in view.instances.values() {
            sums.add_instance(
                view,
                &profiles,
                instance,
                1,
                counts_family(&instance.project, name_stem(&instance.name)),
            );
        }
        sums
    }

    pub(crate) fn committed_on(&self, node: NodeId) -> Option<&Committed> {
        self.0.get(&node)
    }

    /// Adds an instance to the sums, or subtracts it if `sign` is -1.
    fn add_instance(
        &mut self,
        view: &ClusterState,
        profiles: &Profiles<'_>,
        instance: &Instance,
        sign: i128,
        count_family: bool,
    ) {
        // The layers are the instance's own configuration and that of its profiles.
        let layers = profiles.layers(instance);
        // A moving instance uses capacity at both ends until the move is complete.
        let move_target = instance.placement.current_move().and_then(|m| m.to);
        let owner = instance.placement.owner().map(|(node, _)| node);
        for node in owner.into_iter().chain(move_target.filter(|move_target| owner != Some(*move_target))) {
            let Some(member) = view.members.get(&node) else { continue };
            let member_sums = self.0.entry(node).or_default();
            // An instance that is being deleted frees its memory immediately, but its disk only once it is gone.
            if let Some(Root { pool, size: Some(size) }) = layers.root() {
                add(&mut member_sums.disk, pool, sign * i128::from(*size));
            }
            if instance.desired_run.intent == Intent::Deleted {
                continue;
            }
            member_sums.instance_count += sign;
            // A running VM retains the memory that it had before its limit was lowered.
            match with_retained_memory(memory_limit(instance.spec.kind, &layers), instance) {
                Some(limit) => {
                    let bytes = sign * i128::from(limit.bytes_on_host(member.announced.memory_bytes));
                    member_sums.memory += bytes;
                    if is_enabled_for_vm(instance.spec.kind, &layers, &LIMITS_MEMORY_HUGEPAGES) {
                        member_sums.huge_pages += bytes;
                    }
                }
                None => member_sums.unlimited_instances += sign,
            }
            if count_family {
                add(
                    member_sums.family_sizes.entry(instance.project.clone()).or_default(),
                    name_stem(&instance.name),
                    sign,
                );
            }
        }
    }
}

/// Adds `change` to the sum for `key`, and removes a sum that becomes zero.
fn add<K: Ord + ToOwned<Owned: Ord> + ?Sized>(sums: &mut BTreeMap<K::Owned, i128>, key: &K, change: i128) {
    match sums.get_mut(key) {
        Some(sum) if *sum + change == 0 => drop(sums.remove(key)),
        Some(sum) => *sum += change,
        None if change == 0 => {}
        None => drop(sums.insert(key.to_owned(), change)),
    }
}
