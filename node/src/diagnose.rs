//! Diagnostics of logical networks: how OVN has implemented them, as seen from this member.
//!
//! ```text
//!  southbound of [ovn], else of the switch (ovn-remote) --link, while it is used--> bindings of one network
//! ```
//! **Which member reads.** The member that receives the request reads the southbound database itself. Every chassis
//! must reach that database anyway, or none of its guests' interfaces work, so the answer also shows how this host sees
//! it. The link is opened by the first request and closed some time after the last: most members never get one.
//!
//! **Failure.** The answer always has what the replicated state knows. If OVN does not respond, the answer names the
//! missing part.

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
use basalt_agent::network::ovn::config::Ovn;
use basalt_model::network::{self, Network};
use basalt_model::{Cluster, StateView};
use basalt_ovn::southbound::{Bindings, Monitor, Southbound};
use basalt_ovn::topology;
use basalt_ovn::vswitch::Switch;
use basalt_port::PortError;
use basalt_port::diagnostics::{Bound, Checked, HostDiagnostics, Question, Seen};
use basalt_runtime::{CommandRunner, chain, fs};
use basalt_types::diagnosis::{Finding, Host, Trace};
pub use connections::OvnConnections;
use tokio::time::timeout;

/// Neither the configuration nor the switch names a southbound database.
const NO_SOUTHBOUND: &str = "this member knows no southbound database: set southbound under [ovn] in its basaltd.toml, \
    or ovn-remote of its switch";
/// Time limit for asking this host's switch for the address of the southbound database.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Diagnostics of this member.
pub struct Diagnostics {
    pub cluster: Arc<dyn Cluster>,
    pub options: Ovn,
    /// `None` on a host without a switch.
    pub switch: Option<Switch>,
    /// This host's part in logical networks; `None` if `switch` is.
    pub overlay: Option<Arc<Overlay>>,
    pub links: Arc<OvnConnections>,
    pub runner: Arc<dyn CommandRunner>,
    /// Directory for certificate files passed to `ovn-trace`.
    pub directory: PathBuf,
}

impl std::fmt::Debug for Diagnostics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Diagnostics").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Diagnostics {
    /// Returns the address of the southbound database: from the configuration, else from the switch's own settings.
    async fn remotes(&self) -> Option<String> {
        match (&self.options.southbound, &self.switch) {
            (Some(remotes), _) => Some(remotes.clone()),
            (None, Some(switch)) => timeout(SWITCH_TIMEOUT, switch.facts()).await.ok()?.ok()?.remote,
            (None, None) => None,
        }
    }

    async fn southbound(&self, view: &StateView) -> Result<Southbound, String> {
        let remotes = self.remotes().await.ok_or(NO_SOUTHBOUND)?;
        self.links.southbound(view, &remotes).map_err(|e| chain(&e))
    }

    async fn bindings(&self, view: &StateView, network: &Network) -> Result<Bindings, String> {
        let southbound = self.southbound(view).await?;
        southbound.bindings(&network::prefix(network.number)).await.map_err(|e| chain(&e))
    }
}

#[async_trait]
impl HostDiagnostics for Diagnostics {
    async fn looks(&self) -> bool {
        self.remotes().await.is_some()
    }

    async fn path(&self, view: &StateView, network: &Network) -> Seen {
        let gateways = topology::gateways(view, network);
        let bindings = match self.bindings(view, network).await {
            Ok(bindings) => bindings,
            Err(why) => return Seen { gateways, lacking: Some(why), ..Seen::default() },
        };
        let active = bindings.gateway(&network::prefix(network.number)).map(str::to_owned);
        let hosts = bindings.chassis.into_iter().map(|(name, chassis)| (name, chassis.hostname)).collect();
        let bound = |(name, found): (String, basalt_ovn::southbound::Binding)| {
            (name, Bound { chassis: found.chassis, up: found.up })
        };
        Seen { gateways, active, ports: bindings.ports.into_iter().map(bound).collect(), hosts, lacking: None }
    }

    async fn checked(&self, view: &StateView, network: &Network, at: &[IpAddr]) -> Result<Vec<Checked>, PortError> {
        let southbound = self.southbound(view).await.map_err(PortError::Unavailable)?;
        let found = southbound.monitors(&network::prefix(network.number), at).await;
        let found = found.map_err(|error| PortError::Unavailable(chain(&error)))?;
        let checked = |Monitor { address, port, protocol, status }| Checked { address, protocol, port, status };
        Ok(found.into_iter().map(checked).collect())
    }

    async fn host(&self) -> Host {
        self.own_host().await
    }

    async fn diagnose(&self, network: &Network, hosts: &BTreeMap<String, Host>) -> Vec<Finding> {
        self.examine(network, hosts).await
    }

    async fn traces(&self) -> bool {
        let there = |directory: &str| fs::exists(std::path::Path::new(directory).join(basalt_ovn::trace::PROGRAM));
        self.looks().await && ["/usr/bin", "/usr/local/bin", "/usr/sbin"].into_iter().any(there)
    }

    async fn trace(&self, question: Question) -> Result<Trace, PortError> {
        self.follow(question).await
    }
}
