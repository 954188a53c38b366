//! Logical networks on this host, configured through the database of the host's switch: the host's identity as a
//! chassis, the interfaces of its guests, and the uplinks.
//!
//! ```text
//!   [ovn] in basaltd.toml      --> system-id, encapsulation, southbound address   (module `chassis`)
//!   view: interfaces here      --> ports of the integration bridge, iface-id      (this module)
//!   view: uplinks              --> a bridge to the outside, and its mapping       (module `uplink`)
//!                                        |
//!                    the switch's database --> ovs-vswitchd, ovn-controller
//! ```
//!
//! **Invariants.** A port is in the database from before its guest starts until the guest has stopped. A guest that
//! reboots by itself is back on its network immediately, even while no agent runs, because this needs no action by the
//! agent. The kernel's datapath attaches an interface by name each time the interface appears. The userspace datapath
//! does not notice that the interface was replaced, so the engine that creates the interface registers it again
//! ([`Attachment::UserspaceSwitch`]). The agent manages a port only if its iface-id is the name of an instance's interface.
//! Nothing else in the database is changed, except what the configuration specifies. The ports of an incoming live
//! migration are added before the VM is paused, so that OVN knows them by the time it resumes.
//!
//! **Failure.** The ports are checked again in each pass for an instance and periodically, and at once for an instance
//! whose ports were removed by another program (`lost_ports`). If the switch is unreachable, guests with interfaces on
//! logical networks cannot start; running guests are not affected.

mod chassis;
pub mod config;
mod health;
mod lost_ports;
mod uplink;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::{Attachment, SwitchPort};
use basalt_model::decision::address;
use basalt_model::instance::Instance;
use basalt_model::network::{NetworkKind, port};
use basalt_model::{Cluster, ClusterState, InstanceId, StateView, keys};
use basalt_net::{Host, IfName};
use basalt_ovn::vswitch::{BoundPort, PORT_TAG, Switch, SwitchSettings};
use basalt_runtime::{CommandRunner, error_chain, fs};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::Context;
use crate::device::nic;
use crate::network::ovn::config::OvnConfig;

/// How long the start of a guest waits for the leader to choose the IP addresses of its interfaces. The leader does so
/// as soon as it sees an interface.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the start of a guest waits for a port to come up. The guest is already running during this wait, and
/// keeps trying to use its network if the time limit passes.
const PORT_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pass waits for the switch's first answer if there are networks that need the switch. The limit is short
/// because API requests that change a bridge are answered only after the pass has ended.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Key from which ovn-controller reads the datapath type.
const DATAPATH_TYPE_KEY: &str = "ovn-bridge-datapath-type";
/// Overhead of Geneve per packet, in bytes, over IPv4 and over IPv6.
const GENEVE_OVERHEAD: (u32, u32) = (58, 78);

/// This host's part of the logical networks: its Open vSwitch, and the settings for it.
#[derive(Debug)]
pub struct Overlay {
    switch: Switch,
    options: OvnConfig,
    host: Arc<Host>,
    runner: Arc<dyn CommandRunner>,
    /// The name of this host in OVN, once it is known.
    chassis_name: watch::Sender<Option<String>>,
    /// Why logical networks do not work on this host, if they do not.
    fault: watch::Sender<Option<String>>,
    created_at: Instant,
}

impl Overlay {
    /// Creates the value without touching the host. [`Overlay::run`] and the agent's passes make the changes.
    pub fn new(switch: Switch, options: OvnConfig, host: Arc<Host>, runner: Arc<dyn CommandRunner>) -> Self {
        let chassis = watch::Sender::new(None);
        let fault = watch::Sender::new(None);
        Overlay { switch, options, host, runner, chassis_name: chassis, fault, created_at: Instant::now() }
    }

    /// Returns the name of this host in OVN, once the switch has reported it.
    pub fn subscribe_to_chassis_name(&self) -> watch::Receiver<Option<String>> {
        self.chassis_name.subscribe()
    }

