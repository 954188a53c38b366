//! Announces this host's version, hardware and capabilities to the cluster, at startup and when they change.
//! Measurements such as its load are not included.

pub mod host_warnings;
// Reads this host's capabilities for virtual machines, which the announcement has in its field `vm_capabilities`.
mod offer;
pub mod soft_limits;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::InstanceDriver;
use basalt_model::command::MemberCommand;
use basalt_model::cpu::CpuModel;
use basalt_model::instance::Kind;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::{Announcement, VmCapabilities};
use basalt_model::{Cluster, Command, NodeId};
use basalt_runtime::host_info::HostInfo;
use basalt_runtime::{Backoff, Shutdown};
use tokio::sync::watch;

/// Interval between two checks of the host's capabilities for virtual machines.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The part of this host's announcement that does not depend on its addresses.
#[derive(Debug, Clone, Default)]
pub struct HostCapabilities {
    pub host_info: HostInfo,
    /// Engine versions, keyed by `container`, `virtual-machine` or, for microVMs, the name of their engine.
    pub engine_versions: BTreeMap<String, String>,
    /// The versions of the available storage drivers, by name.
    pub storage_drivers: BTreeMap<String, String>,
    /// Whether virtual machines are emulated.
    pub emulates_vms: bool,
    /// The driver of virtual machines. The CPU model is queried only after startup, because the query runs QEMU.
    pub vm_driver: Option<Arc<dyn InstanceDriver>>,
    /// Whether the kernel ignores soft limits on memory.
    pub discards_soft_limits: bool,
}

impl HostCapabilities {
    /// Returns the announcement with which a member creates or joins a cluster. [`run`] fills in the remaining fields.
    pub fn announcement(&self, api_address: String, cluster_address: String) -> Announcement {
        Announcement {
            api_address,
            cluster_address,
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: FEATURE_LEVEL,
            architecture: self.host_info.architecture.clone(),
            cpus: self.host_info.cpus,
            memory_bytes: self.host_info.memory,
            engine_versions: self.engine_versions.clone(),
            storage_drivers: self.storage_drivers.clone(),
            // The OVN chassis name is unknown until Open vSwitch has been queried.
            ovn_chassis: None,
            // A cluster at a lower feature level refuses these fields, so `run` adds them later.
            emulates_vms: false,
            vm_capabilities: None,
            best_vm_cpu: None,
        }
    }

    /// Returns the host's current capabilities for virtual machines; `None` if it cannot run any.
    fn vm_capabilities(&self) -> Option<VmCapabilities> {
        self.engine_versions.contains_key(Kind::VirtualMachine.as_str()).then(|| offer::read(self.emulates_vms))
    }

    /// Returns the best CPU model that a VM can have on this host; `None` without KVM.
    async fn best_vm_cpu(&self) -> Option<CpuModel> {
        self.vm_driver.as_ref()?.migratable()?.host_cpu().await
    }

    /// Waits until the host's capabilities differ from `known_capabilities`.
    async fn wait_for_vm_capability_change(&self, known_capabilities: Option<VmCapabilities>) {
        while self.vm_capabilities() == known_capabilities {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Announces changes since this member's last announcement: at startup, when it becomes an OVN chassis, and when its VM
/// capabilities change. The announced addresses are never changed, and the chassis name is kept while Open vSwitch
/// cannot be queried.
pub async fn run(
    cluster: Arc<dyn Cluster>,
    local_member: NodeId,
    capabilities: HostCapabilities,
    mut chassis: watch::Receiver<Option<String>>,
    shutdown: Shutdown,
) {
    let mut chassis_may_change = true;
    loop {
        let current_chassis = chassis.borrow_and_update().clone();
        let vm_capabilities = capabilities.vm_capabilities();
        if !announce_changes(&*cluster, local_member, &capabilities, current_chassis, vm_capabilities, &shutdown).await
        {
            return;
        }
        if !chassis_may_change && vm_capabilities.is_none() {
            return;
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            change_result = chassis.changed(), if chassis_may_change => chassis_may_change = change_result.is_ok(),
            () = capabilities.wait_for_vm_capability_change(vm_capabilities), if vm_capabilities.is_some() => {}
        }
    }
}

/// Announces this member if anything changed. Returns false at shutdown.
async fn announce_changes(
    cluster: &dyn Cluster,
    local_member: NodeId,
    capabilities: &HostCapabilities,
    chassis: Option<String>,
    vm_capabilities: Option<VmCapabilities>,
    shutdown: &Shutdown,
) -> bool {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    let mut view = cluster.view();
    loop {
        match view.members.get(&local_member).map(|member| (member.awaits_first_contact, member.announced.clone())) {
            // A member that has just joined is not in its own copy of the state until replication catches up.
            None => {
                tokio::select! {
                    () = shutdown.cancelled() => return false,
                    changed_view = cluster.changed_since(view.version) => view = changed_view,
                }
            }
            // A member that was just admitted announces itself even if nothing has changed, to show that it is alive.
            Some((is_announcement_awaited, recorded_announcement)) => {
                let mut announcement = capabilities.announcement(
                    recorded_announcement.api_address.clone(),
                    recorded_announcement.cluster_address.clone(),
                );
                announcement.ovn_chassis = chassis.clone().or_else(|| recorded_announcement.ovn_chassis.clone());
                announcement.emulates_vms = capabilities.emulates_vms;
                announcement.vm_capabilities = vm_capabilities;
                announcement.best_vm_cpu = capabilities.best_vm_cpu().await;
                if announcement == recorded_announcement && !is_announcement_awaited {
                    return true;
                }
                let command = MemberCommand::Announce { id: local_member, announcement: Box::new(announcement) };
                match cluster.propose(Command::Member(command)).await {
                    Ok(_) => return true,
                    Err(error) => {
                        tracing::debug!(%error, "not announced yet");
                        tokio::select! {
                            () = shutdown.cancelled() => return false,
                            () = tokio::time::sleep(backoff.next_delay()) => view = cluster.view(),
                        }
                    }
                }
            }
        }
    }
}
