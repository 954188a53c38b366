//! Connection to OVN's northbound database, as set in the cluster's configuration.

use std::fmt;
use std::sync::Arc;

use basalt_model::ClusterState;
use basalt_model::keys::cluster;
use basalt_ovn::Error;
use basalt_ovn::northbound::{LiveNorthbound, Northbound};
use basalt_ovn::session::{Remote, Tls};

/// Connection settings from the cluster's configuration.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct ConnectionSettings {
    remotes: String,
    ca: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

impl fmt::Debug for ConnectionSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print the private key.
        f.debug_struct("Connection").field("remotes", &self.remotes).finish_non_exhaustive()
    }
}

impl ConnectionSettings {
    /// Reads the settings; `None` when no database is configured.
    pub fn from_state(state: &ClusterState) -> Option<Self> {
        let config = &state.config;
        Some(ConnectionSettings {
            remotes: cluster::NETWORK_OVN_NORTHBOUND_CONNECTION.of(config)?,
            ca: cluster::NETWORK_OVN_CA_CERT.of(config),
            certificate: cluster::NETWORK_OVN_CLIENT_CERT.of(config),
            key: cluster::NETWORK_OVN_CLIENT_KEY.of(config),
        })
    }

    /// Returns the TLS credentials for the northbound and southbound databases; `None` when none are configured.
    pub fn tls(&self) -> Result<Option<Tls>, Error> {
        match (&self.ca, &self.certificate, &self.key) {
            (Some(ca), Some(certificate), Some(key)) => Tls::new(ca, certificate, key).map(Some),
            (None, _, _) | (_, None, _) | (_, _, None) => Ok(None),
        }
    }

    /// Returns a client of the northbound database, which connects in the background.
    ///
    /// # Errors
    /// The remotes or the certificates are not usable.
    pub fn open(&self) -> Result<Arc<dyn Northbound>, Error> {
        Ok(Arc::new(LiveNorthbound::connect(Remote::parse_list(&self.remotes)?, self.tls()?)?))
    }
}

type Opener = dyn Fn(&ConnectionSettings) -> Result<Arc<dyn Northbound>, Error> + Send + Sync;

/// Opens the northbound database from connection settings. Tests can substitute a database of their own.
#[derive(Clone)]
pub struct Connector(Arc<Opener>);

impl Connector {
    /// Returns a connector that opens the configured database.
    pub fn live() -> Self {
        Connector(Arc::new(ConnectionSettings::open))
    }

    /// Returns a connector that always yields `northbound`, whatever is configured.
    pub fn with_database(northbound: Arc<dyn Northbound>) -> Self {
        Connector(Arc::new(move |_| Ok(northbound.clone())))
    }

    pub(super) fn open(&self, settings: &ConnectionSettings) -> Result<Arc<dyn Northbound>, Error> {
        (self.0)(settings)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connect")
    }
}
