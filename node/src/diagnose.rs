//! Diagnostics of logical networks: how OVN has implemented them, as seen from this member.
//!
//! ```text
//!  southbound database --connection--> port bindings of one network
//! ```
//! The address of the database comes from the section `[ovn]` of `basaltd.toml`, or else from the setting `ovn-remote`
//! of Open vSwitch.
//!
//! **Which member reads.** The member that receives the request reads the southbound database itself, so the response
//! also shows whether this host reaches that database. Every chassis must reach it, or none of its guests' interfaces
//! work. The connection is opened by the first request and closed when idle, because most members never get such a
//! request.
//!
//! **Failure.** The response always includes the facts from the replicated state. If OVN does not respond, the response
//! says which part is missing.

mod connections;
mod doctor;
mod trace;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_agent::Overlay;
use basalt_agent::network::ovn::config::OvnConfig;
use basalt_model::network::{self, Network};
use basalt_model::{Cluster, StateView};
use basalt_ovn::southbound::{BackendHealth, Bindings, Southbound};
use basalt_ovn::topology;
use basalt_ovn::vswitch::Switch;
use basalt_port::PortError;
use basalt_port::diagnostics::{HealthCheck, HostDiagnostics, PortBinding, TraceRequest, TrafficPath};
use basalt_runtime::{CommandRunner, error_chain, fs};
use basalt_types::diagnosis::{Finding, Host, Trace};
pub use connections::OvnConnections;
use tokio::time::timeout;

/// The error message if neither the configuration nor Open vSwitch names a southbound database.
const NO_SOUTHBOUND: &str = "this member knows no southbound database: set southbound under [ovn] in its basaltd.toml, \
    or ovn-remote of its switch";
/// Time limit for asking this host's switch for the address of the southbound database.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Diagnostics of this member.
pub struct Diagnostics {
    pub cluster: Arc<dyn Cluster>,
    pub options: OvnConfig,
    /// `None` on a host without Open vSwitch.
    pub switch: Option<Switch>,
    /// Connects this host's guests to logical networks. `None` on a host without Open vSwitch.
    pub overlay: Option<Arc<Overlay>>,
    pub connections: Arc<OvnConnections>,
    pub runner: Arc<dyn CommandRunner>,
    /// Directory for certificate files passed to `ovn-trace`.
    pub trace_directory: PathBuf,
}

impl std::fmt::Debug for Diagnostics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Diagnostics").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Diagnostics {
    /// Returns the address of the southbound database: from the configuration, else from the switch's own settings.
    async fn southbound_address(&self) -> Option<String> {
        match (&self.options.southbound, &self.switch) {
            (Some(remotes), _) => Some(remotes.clone()),
            // The field `remote` holds `ovn-remote`, the address of the southbound database.
            (None, Some(switch)) => timeout(SWITCH_TIMEOUT, switch.settings()).await.ok()?.ok()?.remote,
            (None, None) => None,
        }
    }

    async fn southbound(&self, view: &StateView) -> Result<Southbound, String> {
        let remotes = self.southbound_address().await.ok_or(NO_SOUTHBOUND)?;
        self.connections.southbound(view, &remotes).map_err(|e| error_chain(&e))
    }

    async fn bindings(&self, view: &StateView, network: &Network) -> Result<Bindings, String> {
        let southbound = self.southbound(view).await?;
        southbound.bindings(&network::northbound_prefix(network.ovn_number)).await.map_err(|e| error_chain(&e))
    }
}

#[async_trait]
impl HostDiagnostics for Diagnostics {
    async fn has_southbound_database(&self) -> bool {
        self.southbound_address().await.is_some()
    }

    async fn traffic_path(&self, view: &StateView, network: &Network) -> TrafficPath {
        let gateways = topology::gateways(view, network);
        let bindings = match self.bindings(view, network).await {
            Ok(bindings) => bindings,
            Err(why) => {
                return TrafficPath {
                    gateway_chassis: gateways,
                    southbound_error: Some(why),
                    ..TrafficPath::default()
                };
            }
        };
        let active_gateway =
            bindings.active_gateway(&network::northbound_prefix(network.ovn_number)).map(str::to_owned);
        let hostnames = bindings.chassis.into_iter().map(|(name, chassis)| (name, chassis.hostname)).collect();
        let to_port_binding = |(name, binding): (String, basalt_ovn::southbound::Binding)| {
            (name, PortBinding { chassis: binding.chassis, up: binding.up })
        };
        TrafficPath {
            gateway_chassis: gateways,
            active_gateway,
            ports: bindings.ports.into_iter().map(to_port_binding).collect(),
            host_names_by_chassis: hostnames,
            southbound_error: None,
        }
    }

    async fn health_checks(
        &self,
        view: &StateView,
        network: &Network,
        addresses: &[IpAddr],
    ) -> Result<Vec<HealthCheck>, PortError> {
        let southbound = self.southbound(view).await.map_err(PortError::Unavailable)?;
        let backends = southbound.backend_health(&network::northbound_prefix(network.ovn_number), addresses).await;
        let backends = backends.map_err(|error| PortError::Unavailable(error_chain(&error)))?;
        let to_health_check =
            |BackendHealth { address, port, protocol, status }| HealthCheck { address, protocol, port, status };
        Ok(backends.into_iter().map(to_health_check).collect())
    }

    // `Host` describes the state of Open vSwitch on one host.
    async fn switch_state(&self) -> Host {
        self.read_switch_state().await
    }

    async fn diagnose(&self, network: &Network, hosts: &BTreeMap<String, Host>) -> Vec<Finding> {
        self.examine_network(network, hosts).await
    }

    async fn can_trace(&self) -> bool {
        let contains_program =
            |directory: &str| fs::exists(std::path::Path::new(directory).join(basalt_ovn::trace::PROGRAM));
        self.has_southbound_database().await
            && ["/usr/bin", "/usr/local/bin", "/usr/sbin"].into_iter().any(contains_program)
    }

    async fn trace(&self, request: TraceRequest) -> Result<Trace, PortError> {
        self.run_trace(request).await
    }
}
