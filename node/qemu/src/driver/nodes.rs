//! Confines VMs to NUMA nodes of the host for as long as they run.

use std::collections::BTreeMap;

use basalt_driver::host::instances;
use basalt_driver::{Error, GuestSpec};
use basalt_vm::process::process_of;

use super::QemuDriver;
use crate::hardware;
use crate::numa::Topology;

impl QemuDriver {
    /// Returns the NUMA nodes for a VM that is about to start; empty if it may use all.
    pub(super) fn choose_nodes(&self, guest: &GuestSpec) -> Result<Vec<u32>, Error> {
        let Some(wanted) = &guest.vm()?.nodes else { return Ok(Vec::new()) };
        // Count configured sizes, not the kernel's figures: a VM allocates its memory only gradually.
        let mut used = BTreeMap::new();
        let running = instances(&self.host.root)?.into_iter().filter(|id| process_of(&self.directory(*id)).is_some());
        for record in running.filter_map(|id| self.host.vm_record(id).ok()) {
            for node in &record.nodes {
                *used.entry(*node).or_default() += record.memory / record.nodes.len() as u64;
            }
        }
        Topology::of_host().and_then(|host| host.choose(wanted, hardware::memory(guest), &used)).map_err(Error::Host)
    }
}
