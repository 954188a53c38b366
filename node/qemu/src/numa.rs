//! NUMA nodes of the host: CPUs, and the memory that is close to them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use basalt_model::hardware::{NumaNodes, parse_set};
use basalt_model::keys::instance::LIMITS_CPU_NODES;
use basalt_runtime::fs;

const SYSFS_NODES: &str = "/sys/devices/system/node";

#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    cpus: Vec<u32>,
    memory_bytes: u64,
}

/// All nodes of a host, by their numbers.
#[derive(Debug)]
pub(crate) struct Topology(BTreeMap<u32, Node>);

impl Topology {
    /// Reads the nodes of this host.
    ///
    /// # Errors
    /// The description of a node in sysfs is missing or invalid.
    pub(crate) fn of_host() -> Result<Self, String> {
        Self::read(Path::new(SYSFS_NODES))
    }

    fn read(directory: &Path) -> Result<Self, String> {
        let read_error = |name: &str, reason: &dyn Display| {
            format!("{LIMITS_CPU_NODES}: cannot read {name} of this member's NUMA nodes: {reason}")
        };
        let read_text = |name: &str| fs::read_to_string(directory.join(name)).map_err(|error| read_error(name, &error));
        let read_set = |name: &str| match read_text(name)?.trim() {
            // The CPU list is empty for a node that has only memory.
            "" => Ok(Vec::new()),
            list => parse_set(list).ok_or_else(|| read_error(name, &"it is not a set of numbers")),
        };
        let read_node = |number: u32| {
            let name = format!("node{number}/meminfo");
            let meminfo = read_text(&name)?;
            let kib = meminfo.split_whitespace().skip_while(|word| *word != "MemTotal:").nth(1);
            let kib: u64 =
                kib.and_then(|kib| kib.parse().ok()).ok_or_else(|| read_error(&name, &"it has no MemTotal"))?;
            Ok((number, Node { cpus: read_set(&format!("node{number}/cpulist"))?, memory_bytes: kib << 10 }))
        };
        read_set("online")?.into_iter().map(read_node).collect::<Result<_, String>>().map(Topology)
    }

    /// Chooses the nodes for a VM with `memory_bytes`. `used_bytes` is the memory of other VMs on each node.
    ///
    /// # Errors
    /// A node does not exist on the host, or the nodes have less memory than the VM. The VM's memory is bound to its
    /// nodes, so the kernel would kill the VM when they are full, even if other nodes have free memory.
    pub(crate) fn choose(
        &self,
        configured_nodes: &NumaNodes,
        memory_bytes: u64,
        used_bytes: &BTreeMap<u32, u64>,
    ) -> Result<Vec<u32>, String> {
        let error_message = |reason: String| format!("{LIMITS_CPU_NODES}: {reason}");
        let free_bytes = |(number, node): &(&u32, &Node)| {
            node.memory_bytes.saturating_sub(used_bytes.get(number).copied().unwrap_or(0))
        };
        let chosen_nodes = match configured_nodes {
            NumaNodes::Set(set) => set.clone(),
            // Choose the node with CPUs that has the most free memory. The order is reversed, so that the lowest node
            // wins a tie: `max_by_key` returns the last maximum.
            NumaNodes::Balanced => {
                let best_node = self.0.iter().rev().filter(|(_, node)| !node.cpus.is_empty()).max_by_key(free_bytes);
                vec![best_node.map_or(0, |(number, _)| *number)]
            }
        };
        if let Some(missing_node) = chosen_nodes.iter().find(|number| !self.0.contains_key(number)) {
            let node_numbers: Vec<String> = self.0.keys().map(u32::to_string).collect();
            return Err(error_message(format!(
                "this member has no NUMA node {missing_node}, only [{}]",
                node_numbers.join(", ")
            )));
        }
        let total_bytes: u64 =
            chosen_nodes.iter().filter_map(|number| self.0.get(number)).map(|node| node.memory_bytes).sum();
        if total_bytes < memory_bytes {
            Err(error_message(format!(
                "{chosen_nodes:?} has {} MiB of the {} MiB needed: name more nodes",
                total_bytes >> 20,
                memory_bytes >> 20
            )))
        } else {
            Ok(chosen_nodes)
        }
    }

    /// The CPUs of some nodes; `None` if they have none.
    pub(crate) fn cpus(&self, nodes: &[u32]) -> Option<Vec<u32>> {
        let mut cpus: Vec<u32> =
            nodes.iter().filter_map(|number| self.0.get(number)).flat_map(|node| node.cpus.clone()).collect();
        cpus.sort_unstable();
        Some(cpus).filter(|cpus| !cpus.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_gets_the_emptiest_node_that_has_cpus() {
        let node = |cpus: &[u32], memory| Node { cpus: cpus.to_vec(), memory_bytes: memory };
        let host = Topology([(0, node(&[0, 2], 8)), (1, node(&[1, 3], 8)), (2, node(&[], 64))].into());
        let choose = |wanted: &str, memory, used| host.choose(&wanted.parse().unwrap(), memory, &[(0, used)].into());
        assert_eq!([choose("balanced", 4, 0), choose("balanced", 4, 1)], [Ok(vec![0]), Ok(vec![1])]);
        assert_eq!(choose("0-1", 9, 0), Ok(vec![0, 1]));
        assert!(choose("1", 9, 0).unwrap_err().ends_with("name more nodes"));
        assert!(choose("3", 1, 0).unwrap_err().ends_with("no NUMA node 3, only [0, 1, 2]"));
        assert_eq!((host.cpus(&[0, 1]), host.cpus(&[2])), (Some(vec![0, 1, 2, 3]), None));
    }

    #[test]
    fn an_unreadable_memory_size_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("node0")).unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write("online", "0\n");
        write("node0/cpulist", "\n");
        write("node0/meminfo", "Node 0 MemTotal:  4 kB\n");
        assert_eq!(
            Topology::read(directory.path()).unwrap().0,
            [(0, Node { cpus: Vec::new(), memory_bytes: 4096 })].into()
        );
        write("node0/meminfo", "Node 0 MemTotal:  much\n");
        let why = Topology::read(directory.path()).unwrap_err();
        assert!(why.starts_with("limits.cpu.nodes: cannot read node0/meminfo"), "{why}");
    }
}
