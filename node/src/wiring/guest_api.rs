//! Serves the API for guests. Drivers accept the connections, and the API answers the requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use basalt_api::{Api, guest};
use basalt_driver::{Call, Drivers, InstanceDriver};
use basalt_migration::pause_lock::PauseLocks;
use basalt_model::instance::{Intent, Kind};
use basalt_model::{Cluster, InstanceId};
use basalt_service::Spawner;
use serde_json::Value;

use super::member::Services;

/// How long a guest may take to complete a connection.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two checks for events. The cluster state may change more often.
const EVENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Answers the calls of all guests until shutdown, also of those that already run.
pub(super) fn start(api: &Arc<Api>, services: &Services) {
    let spawner = &services.tasks.spawner;
    for driver in services.drivers.all() {
        let Some(mut calls) = driver.guest_calls().and_then(|guests| guests.take_calls()) else { continue };
        let api = Arc::clone(api);
        let driver = Arc::clone(driver);
        let each = spawner.clone();
        spawner.spawn("calls of guests", async move {
            while let Some(call) = calls.recv().await {
                each.spawn("call of a guest", serve_call(Arc::clone(&api), Arc::clone(&driver), call));
            }
        });
    }
    let reporter =
        notify_vms(Arc::clone(&services.cluster), services.drivers.clone(), services.paused.clone(), spawner.clone());
    spawner.spawn("events for virtual machines", reporter);
}

async fn serve_call(
    api: Arc<Api>,
    driver: Arc<dyn InstanceDriver>,
    Call { id, stream, connection_permit: place }: Call,
) {
    let Some(guests) = driver.guest_calls() else { return };
    match tokio::time::timeout(GREETING_TIMEOUT, guests.handshake(id, stream)).await {
        Ok(Ok(stream)) => guest::serve(api, id, place, stream).await,
        Ok(Err(error)) => tracing::debug!(instance = %id, %error, "refused a guest connection"),
        Err(_late) => tracing::debug!(instance = %id, "a guest took too long to connect"),
    }
}

/// Notifies this member's VMs when their keys or devices change: only their guest agents know who listens for events.
async fn notify_vms(cluster: Arc<dyn Cluster>, drivers: Drivers, paused: Arc<PauseLocks>, spawner: Spawner) {
    let mut view = cluster.view();
    let mut seen = BTreeMap::<InstanceId, guest::VisibleState>::new();
    loop {
        let own = view.instances.concerning(cluster.raft_status().me);
        let running = own.filter(|own| own.spec.kind == Kind::VirtualMachine && own.run.intent == Intent::Running);
        let next: BTreeMap<_, _> =
            running.filter_map(|own| Some((own.id, guest::VisibleState::of_instance(&view, own)?))).collect();
        for (id, now) in &next {
            let events = seen.get(id).map(|before| before.events_until(now)).unwrap_or_default();
            if !events.is_empty()
                && let Some(driver) = view.instances.get(id).and_then(|vm| drivers.for_instance(vm))
            {
                spawner.spawn(
                    "events for a virtual machine",
                    deliver_events(Arc::clone(driver), paused.clone(), *id, events),
                );
            }
        }
        seen = next;
        tokio::time::sleep(EVENT_CHECK_INTERVAL).await;
        view = cluster.changed_since(view.version).await;
    }
}

async fn deliver_events(driver: Arc<dyn InstanceDriver>, paused: Arc<PauseLocks>, id: InstanceId, events: Vec<Value>) {
    let Some(guests) = driver.guest_calls() else { return };
    for event in events {
        if let Err(error) = paused.retry_after_pause(id, || guests.notify(id, event.clone())).await {
            tracing::debug!(instance = %id, %error, "cannot deliver events to the guest");
            return;
        }
    }
}
