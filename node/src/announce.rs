//! Announces this host's facts to the cluster, at startup and when they change. Telemetry is not included.

pub mod host_warnings;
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

/// Capabilities of this host, known before its addresses are.
#[derive(Debug, Clone, Default)]
pub struct HostCapabilities {
    pub host_info: HostInfo,
    /// Engine versions, keyed by the kind of guest. The engine for microVMs is keyed by its own name.
    pub drivers: BTreeMap<String, String>,
    pub storage_drivers: BTreeMap<String, String>,
    /// Whether virtual machines are emulated.
    pub emulates_vms: bool,
    /// The driver of virtual machines. The CPU model is queried only after startup, because the query runs QEMU.
    pub vm_driver: Option<Arc<dyn InstanceDriver>>,
    /// Whether the kernel discards soft limits on memory.
    pub discards_soft_limits: bool,
}

impl HostCapabilities {
    /// Returns the complete announcement.
    pub fn announcement(&self, api_address: String, cluster_address: String) -> Announcement {
        Announcement {
            api_address,
            cluster_address,
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: FEATURE_LEVEL,
            architecture: self.host_info.architecture.clone(),
            cpus: self.host_info.cpus,
            memory: self.host_info.memory,
            drivers: self.drivers.clone(),
            storage_drivers: self.storage_drivers.clone(),
            // Unknown until the switch has been queried.
            chassis: None,
            // A cluster at a lower feature level refuses these fields, so `run` adds them later.
            emulates: false,
            offer: None,
            cpu: None,
        }
    }

    /// Returns the host's current capabilities for virtual machines; `None` if it cannot run any.
    fn vm_offer(&self) -> Option<VmCapabilities> {
        self.drivers.contains_key(Kind::VirtualMachine.as_str()).then(|| offer::read(self.emulates_vms))
    }

    async fn cpu(&self) -> Option<CpuModel> {
        self.vm_driver.as_ref()?.migratable()?.host_cpu().await
    }

    /// Waits until the host's capabilities differ from `offer`.
    async fn until_offer_changes(&self, offer: Option<VmCapabilities>) {
        while self.vm_offer() == offer {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Announces changes since this member's last announcement: at startup, when it becomes a chassis, and when its VM
/// capabilities change. Its addresses stay the same, and so does the chassis while the switch cannot be queried.
pub async fn run(
    cluster: Arc<dyn Cluster>,
    me: NodeId,
    abilities: HostCapabilities,
    mut chassis: watch::Receiver<Option<String>>,
    shutdown: Shutdown,
) {
    let mut chassis_may_change = true;
    loop {
        let current_chassis = chassis.borrow_and_update().clone();
        let offer = abilities.vm_offer();
        if !announce_changes(&*cluster, me, &abilities, current_chassis, offer, &shutdown).await {
            return;
        }
        if !chassis_may_change && offer.is_none() {
            return;
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = chassis.changed(), if chassis_may_change => chassis_may_change = changed.is_ok(),
            () = abilities.until_offer_changes(offer), if offer.is_some() => {}
        }
    }
}

/// Announces this member if anything changed. Returns false at shutdown.
async fn announce_changes(
    cluster: &dyn Cluster,
    me: NodeId,
    abilities: &HostCapabilities,
    chassis: Option<String>,
    offer: Option<VmCapabilities>,
    shutdown: &Shutdown,
) -> bool {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    let mut view = cluster.view();
    loop {
        match view.members.get(&me).map(|member| (member.awaited, member.announced.clone())) {
            // A new joiner is not in its own replica yet: the state is still being replicated.
            None => {
                tokio::select! {
                    () = shutdown.cancelled() => return false,
                    changed = cluster.changed_since(view.version) => view = changed,
                }
            }
            Some((awaited, reported)) => {
                let mut current =
                    abilities.announcement(reported.api_address.clone(), reported.cluster_address.clone());
                current.chassis = chassis.clone().or_else(|| reported.chassis.clone());
                current.emulates = abilities.emulates_vms;
                current.offer = offer;
                current.cpu = abilities.cpu().await;
                if current == reported && !awaited {
                    return true;
                }
                let command = MemberCommand::Announce { id: me, announcement: Box::new(current) };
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