    /// Binds the ports of an instance that is about to start, once their addresses are chosen.
    pub(crate) async fn wait_for_addresses_and_bind(
        &self,
        cluster: &dyn Cluster,
        instance: &Instance,
    ) -> Result<(), String> {
        let view = wait_for_addresses(cluster, instance.id).await;
        let Some(instance) = view.instances.get(&instance.id) else { return Ok(()) };
        self.bind_ports(&view, instance).await
    }

    /// Binds the ports of an instance whose guest is about to be created here.
    pub(crate) async fn bind_ports(&self, view: &ClusterState, instance: &Instance) -> Result<(), String> {
        if let Some(unmet_requirement) = self.unmet_requirement(view, instance).await {
            return Err(unmet_requirement);
        }
        // The guest counts as running, because its ports must exist before it starts.
        let is_running = true;
        self.reconcile_ports(view, Some(instance), instance.id, is_running).await
    }

    /// Returns the reason why a start of this instance would fail, if there is one.
    async fn unmet_requirement(&self, view: &ClusterState, instance: &Instance) -> Option<String> {
        if port::logical_ports_of(view, instance).is_empty() {
            return None;
        }
        let has_ethtool = fs::exists("/sbin/ethtool");
        (self.uses_userspace_datapath().await && !has_ethtool)
            .then(|| "the switch's userspace datapath needs /sbin/ethtool: apt-get install ethtool".into())
    }

    /// Updates the instance's ports: one for each interface if it runs, none if it does not.
    pub(crate) async fn reconcile_ports(
        &self,
        view: &ClusterState,
        instance: Option<&Instance>,
        id: InstanceId,
        is_running: bool,
    ) -> Result<(), String> {
        // The name of the logical port for each host interface.
        let desired_ports: BTreeMap<String, String> = match instance {
            Some(instance) if is_running => port::logical_ports_of(view, instance)
                .iter()
                .map(|logical_port| (nic::host_interface_name(id, &logical_port.device), logical_port.name()))
                .collect(),
            Some(_) | None => BTreeMap::new(),
        };
        // A switch that has never answered must not delay instances on bridges. `settings` returns the host's OVN
        // settings, which are cached after the switch's first answer.
        if desired_ports.is_empty()
            && timeout_at(self.created_at + FIRST_RESPONSE_TIMEOUT, self.switch.settings()).await.is_err()
        {
            return Ok(());
        }
        let bound_ports: BTreeMap<String, BoundPort> = match self.list_instance_ports().await {
            Ok(ports) => ports
                .into_iter()
                .filter(|bound_port| instance_of_port(&bound_port.iface_id) == Some(id))
                .map(|bound_port| (bound_port.interface.clone(), bound_port))
                .collect(),
            // The switch is unreachable, but an instance that needs no ports does not need the switch.
            Err(_) if desired_ports.is_empty() => return Ok(()),
            Err(error) => return Err(error),
        };
        for interface in bound_ports.keys().filter(|name| !desired_ports.contains_key(*name)) {
            self.unbind(interface).await?;
        }
        let is_bound_to = |interface: &String, port: &String| {
            bound_ports.get(interface).is_some_and(|bound_port| bound_port.iface_id == *port)
        };
        for (interface, port) in desired_ports.iter().filter(|(interface, port)| !is_bound_to(interface, port)) {
            let bridge = &self.options.integration_bridge;
            self.switch.bind_port(bridge, interface, port).await.map_err(|e| error_chain(&e))?;
        }
        for interface in
            desired_ports.keys().filter(|name| bound_ports.get(*name).is_some_and(|bound_port| bound_port.is_down))
        {
            self.bring_up(interface).await;
        }
        Ok(())
    }

