//! Limits that change while a machine runs.

mod memory;
mod processors;

use basalt_driver::error::CHANGE;
use basalt_driver::host::cgroup::live_settings;
use basalt_driver::host::step;
use basalt_driver::{Error, GuestSpec, Limits};

use super::QemuDriver;
use crate::numa::Topology;

pub(super) use memory::{has_grown, memory_size, use_memory};
pub(super) use processors::count_processors;

impl QemuDriver {
    /// Applies the limits of CPU time to a running guest. Returns why some do not apply.
    pub(super) fn limit_processors(&self, guest: &GuestSpec) -> Vec<Error> {
        let group = self.group(guest.id);
        let nodes = self.host.machine_record(guest.id).map(|record| record.nodes).unwrap_or_default();
        match live_settings(&processor_limits(guest, &nodes), &self.host.layout, &group.all_cpus()) {
            Ok(settings) => {
                let refused = group.apply_each(&settings).into_iter();
                refused.map(|(_, why)| step(guest.id, CHANGE)(why)).collect()
            }
            Err(error) => vec![Error::Host(error.to_string())],
        }
    }
}

/// Limits of the QEMU process, as opposed to those of the machine, which may be confined to NUMA `nodes`.
pub(super) fn processor_limits(guest: &GuestSpec, nodes: &[u32]) -> Limits {
    let Limits { cpu_set, cpu_quota, cpu_share_percent, cpu_priority, disk_priority, .. } = guest.limits.clone();
    let cpu_set = cpu_set.or_else(|| (!nodes.is_empty()).then(|| Topology::of_host().cpus(nodes))?);
    Limits { cpu_set, cpu_quota, cpu_share_percent, cpu_priority, disk_priority, ..Limits::default() }
}
