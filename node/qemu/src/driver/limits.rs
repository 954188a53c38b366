//! Limits that change while a VM runs.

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
        let nodes = self.host.vm_record(guest.id).map(|record| record.nodes).unwrap_or_default();
        let limits = match processor_limits(guest, &nodes) {
            Ok(limits) => limits,
            Err(error) => return vec![error],
        };
        match live_settings(&limits, &self.host.layout, &group.all_cpus()) {
            Ok(settings) => {
                let refused = group.apply_each(&settings).into_iter();
                refused.map(|(_, why)| step(guest.id, CHANGE)(why)).collect()
            }
            Err(error) => vec![Error::Host(error.to_string())],
        }
    }
}

/// Limits of the QEMU process, as opposed to those of the VM, which may be confined to NUMA `nodes`.
pub(super) fn processor_limits(guest: &GuestSpec, nodes: &[u32]) -> Result<Limits, Error> {
    let Limits { cpu_set, cpu_quota, cpu_share_percent, cpu_priority, disk_priority, .. } = guest.limits.clone();
    let cpu_set = match cpu_set {
        None if !nodes.is_empty() => Topology::of_host().map_err(Error::Host)?.cpus(nodes),
        own => own,
    };
    Ok(Limits { cpu_set, cpu_quota, cpu_share_percent, cpu_priority, disk_priority, ..Limits::default() })
}