    /// Waits until the network knows the ports of an instance that was started. A port that is not up in time is only
    /// logged, and the start still succeeds: without the northbound database the guest runs, and is connected later.
    pub(crate) async fn wait_for_ports_up(&self, view: &ClusterState, instance: &Instance) {
        for port in port::logical_ports_of(view, instance) {
            let name = port.name();
            if let Err(error) = self.switch.wait_until_port_up(&name, PORT_UP_TIMEOUT).await {
                let instance = &instance.name;
                let device = &port.device;
                tracing::warn!(%instance, device, port = name, error = error_chain(&error), "the interface is not up yet");
            }
        }
    }

    /// Returns how the host end of an interface on a logical network is attached, and its MTU. Unless `bridge.mtu` is
    /// set explicitly, the default MTU is lowered to what fits into the tunnels between members.
    pub(crate) async fn attachment_and_mtu(&self, port: &port::Port<'_>) -> (Attachment, u32) {
        let key = keys::logical::BRIDGE_MTU;
        let mtu = u32::try_from(key.of(&port.network.config)).unwrap_or(u32::MAX);
        let max_mtu = self.max_mtu().await;
        let mtu = match key.text(&port.network.config) {
            Some(_) => mtu,
            None => max_mtu.map_or(mtu, |max_mtu| max_mtu.min(mtu)),
        };
        if let Some(max_mtu) = max_mtu.filter(|max_mtu| *max_mtu < mtu) {
            let network = &port.network.name;
            tracing::warn!(%network, mtu, max_mtu, "packets of this size exceed the MTU between members: set bridge.mtu");
        }
        let switch_port = || SwitchPort {
            database_socket: self.options.switch_socket.clone(),
            bridge: self.options.integration_bridge.clone(),
            logical_port: port.name(),
            external_id_keys: vec!["iface-id", PORT_TAG],
        };
        let attachment = if self.uses_userspace_datapath().await {
            Attachment::UserspaceSwitch(switch_port())
        } else {
            Attachment::KernelSwitch
        };
        (attachment, mtu)
    }

    /// Returns the largest guest packet that fits into a packet between chassis; `None` if the link cannot be found.
    pub async fn max_mtu(&self) -> Option<u32> {
        let address: IpAddr = self.switch.settings().await.ok()?.encap_ip?.parse().ok()?;
        let links = self.host.list_links().await.ok()?;
        let link = links.iter().find(|link| link.addresses.iter().any(|a| a.ip == address))?;
        let overhead = if address.is_ipv4() { GENEVE_OVERHEAD.0 } else { GENEVE_OVERHEAD.1 };
        link.mtu.checked_sub(overhead)
    }

    /// Whether the switch uses its userspace datapath (`netdev`) instead of the kernel's. The userspace datapath reads
    /// packets as the guests wrote them, so it does not fill in offloaded checksums.
    async fn uses_userspace_datapath(&self) -> bool {
        let reported_datapath = self.switch.settings().await.ok().and_then(|settings| datapath(&settings));
        // Fall back to the configured datapath, so that a running guest can be reconfigured even while the switch is
        // unreachable.
        reported_datapath.or_else(|| self.options.datapath.clone()).as_deref() == Some("netdev")
    }

    /// Returns the interfaces that are bound to a port of an instance. The agent may unbind only these.
    async fn list_instance_ports(&self) -> Result<Vec<BoundPort>, String> {
        let bound_ports = self.switch.ports().await.map_err(|e| error_chain(&e))?;
        Ok(bound_ports.into_iter().filter(|port| instance_of_port(&port.iface_id).is_some()).collect())
    }

    /// Brings up an interface that a guest uses. When a userspace switch attaches a device, it reads the device's flags
    /// and writes them back with its own. That undoes a concurrent change to "up" (seen with Open vSwitch 3.1, once in
    /// a hundred starts).
    async fn bring_up(&self, interface: &str) {
        let Ok(name) = IfName::new(interface) else { return };
        match self.host.ensure_up(&name).await {
            Ok(()) => tracing::info!(interface, "interface was down; brought it up"),
            // The interface may be gone with its guest.
            Err(error) => tracing::debug!(interface, error = error_chain(&error), "cannot bring up the interface"),
        }
    }

