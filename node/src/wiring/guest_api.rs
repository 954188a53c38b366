//! Serves the API that guests call from inside. A call is one connection from a guest: its driver accepts it, and the
//! API answers the requests on it.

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

/// Time limit for a guest to complete the handshake of a connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two checks for events. The cluster state may change more often.
const EVENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Answers the calls of all guests until shutdown, including guests that are already running.
pub(super) fn start(api: &Arc<Api>, services: &Services) {
    let spawner = &services.tasks.spawner;
    for driver in services.drivers.all() {
        let Some(mut calls) = driver.guest_calls().and_then(|guests| guests.take_calls()) else { continue };
        let api = Arc::clone(api);
        let driver = Arc::clone(driver);
        let call_spawner = spawner.clone();
        spawner.spawn("calls of guests", async move {
            while let Some(call) = calls.recv().await {
                call_spawner.spawn("call of a guest", serve_call(Arc::clone(&api), Arc::clone(&driver), call));
            }
        });
    }
    let notifier = notify_vms(
        Arc::clone(&services.cluster),
        services.drivers.clone(),
        services.pause_locks.clone(),
        spawner.clone(),
    );
    spawner.spawn("events for virtual machines", notifier);
}

async fn serve_call(api: Arc<Api>, driver: Arc<dyn InstanceDriver>, Call { id, stream, connection_permit }: Call) {
    let Some(guest_calls) = driver.guest_calls() else { return };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, guest_calls.handshake(id, stream)).await {
        Ok(Ok(stream)) => guest::serve(api, id, connection_permit, stream).await,
        Ok(Err(error)) => tracing::debug!(instance = %id, %error, "refused a guest connection"),
        Err(_elapsed) => tracing::debug!(instance = %id, "a guest took too long to connect"),
    }
}

/// Notifies this member's VMs when their configuration keys or devices change. The events are sent to the guest agent
/// unconditionally, because only the guest agent knows which programs in the VM listen for them.
async fn notify_vms(cluster: Arc<dyn Cluster>, drivers: Drivers, pause_locks: Arc<PauseLocks>, spawner: Spawner) {
    let mut view = cluster.view();
    let mut previous_states = BTreeMap::<InstanceId, guest::VisibleState>::new();
    loop {
        let local_instances = view.instances.on_or_moving_to(cluster.raft_status().local_id);
        let running_vms = local_instances.filter(|instance| {
            instance.spec.kind == Kind::VirtualMachine && instance.desired_run.intent == Intent::Running
        });
        let current_states: BTreeMap<_, _> =
            running_vms.filter_map(|vm| Some((vm.id, guest::VisibleState::of_instance(&view, vm)?))).collect();
        for (id, current_state) in &current_states {
            let events =
                previous_states.get(id).map(|state| state.events_for_change_to(current_state)).unwrap_or_default();
            if !events.is_empty()
                && let Some(driver) = view.instances.get(id).and_then(|vm| drivers.for_instance(vm))
            {
                spawner.spawn(
                    "events for a virtual machine",
                    deliver_events(Arc::clone(driver), pause_locks.clone(), *id, events),
                );
            }
        }
        previous_states = current_states;
        tokio::time::sleep(EVENT_CHECK_INTERVAL).await;
        view = cluster.changed_since(view.version).await;
    }
}

async fn deliver_events(
    driver: Arc<dyn InstanceDriver>,
    pause_locks: Arc<PauseLocks>,
    id: InstanceId,
    events: Vec<Value>,
) {
    let Some(guest_calls) = driver.guest_calls() else { return };
    for event in events {
        // If this member has paused the guest, for example for a snapshot, the delivery is repeated after the pause.
        if let Err(error) = pause_locks.retry_after_pause(id, || guest_calls.notify(id, event.clone())).await {
            tracing::debug!(instance = %id, %error, "cannot deliver events to the guest");
            return;
        }
    }
}
