//! Caches this member's connections to OVN's databases for diagnostics, and closes them when they are idle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_controller::network::ConnectionSettings;
use basalt_model::ClusterState;
use basalt_ovn::Error;
use basalt_ovn::northbound::Northbound;
use basalt_ovn::session::Remote;
use basalt_ovn::southbound::Southbound;
use basalt_runtime::{Shutdown, error_chain};
use parking_lot::Mutex;

/// Idle time after which a connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// At most one open connection to each database.
#[derive(Debug, Default)]
pub struct OvnConnections {
    /// Keyed by the database's remotes (its list of OVSDB addresses) and the settings that hold the certificates.
    southbound: Mutex<Option<Cached<(String, ConnectionSettings), Southbound>>>,
    northbound: Mutex<Option<Cached<ConnectionSettings, Arc<dyn Northbound>>>>,
}

/// A database client, the settings (`key`) that it was opened with, and the time of its last use.
#[derive(Debug)]
struct Cached<Key, Client> {
    key: Key,
    client: Client,
    last_used_at: Instant,
}

impl OvnConnections {
    /// Returns a client of the southbound database at `remotes`. It uses the TLS certificates that are configured for
    /// the northbound database.
    pub(super) fn southbound(&self, state: &ClusterState, remotes: &str) -> Result<Southbound, Error> {
        let settings = ConnectionSettings::from_state(state).unwrap_or_default();
        let key = (remotes.to_owned(), settings);
        get_or_open(&self.southbound, key, |(remotes, settings)| {
            Southbound::connect(Remote::parse_list(remotes)?, settings.tls()?)
        })
    }

    /// Returns a client of the cluster's northbound database.
    pub(super) fn northbound(&self, state: &ClusterState) -> Result<Arc<dyn Northbound>, String> {
        let settings = ConnectionSettings::from_state(state).ok_or("network.ovn.northbound_connection is not set")?;
        get_or_open(&self.northbound, settings, ConnectionSettings::open).map_err(|e| error_chain(&e))
    }

    /// Closes idle connections, until shutdown.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(IDLE_TIMEOUT / 2) => {}
            }
            close_if_idle(&self.southbound);
            close_if_idle(&self.northbound);
        }
    }
}

fn get_or_open<Key: PartialEq, Client: Clone>(
    cache: &Mutex<Option<Cached<Key, Client>>>,
    key: Key,
    open: impl FnOnce(&Key) -> Result<Client, Error>,
) -> Result<Client, Error> {
    let mut cache = cache.lock();
    let client = match cache.take() {
        Some(entry) if entry.key == key => entry.client,
        Some(_) | None => open(&key)?,
    };
    Ok(cache.insert(Cached { key, client, last_used_at: Instant::now() }).client.clone())
}

fn close_if_idle<Key, Client>(cache: &Mutex<Option<Cached<Key, Client>>>) {
    let mut cache = cache.lock();
    if cache.as_ref().is_some_and(|entry| entry.last_used_at.elapsed() > IDLE_TIMEOUT) {
        *cache = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_reused_until_its_key_changes() {
        let cache = Mutex::new(None);
        let mut opened = 0;
        for key in ["a", "a", "b", "b"] {
            let client = get_or_open(&cache, key, |key| {
                opened += 1;
                Ok((*key).to_owned())
            });
            assert_eq!(client.unwrap(), key);
        }
        assert_eq!(opened, 2);
        close_if_idle(&cache);
        assert!(cache.lock().is_some(), "it was used just now");
    }
}
