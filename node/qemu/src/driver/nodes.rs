//! Confines VMs to NUMA nodes of the host for as long as they run.

use std::collections::BTreeMap;

use basalt_driver::host::list_instance_ids;
use basalt_driver::{Error, GuestSpec};
use basalt_vm::process::process_from_pid_file;

use super::QemuDriver;
use crate::hardware;
use crate::numa::Topology;

impl QemuDriver {
    /// Returns the NUMA nodes for a VM that is about to start; empty if it may use all.
    pub(super) fn choose_numa_nodes(&self, guest: &GuestSpec) -> Result<Vec<u32>, Error> {
        let Some(configured_nodes) = &guest.vm()?.numa_nodes else { return Ok(Vec::new()) };
        // Add up the memory of the running VMs on each NUMA node, from the records written at their start. The kernel's
        // usage figures would be too low, because a VM allocates its memory only gradually.
        let mut bytes_by_node = BTreeMap::new();
        let running_ids = list_instance_ids(&self.host.engine_directory)?
            .into_iter()
            .filter(|id| process_from_pid_file(&self.directory(*id)).is_some());
        for record in running_ids.filter_map(|id| self.host.read_vm_record(id).ok()) {
            for node in &record.numa_nodes {
                *bytes_by_node.entry(*node).or_default() += record.boot_memory_bytes / record.numa_nodes.len() as u64;
            }
        }
        Topology::of_host()
            .and_then(|topology| topology.choose(configured_nodes, hardware::boot_memory_bytes(guest), &bytes_by_node))
            .map_err(Error::Host)
    }
}
