//! Chooses the CPU baseline of a booting VM: the CPU model and features to which the VM is limited, so that it can be
//! migrated live to other members. The baseline comes from the VM's cluster group (a named set of members), and from
//! `best_vm_cpu`, the most capable CPU that each member has announced that it can give to a VM.

use crate::cpu::{Baseline, CpuModel};
use crate::instance::Instance;
use crate::keys::group::{CPU_BASELINE, CPU_BASELINE_FLAGS};
use crate::keys::instance::HARDWARE_NESTED;
use crate::keys::member::SCHEDULER_INSTANCE;
use crate::member::{Group, Member};
use crate::target::PlacementTarget;
use crate::{ClusterState, restriction};

impl ClusterState {
    /// Returns the baseline of a VM that boots on its owner.
    pub fn cpu_baseline(&self, instance: &Instance) -> Baseline {
        let Some(owner) = instance.placement.owner().and_then(|(node, _)| self.members.get(&node)) else {
            return Baseline::default();
        };
        let group = self.cpu_group(instance, owner);
        let model = group.and_then(|group| CPU_BASELINE.of(&group.config));
        // A common CPU is computed only if the group names no model. A VM with a device that depends on its current
        // member, such as a directory of the host, cannot move, and so needs no common CPU either.
        let is_automatic =
            model.is_none() && self.first_member_bound_device(&instance.project, &instance.spec).is_none();
        Baseline {
            group: group.map(|group| group.name.clone()),
            flags: group.and_then(|group| CPU_BASELINE_FLAGS.of(&group.config)).unwrap_or_default(),
            common_cpu: is_automatic.then(|| self.common_cpu(instance, owner, group)).flatten(),
            model,
        }
    }

    /// Returns the cluster group on which the user has placed the VM, or else the first group of the VM's owner that
    /// sets a CPU model or CPU flags.
    fn cpu_group(&self, instance: &Instance, owner: &Member) -> Option<&Group> {
        let defines_cpu = |group: &&Group| {
            CPU_BASELINE.text(&group.config).is_some() || CPU_BASELINE_FLAGS.text(&group.config).is_some()
        };
        match &instance.placement_target {
            PlacementTarget::Group(name) => self.cluster_groups.get(name),
            PlacementTarget::Any | PlacementTarget::Member(_) => {
                owner.groups.iter().filter_map(|name| self.cluster_groups.get(name)).find(defines_cpu)
            }
        }
    }

    /// Returns the CPU that all members to which the VM may move can provide. Offline and evacuated members count,
    /// because they may return while the VM is still running.
    fn common_cpu(&self, instance: &Instance, owner: &Member, group: Option<&Group>) -> Option<CpuModel> {
        let owner_cpu = owner.announced.best_vm_cpu.as_ref()?;
        let allowed_groups = self.projects.get(&instance.project).and_then(restriction::allowed_groups);
        let needs_nesting =
            HARDWARE_NESTED.read(self.config_value(&instance.project, &instance.spec, HARDWARE_NESTED.name()));
        let is_possible_target = |member: &&Member| {
            group.is_none_or(|group| member.groups.contains(&group.name))
                && allowed_groups.as_ref().is_none_or(|allowed_groups| !allowed_groups.is_disjoint(&member.groups))
                && (!needs_nesting || member.announced.vm_capabilities.is_some_and(|offer| offer.supports_nesting))
                && SCHEDULER_INSTANCE.of(&member.config) != "manual"
        };
        let target_cpus =
            self.members.values().filter(is_possible_target).filter_map(|member| member.announced.best_vm_cpu.as_ref());
        Some(target_cpus.filter(|cpu| cpu.vendor == owner_cpu.vendor).fold(owner_cpu.clone(), CpuModel::intersect))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::instance::{Config, Placement};
    use crate::member::VmCapabilities;
    use crate::testing::{self, map};
    use crate::{Epoch, GroupName, NodeId};

    fn cpu(vendor: &str, address_bits: u32, features: &str) -> CpuModel {
        CpuModel { vendor: vendor.into(), address_bits, features: features.split(' ').map(str::to_owned).collect() }
    }

    fn fast_group_name() -> GroupName {
        GroupName::new("fast").unwrap()
    }

    /// Members 1 and 2 are the group `fast`. Member 3 has an older CPU, member 4 has a CPU of another vendor, and
    /// member 5 announces no CPU. The VM is on member 1.
    fn cluster() -> (ClusterState, Instance) {
        let mut state = ClusterState::default();
        let cpus = [
            Some(cpu("AMD", 52, "aes avx avx512f svm")),
            Some(cpu("AMD", 48, "aes avx avx512f svm")),
            Some(cpu("AMD", 43, "aes avx xop")),
            Some(cpu("Intel", 39, "aes")),
            None,
        ];
        for (id, cpu) in (1..).zip(cpus) {
            let mut member = testing::member(NodeId(id), &format!("node{id}"));
            member.groups.extend((id <= 2).then(fast_group_name));
            member.announced.vm_capabilities = Some(VmCapabilities { supports_nesting: id <= 2, huge_page_bytes: 0 });
            member.announced.best_vm_cpu = cpu;
            state.members.insert(member.id, member);
        }
        state.cluster_groups.insert(
            fast_group_name(),
            Group { name: fast_group_name(), description: String::new(), config: Config::new() },
        );
        let placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        (state, Instance { placement, ..testing::instance("v1") })
    }

    #[test]
    fn a_vm_gets_the_cpu_features_common_to_its_possible_targets() {
        let (mut state, vm) = cluster();
        let common_to_all = Some(cpu("AMD", 43, "aes avx"));
        let newer = Some(cpu("AMD", 48, "aes avx avx512f svm"));
        assert_eq!(state.cpu_baseline(&vm), Baseline { common_cpu: common_to_all, ..Baseline::default() });
        assert_eq!(
            state
                .cpu_baseline(&Instance { placement_target: PlacementTarget::Group(fast_group_name()), ..vm.clone() })
                .common_cpu,
            newer
        );
        let mut nested = vm.clone();
        nested.spec.config = map(&[("hardware.nested", "true")]);
        assert_eq!(state.cpu_baseline(&nested).common_cpu, newer);
        let mut bound = vm.clone();
        bound.spec.devices.insert("data".into(), map(&[("type", "disk"), ("source", "/srv"), ("path", "/srv")]));
        assert_eq!(state.cpu_baseline(&bound).common_cpu, None);
        state.members.get_mut(&NodeId(3)).unwrap().config = map(&[("scheduler.instance", "manual")]);
        assert_eq!(state.cpu_baseline(&vm).common_cpu, newer);
    }

    #[test]
    fn a_group_defines_the_cpu_on_its_members() {
        let (mut state, vm) = cluster();
        let mut baseline_with_group_key = |key: &str, value: &str| {
            let config = map(&[(key, value)]);
            state
                .cluster_groups
                .insert(fast_group_name(), Group { name: fast_group_name(), description: String::new(), config });
            state.cpu_baseline(&vm)
        };
        let named = Baseline { group: Some(fast_group_name()), model: Some("EPYC".into()), ..Baseline::default() };
        assert_eq!(baseline_with_group_key(CPU_BASELINE.name(), "EPYC"), named);
        let flagged = baseline_with_group_key(CPU_BASELINE_FLAGS.name(), "+aes, -AVX");
        assert_eq!(flagged.flags, [("aes".to_owned(), true), ("avx".to_owned(), false)].into());
        assert_eq!(flagged.common_cpu, Some(cpu("AMD", 48, "aes avx avx512f svm")));
    }
}
