//! Implements the `Telemetry` port: the latest measurements of running guests and of hosts, which are kept in memory.

mod host;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use basalt_agent::network::zones::ZoneSource;
use basalt_agent::{Agent, Networks, Samples};
use basalt_controller::failover::StandbyAges;
use basalt_controller::health::Heartbeats;
use basalt_controller::network::WrittenVersion;
use basalt_controller::traffic::TrafficSums;
use basalt_model::network::Network;
use basalt_model::port::{Liveness, Load};
use basalt_model::{InstanceId, Mac, NetworkKey, NetworkName, NodeId, Version};
use basalt_ovn::acl_log;
use basalt_pools::space::PoolSpace;
use basalt_port::rates::Counters;
use basalt_port::{HostPart, LiveState, PortError, Telemetry, Traffic, clock};
use basalt_runtime::block_in_place;
use basalt_types::acl::LogEntry;

use crate::peer::live::PeerLiveStates;
use crate::peer::standbys::PeerStandbys;
use crate::peer::traffic::PeerTraffic;

/// The sources of measurements: this member's agent, the last answers of the other members, and their heartbeats.
#[derive(Debug)]
pub struct NodeTelemetry {
    /// The live states of this member's guests.
    pub samples: Arc<Samples>,
    pub peer_live_states: Arc<PeerLiveStates>,
    /// Asks the members for the ages of their standby copies.
    pub standbys: PeerStandbys,
    /// Asks the other members how many bytes their guests have sent.
    pub traffic: PeerTraffic,
    pub networks: Arc<Networks>,
    pub heartbeats: Arc<Heartbeats>,
    pub measured_pool_space: Arc<PoolSpace>,
    /// Log file of ovn-controller.
    pub ovn_log: PathBuf,
    /// The version of the replicated state that was last written to OVN's northbound database, while this node leads.
    pub northbound_version: Arc<WrittenVersion>,
    /// Set once this node is a member.
    pub agent: OnceLock<Arc<Agent>>,
}

#[async_trait]
impl Telemetry for NodeTelemetry {
    async fn live_states(&self) -> BTreeMap<InstanceId, LiveState> {
        let mut live_states = self.peer_live_states.all().await;
        live_states.extend(self.local_live_states());
        live_states
    }

    fn local_live_states(&self) -> BTreeMap<InstanceId, LiveState> {
        self.samples.all()
    }

    async fn measure(&self, id: InstanceId) -> Option<LiveState> {
        let includes_disk_usage = true;
        self.agent.get()?.measure(id, includes_disk_usage).await
    }

    /// Returns, for each instance, the members that have a standby copy, each with the copy's age in seconds.
    async fn standby_copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        self.standbys.copies().await
    }

    async fn traffic(&self) -> Traffic {
        let (_month, traffic) = self.sums().await;
        traffic
    }

    /// Returns the free and the total bytes of each pool of this member.
    fn pool_space(&self) -> BTreeMap<String, (u64, u64)> {
        // Start with the agent's figures, because the periodic measurement may not include a new pool yet.
        let mut space_by_pool = self.agent.get().map(|agent| agent.pool_space()).unwrap_or_default();
        space_by_pool.extend(self.measured_pool_space.free_and_total());
        space_by_pool
    }

    fn pool_device_numbers(&self) -> BTreeMap<String, u64> {
        let ready_pools = self.standbys.pools.ready_pools().into_iter();
        ready_pools.filter_map(|(name, store)| Some((name.to_string(), store.volumes.device()?))).collect()
    }

    fn load(&self, node: NodeId) -> Option<Load> {
        self.heartbeats.load(node)
    }

    fn host_counters(&self) -> Counters {
        block_in_place(host::counters)
    }

    /// Returns the DHCP leases of a network, each with the MAC address, the IP address and the host name.
    async fn leases(&self, network: &NetworkName) -> Vec<(Mac, IpAddr, String)> {
        self.networks.leases(network).await
    }

    async fn check_dnsmasq(&self, network: &Network) -> Result<(), PortError> {
        // If the agent has not started yet, the dnsmasq configuration is checked only when it is put into effect.
        let Some(agent) = self.agent.get() else { return Ok(()) };
        let check_result = agent.check_dnsmasq(network).await;
        check_result.map_err(PortError::Internal)?.map_or(Ok(()), |why| Err(PortError::Invalid(why)))
    }

    /// Returns the packets that OVN has logged for an ACL. `acl_number` identifies the ACL in OVN.
    async fn acl_log(&self, acl_number: u32) -> Result<Vec<LogEntry>, PortError> {
        let file = self.ovn_log.clone();
        let read_task = tokio::task::spawn_blocking(move || {
            let read_error = |error| PortError::Internal(format!("read {}: {error}", file.display()));
            acl_log::read(&file, acl_number).map_err(read_error)
        });
        let packets = read_task.await.map_err(|e| PortError::Internal(e.to_string()))??;
        let to_log_entry = |packet: acl_log::Packet| LogEntry {
            time: packet.time,
            proto: packet.protocol,
            src: packet.source,
            dst: packet.destination,
            src_port: packet.source_port,
            dst_port: packet.destination_port,
            icmp_type: packet.icmp_type,
            icmp_code: packet.icmp_code,
            action: packet.verdict,
        };
        Ok(packets.into_iter().map(to_log_entry).collect())
    }

    /// Waits until this member has configured `part` of its host for the state `version`. Returns the errors, by
    /// network. `Tunnels` are those between members, `Zones` are the DNS zones of networks, and `Northbound` is OVN's
    /// database.
    async fn await_applied(&self, part: HostPart, version: Version) -> Result<BTreeMap<NetworkKey, String>, PortError> {
        let applied_versions = &self.networks.applied_versions;
        match part {
            HostPart::Networks => {
                let errors = applied_versions.wait_for_networks(version).await.into_iter();
                if let Some(agent) = self.agent.get() {
                    agent.check_applies_network_changes().await.map_err(PortError::Unavailable)?;
                }
                Ok(errors.map(|(network, why)| (NetworkKey::in_default(network), why)).collect())
            }
            HostPart::Tunnels => {
                applied_versions.wait_for_tunnels(version).await;
                Ok(BTreeMap::new())
            }
            HostPart::Zones => {
                applied_versions.wait_for_zones(version).await;
                Ok(BTreeMap::new())
            }
            HostPart::Guests => {
                let still_starting_error = || PortError::Unavailable("it is still starting".into());
                self.agent.get().ok_or_else(still_starting_error)?.wait_for_guest_updates(version).await;
                Ok(BTreeMap::new())
            }
            HostPart::Northbound => {
                let refusals = self.northbound_version.wait_for_version(version).await;
                refusals.ok_or_else(|| PortError::Unavailable("the northbound database cannot be reached".into()))
            }
        }
    }
}

#[async_trait]
impl TrafficSums for NodeTelemetry {
    /// Returns the current month, and the traffic of all members in that month.
    async fn sums(&self) -> (u32, Traffic) {
        let month = clock::year_and_month(clock::now());
        let local_traffic = match self.agent.get() {
            Some(agent) => agent.traffic_in_month(month).await,
            None => Traffic::new(),
        };
        (month, self.traffic.total(month, local_traffic).await)
    }
}

impl ZoneSource for NodeTelemetry {
    fn on_zones_served(&self, version: Version) {
        self.networks.applied_versions.record_zones_written(version);
    }
}
