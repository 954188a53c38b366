//! Distributes the events of this member, and the events that its relay (a task that listens to the other members)
//! receives.
//!
//! ```text
//!  operations, handlers --> local_events --+-----------------------> the relays of other members
//!                                          '--> cluster_events <---- this member's relay: events of each other member
//!                                                   '--------------> listeners that are clients
//! ```
//! Every listener receives the events of one member in the order in which that member published them. A listener that
//! is more than [`MAX_LISTENER_BACKLOG`] events behind is disconnected rather than served with a gap.

use std::sync::Arc;

use basalt_model::{Cluster, ProjectName};
use basalt_port::clock;
use basalt_types::event::{Event, Kind, Lifecycle, Requestor};
use tokio::sync::broadcast;

use crate::identity::Identity;

/// Maximum number of events that a listener may lag behind.
const MAX_LISTENER_BACKLOG: usize = 8192;

/// A change to an object, to be published as a lifecycle event.
#[derive(Debug, Clone)]
pub struct LifecycleEvent {
    /// Action name, such as `instance-started`.
    pub action: String,
    /// URL of the object.
    pub source_url: String,
    /// Name of the object.
    pub name: String,
    pub project: Option<ProjectName>,
    pub requestor: Option<Requestor>,
    pub context: serde_json::Map<String, serde_json::Value>,
}

/// An audit record of what a request has done to an object other than the object in its URL, such as the source of a
/// copy. Only the audit log receives it.
#[derive(Debug)]
pub struct AuditTrace {
    pub caller: Identity,
    pub action: &'static str,
    /// URL of the object.
    pub object_url: String,
    pub project: String,
    /// Distinguishes the project from an earlier or later project of the same name, which may have another tenant.
    pub project_created_at: String,
}

/// An event and its JSON text, serialised once for all listeners.
#[derive(Debug)]
pub struct SerializedEvent {
    pub kind: Kind,
    /// Empty for events that belong to no project.
    pub project: String,
    /// URL of the object that a lifecycle event is about; empty for other events.
    pub source_url: String,
    /// Whether it is a lifecycle event that names its requestor, the client whose request caused the event.
    pub has_requestor: bool,
    pub json: Arc<str>,
}

impl SerializedEvent {
    fn new(event: Event, text: &str) -> Self {
        let source = match event.kind {
            Kind::Lifecycle => event.metadata.get("source").and_then(|source| source.as_str()).unwrap_or_default(),
            Kind::Operation | Kind::Logging | Kind::NetworkAcl => "",
        };
        let has_requestor = event.kind == Kind::Lifecycle && !event.metadata["requestor"].is_null();
        SerializedEvent {
            kind: event.kind,
            source_url: source.to_owned(),
            has_requestor,
            project: event.project,
            json: text.into(),
        }
    }
}

/// Publishes events to listeners. Cheap to clone; all clones share one hub.
#[derive(Debug, Clone)]
pub struct EventHub {
    cluster: Arc<dyn Cluster>,
    local_events: broadcast::Sender<Arc<SerializedEvent>>,
    cluster_events: broadcast::Sender<Arc<SerializedEvent>>,
    audit_traces: broadcast::Sender<Arc<AuditTrace>>,
}

impl EventHub {
    /// Creates a hub that marks events with this member's name.
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        EventHub {
            cluster,
            local_events: broadcast::Sender::new(MAX_LISTENER_BACKLOG),
            cluster_events: broadcast::Sender::new(MAX_LISTENER_BACKLOG),
            audit_traces: broadcast::Sender::new(MAX_LISTENER_BACKLOG),
        }
    }

    pub(crate) fn publish_audit_trace(&self, trace: AuditTrace) {
        // Sending fails only if there is no audit log.
        let _ = self.audit_traces.send(Arc::new(trace));
    }

    /// Subscribes to the audit records of this member.
    pub fn subscribe_to_audit_traces(&self) -> broadcast::Receiver<Arc<AuditTrace>> {
        self.audit_traces.subscribe()
    }

    /// Publishes a lifecycle event.
    pub fn publish_lifecycle(&self, details: LifecycleEvent) {
        let project = details.project.as_ref().map(ToString::to_string).unwrap_or_default();
        let metadata = Lifecycle {
            action: details.action,
            source: details.source_url,
            context: details.context,
            requestor: details.requestor,
            name: details.name,
            project: project.clone(),
        };
        let metadata = serde_json::to_value(metadata).unwrap_or_default();
        if let Some(event) = self.build_event(Kind::Lifecycle, metadata, project) {
            self.publish(event);
        }
    }

    /// Publishes an event created by [`EventHub::build_event`].
    pub(crate) fn publish(&self, event: Arc<SerializedEvent>) {
        // Sending fails only if there are no listeners.
        let _ = self.local_events.send(event.clone());
        let _ = self.cluster_events.send(event);
    }

    /// Creates an event of this member, with the current time.
    pub(crate) fn build_event(
        &self,
        kind: Kind,
        metadata: serde_json::Value,
        project: String,
    ) -> Option<Arc<SerializedEvent>> {
        let event =
            Event { kind, timestamp: clock::now_text(), metadata, location: self.local_location_name(), project };
        let text = serde_json::to_string(&event).ok()?;
        Some(Arc::new(SerializedEvent::new(event, &text)))
    }

    /// Returns the name of this member, or `none` if the cluster has only one member.
    pub fn local_location_name(&self) -> String {
        let view = self.cluster.view();
        let local_member = view.members.get(&self.cluster.raft_status().local_id);
        match local_member {
            Some(member) if view.members.len() > 1 => member.name.to_string(),
            Some(_) | None => "none".to_owned(),
        }
    }

    /// Publishes an event received from another member as JSON.
    pub fn publish_relayed(&self, text: &str) {
        let Ok(event) = serde_json::from_str::<Event>(text) else { return };
        let _ = self.cluster_events.send(Arc::new(SerializedEvent::new(event, text)));
    }

    /// Subscribes to the events of all members, or only to those of this member.
    pub fn subscribe(&self, from_all_members: bool) -> broadcast::Receiver<Arc<SerializedEvent>> {
        if from_all_members { self.cluster_events.subscribe() } else { self.local_events.subscribe() }
    }
}
