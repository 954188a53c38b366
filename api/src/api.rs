//! The API of one member: the service, and the state that only HTTP handlers use.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use basalt_service::{Ports, Service, TaskContext};
use basalt_watch::history::Store;
use basalt_watch::table::InstanceTable;
use prometheus::Registry;

use crate::body_buffer::BodyBuffers;
use crate::metrics::ApiMetrics;
use crate::metrics::protection::StandbyCopyCache;
use crate::relay::Relay;
use crate::stream::console::Consoles;
use crate::stream::exec::Recordings;

/// The API of one member.
pub struct Api {
    pub(crate) service: Arc<Service>,
    pub(crate) audit: Arc<basalt_audit::Log>,
    pub(crate) authenticator: basalt_auth::Authenticator,
    pub(crate) oidc: basalt_auth::oidc::Oidc,
    /// Subscriptions to the other members' events.
    pub(crate) event_relay: Relay,
    /// The current console sessions.
    pub(crate) consoles: Consoles,
    /// The recorded output of programs that were run in guests.
    pub(crate) recordings: Recordings,
    pub(crate) instance_table: InstanceTable,
    /// The history of resource usage on this member.
    history: Arc<Store>,
    pub(crate) registry: Registry,
    pub(crate) metrics: ApiMetrics,
    /// The members' reports on their standby copies, for the metrics. Each scrape uses the reports that were collected
    /// after the previous scrape.
    pub(crate) standby_copy_cache: StandbyCopyCache,
    /// The memory for buffering large request bodies, which all requests share.
    pub(crate) body_buffers: BodyBuffers,
    pub(crate) started_at: Instant,
}

impl Api {
    /// Builds the API, and starts its audit log. The API's metrics are added to `registry`, and `/1.0/metrics`
    /// includes all metrics of that registry.
    pub fn new(tasks: Arc<TaskContext>, ports: Ports, registry: Registry) -> Arc<Self> {
        let relay = Relay::new(tasks.cluster.clone(), ports.peers.clone(), tasks.events.clone(), tasks.spawner.clone());
        let history = Arc::new(Store::new(ports.state_dir.join("history")));
        Arc::new(Api {
            audit: basalt_audit::Log::start(tasks.clone(), ports.state_dir.join("audit")),
            service: Service::new(tasks, ports),
            authenticator: basalt_auth::Authenticator::default(),
            oidc: basalt_auth::oidc::Oidc::default(),
            event_relay: relay,
            consoles: Consoles::default(),
            recordings: Recordings::default(),
            instance_table: InstanceTable::default(),
            history,
            metrics: ApiMetrics::register(&registry),
            registry,
            standby_copy_cache: StandbyCopyCache::default(),
            body_buffers: BodyBuffers::default(),
            started_at: Instant::now(),
        })
    }

    /// Returns the service, for background tasks that use it outside of an HTTP request.
    pub fn service(&self) -> Arc<Service> {
        Arc::clone(&self.service)
    }

    /// Returns the history of resource usage on this member.
    pub fn history(&self) -> Arc<Store> {
        Arc::clone(&self.history)
    }

    /// Waits until operations and streams have ended. Call after shutdown.
    pub async fn wait_until_drained(&self) {
        self.tasks.spawner.wait_for_tasks().await;
        self.audit.close().await;
    }
}

impl Deref for Api {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.service.fmt(f)
    }
}