    async fn unbind(&self, interface: &str) -> Result<(), String> {
        self.switch.unbind_port(interface).await.map_err(|e| error_chain(&e))
    }

    /// Removes ports of instances that are not placed here, and updates the uplinks.
    pub(crate) async fn reconcile_host(&self, ctx: &Context, view: &StateView) {
        let needs_switch = view.networks.values().any(|network| network.kind != NetworkKind::Bridge);
        // After the switch's first answer, its settings are cached, even while it is down.
        let time_limit = if needs_switch { FIRST_RESPONSE_TIMEOUT } else { Duration::ZERO };
        if timeout(time_limit, self.switch.settings()).await.is_err() {
            if needs_switch {
                tracing::warn!("the host's switch is not responding: logical networks are not available here yet");
            }
            return;
        }
        if let Err(error) = self.reconcile_uplinks(ctx, view).await {
            tracing::warn!(why = error, "cannot update the uplinks of logical networks; trying again");
        }
        let Ok(bound_ports) = self.list_instance_ports().await else { return };
        let is_stray = |view: &ClusterState, port: &str| {
            instance_of_port(port)
                .is_some_and(|id| !view.instances_on_or_moving_to(ctx.local_member).any(|instance| instance.id == id))
        };
        let stray_ports: Vec<_> = bound_ports.into_iter().filter(|port| is_stray(view, &port.iface_id)).collect();
        if stray_ports.is_empty() {
            return;
        }
        let Ok(latest_state) = ctx.cluster.linearizable().await else { return };
        for BoundPort { interface, iface_id, .. } in
            stray_ports.into_iter().filter(|port| is_stray(&latest_state, &port.iface_id))
        {
            tracing::warn!(interface, port = iface_id, "removing a leaked port");
            if let Err(error) = self.unbind(&interface).await {
                tracing::warn!(why = error, "the leaked port could not be removed");
            }
        }
    }
}

/// Returns the state once every interface of the instance has its addresses, or after a timeout. The start then
/// continues without them.
async fn wait_for_addresses(cluster: &dyn Cluster, id: InstanceId) -> StateView {
    let mut view = cluster.view();
    let describe_missing = |view: &ClusterState| {
        let ports = view.instances.get(&id).map(|instance| port::logical_ports_of(view, instance)).unwrap_or_default();
        ports.iter().find_map(|p| address::describe_missing_address(view, id, &p.device))
    };
    let wait = async {
        while describe_missing(&view).is_some() {
            view = cluster.changed_since(view.version).await;
        }
    };
    let wait_result = timeout(ADDRESS_TIMEOUT, wait).await;
    if let (Err(_), Some(reason)) = (wait_result, describe_missing(&view)) {
        tracing::warn!(instance = %id, why = reason, "starting the instance without all its addresses");
    }
    view
}

/// Returns the datapath type for the integration bridge, as set on the host.
fn datapath(settings: &SwitchSettings) -> Option<String> {
    settings.external_ids.get(DATAPATH_TYPE_KEY).cloned()
}

/// Returns the instance of a logical port whose name has the form `basalt-netN-instance-ID-DEVICE`.
fn instance_of_port(port: &str) -> Option<InstanceId> {
    let (number, rest) = port.strip_prefix("basalt-net")?.split_once("-instance-")?;
    number.parse::<u32>().ok()?;
    // The instance id is a UUID, which has 36 characters.
    if rest.as_bytes().get(36) != Some(&b'-') {
        return None;
    }
    rest.get(..36)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_instance_id_is_parsed_from_a_port_name() {
        let id: InstanceId = "11111111-1111-4111-8111-111111111111".parse().unwrap();
        let name = basalt_model::network::port_name(7, id, "eth-0");
        assert_eq!(instance_of_port(&name), Some(id));
        for other in
            ["vm1", "basalt-net-instance-x", &name[1..], "incus-net7-instance-x", name.trim_end_matches("-eth-0")]
        {
            assert_eq!(instance_of_port(other), None, "{other}");
        }
    }
}
