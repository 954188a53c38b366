//! Applies changes of CPU and memory limits to running VMs.

mod memory;
mod processors;

use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::cgroup::live_settings;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec, Limits};

use super::QemuDriver;
use crate::numa::Topology;

pub(super) use memory::{has_grown, online_hotplugged_memory, query_memory_size};
pub(super) use processors::count_processors;

impl QemuDriver {
    /// Writes the CPU set, CPU time and disk priority limits of a running guest to the cgroup of its QEMU process.
    /// Returns an error for each setting that fails. `LIVE_UPDATE_STEP` names this action in the error messages.
    pub(super) fn apply_cgroup_limits(&self, guest: &GuestSpec) -> Vec<Error> {
        let cgroup = self.cgroup(guest.id);
        let numa_nodes = self.host.read_vm_record(guest.id).map(|record| record.numa_nodes).unwrap_or_default();
        let limits = match qemu_process_limits(guest, &numa_nodes) {
            Ok(limits) => limits,
            Err(error) => return vec![error],
        };
        match live_settings(&limits, &self.host.cgroup_layout, &cgroup.all_cpus()) {
            Ok(settings) => {
                let failed_settings = cgroup.apply_each(&settings).into_iter();
                failed_settings.map(|(_, reason)| step_error(guest.id, LIVE_UPDATE_STEP)(reason)).collect()
            }
            Err(error) => vec![Error::Host(error.to_string())],
        }
    }
}

/// Returns the limits that a cgroup enforces on the QEMU process, as opposed to the size of the virtual hardware.
/// Without a configured CPU set, the process is restricted to the CPUs of `numa_nodes`, if there are any.
pub(super) fn qemu_process_limits(guest: &GuestSpec, numa_nodes: &[u32]) -> Result<Limits, Error> {
    let Limits { cpu_set, cpu_quota, cpu_share_percent, cpu_priority, disk_priority, .. } = guest.limits.clone();
    let cpu_set = match cpu_set {
        None if !numa_nodes.is_empty() => Topology::of_host().map_err(Error::Host)?.cpus(numa_nodes),
        configured_set => configured_set,
    };
    Ok(Limits { cpu_set, cpu_quota, cpu_share_percent, cpu_priority, disk_priority, ..Limits::default() })
}
