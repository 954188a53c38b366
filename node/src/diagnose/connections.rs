//! Connections to OVN's databases, closed when idle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_controller::network::ConnectionSettings;
use basalt_model::ClusterState;
use basalt_ovn::Error;
use basalt_ovn::northbound::Northbound;
use basalt_ovn::session::Remote;
use basalt_ovn::southbound::Southbound;
use basalt_runtime::{Shutdown, chain};
use parking_lot::Mutex;

/// Idle time after which a link is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Links of this member.
#[derive(Debug, Default)]
pub struct OvnConnections {
    southbound: Mutex<Option<Cached<(String, ConnectionSettings), Southbound>>>,
    northbound: Mutex<Option<Cached<ConnectionSettings, Arc<dyn Northbound>>>>,
}

/// A link, the key it was opened with, and the time of its last use.
#[derive(Debug)]
struct Cached<K, L> {
    key: K,
    link: L,
    last_used_at: Instant,
}

impl OvnConnections {
    /// Returns a link to the southbound database at `remotes`, with the certificates of the northbound database.
    pub(super) fn southbound(&self, state: &ClusterState, remotes: &str) -> Result<Southbound, Error> {
        let connection = ConnectionSettings::from_state(state).unwrap_or_default();
        let key = (remotes.to_owned(), connection);
        get_or_open(&self.southbound, key, |(remotes, connection)| {
            Southbound::connect(Remote::parse_list(remotes)?, connection.tls()?)
        })
    }

    /// Returns a link to the cluster's northbound database.
    pub(super) fn northbound(&self, state: &ClusterState) -> Result<Arc<dyn Northbound>, String> {
        let connection = ConnectionSettings::from_state(state).ok_or("network.ovn.northbound_connection is not set")?;
        get_or_open(&self.northbound, connection, ConnectionSettings::open).map_err(|e| chain(&e))
    }

    /// Closes idle links, until shutdown.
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

fn get_or_open<K: PartialEq, L: Clone>(
    cache: &Mutex<Option<Cached<K, L>>>,
    key: K,
    open: impl FnOnce(&K) -> Result<L, Error>,
) -> Result<L, Error> {
    let mut cache = cache.lock();
    let link = match cache.take() {
        Some(found) if found.key == key => found.link,
        Some(_) | None => open(&key)?,
    };
    Ok(cache.insert(Cached { key, link, last_used_at: Instant::now() }).link.clone())
}

fn close_if_idle<K, L>(cache: &Mutex<Option<Cached<K, L>>>) {
    let mut cache = cache.lock();
    if cache.as_ref().is_some_and(|found| found.last_used_at.elapsed() > IDLE_TIMEOUT) {
        *cache = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_made_once_for_each_key() {
        let cache = Mutex::new(None);
        let mut opened = 0;
        for key in ["a", "a", "b", "b"] {
            let link = get_or_open(&cache, key, |key| {
                opened += 1;
                Ok((*key).to_owned())
            });
            assert_eq!(link.unwrap(), key);
        }
        assert_eq!(opened, 2);
        close_if_idle(&cache);
        assert!(cache.lock().is_some(), "it was used just now");
    }
}
