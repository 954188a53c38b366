//! Events of this member, and events that a relay receives from other members.
//!
//! ```text
//!  operations, handlers --> local --+---------------------> listeners that are members (their relays)
//!                                   '--> everywhere <------ relay: events of each other member
//!                                            '------------> listeners that are clients
//! ```
//! Every listener receives the events of one member in the order in which that member published them. A listener that
//! is more than [`BACKLOG`] events behind is disconnected rather than served with a gap.

use std::sync::Arc;

use basalt_model::{Cluster, ProjectName};
use basalt_port::clock;
use basalt_types::event::{Event, Kind, Lifecycle, Requestor};
use tokio::sync::broadcast;

use crate::identity::Identity;

/// Maximum number of events that a listener may lag behind.
const BACKLOG: usize = 8192;

/// A change to an object, to be published as a lifecycle event.
#[derive(Debug, Clone)]
pub struct LifecycleEvent {
    /// Action name, such as `instance-started` (§2.13 of the contract).
    pub action: String,
    /// URL of the object.
    pub source: String,
    /// Name of the object.
    pub name: String,
    pub project: Option<ProjectName>,
    pub requestor: Option<Requestor>,
    pub context: serde_json::Map<String, serde_json::Value>,
}

/// An audit record of what a request has done to an object other than the one at its path. Only the audit log receives
/// it.
#[derive(Debug)]
pub struct Trace {
    pub who: Identity,
    pub action: &'static str,
    /// URL of the object.
    pub object: String,
    pub project: String,
    pub project_created_at: String,
}

/// An event and its JSON text, serialised once for all listeners.
#[derive(Debug)]
pub struct Published {
    pub kind: Kind,
    /// Empty for events that belong to no project.
    pub project: String,
    /// URL of the object that a lifecycle event is about; empty for other events.
    pub source: String,
    /// Whether it is a lifecycle event that names its requestor.
    pub is_requested: bool,
    pub text: Arc<str>,
}

impl Published {
    fn new(event: Event, text: &str) -> Self {
        let source = match event.kind {
            Kind::Lifecycle => event.metadata.get("source").and_then(|source| source.as_str()).unwrap_or_default(),
            Kind::Operation | Kind::Logging | Kind::NetworkAcl => "",
        };
        let is_requested = event.kind == Kind::Lifecycle && !event.metadata["requestor"].is_null();
        Published {
            kind: event.kind,
            source: source.to_owned(),
            is_requested,
            project: event.project,
            text: text.into(),
        }
    }
}

/// Publishes events to listeners. Cheap to clone; all clones share one hub.
#[derive(Debug, Clone)]
pub struct EventHub {
    cluster: Arc<dyn Cluster>,
    local: broadcast::Sender<Arc<Published>>,
    everywhere: broadcast::Sender<Arc<Published>>,
    traces: broadcast::Sender<Arc<Trace>>,
}

impl EventHub {
    /// Creates a hub that marks events with this member's name.
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        EventHub {
            cluster,
            local: broadcast::Sender::new(BACKLOG),
            everywhere: broadcast::Sender::new(BACKLOG),
            traces: broadcast::Sender::new(BACKLOG),
        }
    }

    pub(crate) fn trace(&self, trace: Trace) {
        // Sending fails only if there is no audit log.
        let _ = self.traces.send(Arc::new(trace));
    }

    /// Subscribes to the traces of this member.
    pub fn traces(&self) -> broadcast::Receiver<Arc<Trace>> {
        self.traces.subscribe()
    }

    /// Publishes a lifecycle event.
    pub fn lifecycle(&self, details: LifecycleEvent) {
        let project = details.project.as_ref().map(ToString::to_string).unwrap_or_default();
        let metadata = Lifecycle {
            action: details.action,
            source: details.source,
            context: details.context,
            requestor: details.requestor,
            name: details.name,
            project: project.clone(),
        };
        let metadata = serde_json::to_value(metadata).unwrap_or_default();
        if let Some(event) = self.event(Kind::Lifecycle, metadata, project) {
            self.publish(event);
        }
    }

    /// Publishes an event created by [`EventHub::event`].
    pub(crate) fn publish(&self, event: Arc<Published>) {
        // Sending fails only if there are no listeners.
        let _ = self.local.send(event.clone());
        let _ = self.everywhere.send(event);
    }

    /// Creates an event of this member, with the current time.
    pub(crate) fn event(&self, kind: Kind, metadata: serde_json::Value, project: String) -> Option<Arc<Published>> {
        let event = Event { kind, timestamp: clock::now_text(), metadata, location: self.location(), project };
        let text = serde_json::to_string(&event).ok()?;
        Some(Arc::new(Published::new(event, &text)))
    }

    /// Returns the name of this member, or `none` if it is the only one.
    pub fn location(&self) -> String {
        let view = self.cluster.view();
        let me = view.members.get(&self.cluster.standing().me);
        match me {
            Some(member) if view.members.len() > 1 => member.name.to_string(),
            Some(_) | None => "none".to_owned(),
        }
    }

    /// Publishes an event received from another member as JSON.
    pub fn pass_on(&self, text: &str) {
        let Ok(event) = serde_json::from_str::<Event>(text) else { return };
        let _ = self.everywhere.send(Arc::new(Published::new(event, text)));
    }

    /// Subscribes to the events of all members, or only to those of this member.
    pub fn subscribe(&self, everywhere: bool) -> broadcast::Receiver<Arc<Published>> {
        if everywhere { self.everywhere.subscribe() } else { self.local.subscribe() }
    }
}
