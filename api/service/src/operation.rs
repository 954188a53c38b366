//! Operations: calls that continue after the response. Each one lives in the memory of the member that runs it.
//!
//! ```text
//!  start -> Pending -> Running -> Success | Failure | Cancelled -> visible for RETENTION, then forgotten
//! ```
//! The id of an operation is a UUIDv8 that contains the `NodeId` of the member that runs it, so that every member knows
//! where to forward a request about the operation. Every change is published as an event, in order. Facts that must
//! survive a crash belong in the replicated state, never here.
//!
//! An operation can have streams, such as a program's input and output. A client attaches a socket to a stream by
//! presenting the stream's secret.

mod sockets;

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::{Cluster, NodeId, ProjectName};
use basalt_port::clock;
use basalt_types::event::{Kind, Requestor};
use basalt_types::operation::{Class, Operation, Status};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::Rng;
use serde_json::{Map, Value};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::error::Error;
use crate::event::{EventHub, SerializedEvent};
use crate::outcome::OperationResult;
use crate::spawner::Spawner;
pub use sockets::SocketSender;
use sockets::Sockets;

/// How long a finished operation stays visible.
const RETENTION: Duration = Duration::from_secs(10);
/// Number of final events (those that report the end of an operation) kept for members that were disconnected.
const MAX_FINAL_EVENTS: usize = 1024;

/// Returns a new id for an operation that runs on `member`.
pub fn new_id(member: NodeId) -> Uuid {
    let mut bytes = [0u8; 16];
    rand::rng().fill_bytes(&mut bytes);
    // 48 bits are enough for a member number: numbers count up from 1 and never get that high.
    bytes[..6].copy_from_slice(&member.0.to_be_bytes()[2..]);
    Uuid::new_v8(bytes)
}

/// Returns the member that created an id, or `None` if the id is not a UUIDv8 and therefore not an operation's id.
pub fn member_of_id(id: Uuid) -> Option<NodeId> {
    if id.get_version_num() != 8 {
        return None;
    }
    let mut number = [0u8; 8];
    number[2..].copy_from_slice(&id.as_bytes()[..6]);
    Some(NodeId(u64::from_be_bytes(number)))
}

/// Parameters of a new operation.
#[derive(Debug, Clone, Default)]
pub struct OperationSpec {
    pub class: Class,
    pub description: &'static str,
    pub project: Option<ProjectName>,
    /// Kind and URL of each affected object.
    pub resources: Vec<(&'static str, String)>,
    pub metadata: Map<String, Value>,
    pub may_cancel: bool,
    /// A secret that lets an untrusted caller wait for the end of the operation.
    pub wait_secret: Option<String>,
    /// The only caller that may attach streams; `None` if knowing a stream's secret is enough.
    pub stream_owner: Option<Requestor>,
    /// The caller that started the operation. It may follow and cancel the operation whatever its role.
    pub requestor: Option<Requestor>,
}

/// One operation, shared by its task and its watchers.
#[derive(Debug)]
struct OperationEntry {
    id: Uuid,
    project: Option<ProjectName>,
    state: watch::Sender<Operation>,
    cancel: CancellationToken,
    wait_secret: Option<String>,
    stream_owner: Option<Requestor>,
    requestor: Option<Requestor>,
    /// Metadata that appears only in the response to the request that started the operation.
    private_metadata: Mutex<Map<String, Value>>,
    sockets: Sockets,
}

/// Handle to read, update and cancel an operation.
#[derive(Debug, Clone)]
pub struct OperationHandle {
    entry: Arc<OperationEntry>,
    events: EventHub,
}

/// Registry of this member's operations.
#[derive(Debug, Clone)]
pub struct Operations {
    entries: Arc<Mutex<BTreeMap<Uuid, Arc<OperationEntry>>>>,
    /// Final events of the most recently finished operations.
    final_events: Arc<Mutex<VecDeque<Arc<SerializedEvent>>>>,
    cluster: Arc<dyn Cluster>,
    events: EventHub,
    spawner: Spawner,
}

impl Operations {
    /// Creates an empty registry.
    pub(crate) fn new(cluster: Arc<dyn Cluster>, events: EventHub, spawner: Spawner) -> Self {
        Operations { entries: Arc::default(), final_events: Arc::default(), cluster, events, spawner }
    }

    /// Starts an operation that runs `run`. Adds the result of `run` to the metadata, and shows its error to users.
    pub fn start<F, Fut>(&self, spec: OperationSpec, run: F) -> Operation
    where
        F: FnOnce(OperationHandle) -> Fut,
        Fut: Future<Output = OperationResult> + Send + 'static,
    {
        let handle = self.register(spec);
        // The future is boxed so that its memory is freed when it completes, and not when the task ends after
        // `RETENTION`.
        let work = Box::pin(run(handle.clone()));
        // Metadata that `run` sets immediately, such as the secrets of its streams, is part of the response.
        let mut response = handle.current_state();
        let private_metadata = std::mem::take(&mut *handle.entry.private_metadata.lock());
        if !private_metadata.is_empty() {
            response.metadata.get_or_insert_default().extend(private_metadata);
        }
        let entries = self.entries.clone();
        let final_events = self.final_events.clone();
        self.spawner.spawn("operation", async move {
            handle.update_state(|op| set_status(op, Status::Running));
            let cancel_token = handle.entry.cancel.clone();
            let unwind_safe_work = std::panic::AssertUnwindSafe(work).catch_unwind();
            let outcome = tokio::select! {
                () = cancel_token.cancelled() => None,
                outcome = unwind_safe_work => {
                    Some(outcome.unwrap_or_else(|_| Err(Error::Internal("the operation crashed".into()))))
                }
            };
            {
                // The list stays locked while the event is published, so a listener that subscribes too late for the
                // event finds it in the list.
                let mut final_events = final_events.lock();
                handle.finish(outcome);
                final_events.extend(handle.build_event(&handle.current_state()));
                while final_events.len() > MAX_FINAL_EVENTS {
                    final_events.pop_front();
                }
            }
            let id = handle.entry.id;
            drop(handle);
            tokio::time::sleep(RETENTION).await;
            entries.lock().remove(&id);
        });
        response
    }

    fn register(&self, spec: OperationSpec) -> OperationHandle {
        let id = new_id(self.cluster.raft_status().local_id);
        let now = clock::now_text();
        let mut resources: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (kind, url) in spec.resources {
            resources.entry(kind.to_owned()).or_default().push(url);
        }
        let mut operation = Operation {
            id: id.to_string(),
            class: spec.class,
            description: spec.description.to_owned(),
            created_at: now.clone(),
            updated_at: now,
            resources: (!resources.is_empty()).then_some(resources),
            metadata: (!spec.metadata.is_empty()).then_some(spec.metadata),
            may_cancel: spec.may_cancel,
            location: self.events.local_location_name(),
            ..Operation::default()
        };
        set_status(&mut operation, Status::Pending);
        let entry = Arc::new(OperationEntry {
            id,
            project: spec.project,
            state: watch::Sender::new(operation),
            cancel: CancellationToken::new(),
            wait_secret: spec.wait_secret,
            stream_owner: spec.stream_owner,
            requestor: spec.requestor,
            private_metadata: Mutex::default(),
            sockets: Sockets::default(),
        });
        self.entries.lock().insert(id, entry.clone());
        let handle = OperationHandle { entry, events: self.events.clone() };
        handle.publish(&handle.current_state());
        handle
    }

    /// Returns an operation of this member.
    pub fn get(&self, id: Uuid) -> Option<OperationHandle> {
        let entry = self.entries.lock().get(&id).cloned()?;
        Some(OperationHandle { entry, events: self.events.clone() })
    }

    /// Returns the final events of recently finished operations, for a member that may have missed them.
    pub fn recent_final_events(&self) -> Vec<Arc<SerializedEvent>> {
        self.final_events.lock().iter().cloned().collect()
    }

    /// Returns all operations with their projects.
    pub fn list(&self) -> Vec<(Option<ProjectName>, Operation)> {
        self.entries.lock().values().map(|e| (e.project.clone(), e.state.borrow().clone())).collect()
    }
}

impl OperationHandle {
    /// Returns the current state.
    pub fn current_state(&self) -> Operation {
        self.entry.state.borrow().clone()
    }

    /// Returns the project that the operation belongs to.
    pub fn project(&self) -> Option<&ProjectName> {
        self.entry.project.as_ref()
    }

    /// Returns the only caller that may attach streams, or `None` if knowing a stream's secret is enough.
    pub fn stream_owner(&self) -> Option<&Requestor> {
        self.entry.stream_owner.as_ref()
    }

    /// Returns the caller that started the operation, if that is known.
    pub fn requestor(&self) -> Option<&Requestor> {
        self.entry.requestor.as_ref().or(self.stream_owner())
    }

    /// Waits until the operation has finished, and returns its final state.
    pub async fn wait_until_done(&self) -> Operation {
        let mut state = self.entry.state.subscribe();
        let final_state = state.wait_for(Operation::is_final).await.map(|op| op.clone());
        final_state.unwrap_or_else(|_| self.current_state())
    }

    /// Sets a progress text. `key` must end in `_progress`, because clients show only such keys as progress.
    pub fn set_progress(&self, key: &str, text: impl Into<String>) {
        self.set_metadata(key, Value::String(text.into()));
    }

    /// Sets a metadata key.
    pub fn set_metadata(&self, key: &str, value: Value) {
        let is_unchanged = self.entry.state.borrow().metadata.as_ref().is_some_and(|m| m.get(key) == Some(&value));
        if is_unchanged {
            return;
        }
        self.update_state(|op| {
            op.metadata.get_or_insert_default().insert(key.to_owned(), value);
        });
    }

    /// Sets a metadata key that appears only in the response to the request, and not in the operation or its events,
    /// which other callers can see. Has an effect only before the response, while [`Operations::start`] runs.
    pub fn set_private_metadata(&self, key: &str, value: Value) {
        self.entry.private_metadata.lock().insert(key.to_owned(), value);
    }

    /// Removes a metadata key.
    pub fn remove_metadata(&self, key: &str) {
        let is_set = self.entry.state.borrow().metadata.as_ref().is_some_and(|m| m.contains_key(key));
        if is_set {
            self.update_state(|op| {
                op.metadata.get_or_insert_default().remove(key);
            });
        }
    }

    /// Prevents cancellation from now on.
    pub fn forbid_cancel(&self) {
        self.update_state(|op| op.may_cancel = false);
    }

    /// Allows cancellation again, after an irreversible step is complete.
    pub fn allow_cancel(&self) {
        self.update_state(|op| op.may_cancel = true);
    }

    /// Cancels the operation.
    pub fn cancel(&self) -> Result<(), Error> {
        let state = self.current_state();
        if state.is_final() || !state.may_cancel {
            return Err(Error::Refused("This operation can't be cancelled".into()));
        }
        self.entry.cancel.cancel();
        Ok(())
    }

    /// Creates a secret for a stream of this operation. The receiver gets the socket that is attached with this secret.
    pub fn expect_socket<S: Send + 'static>(&self) -> (String, oneshot::Receiver<S>) {
        self.entry.sockets.expect_one()
    }

    /// Creates a secret for any number of streams. The receiver gets each socket that is attached with this secret.
    pub fn expect_sockets<S: Send + 'static>(&self) -> (String, mpsc::Receiver<S>) {
        self.entry.sockets.expect_many()
    }

    /// Returns the sender that passes a socket to the operation, or `None` if the secret is unknown. Consumes a
    /// single-use secret.
    pub fn redeem_socket_secret<S: Send + 'static>(&self, secret: &str) -> Option<SocketSender<S>> {
        self.entry.sockets.redeem(secret)
    }

    /// Whether `secret` opens a stream of this operation or allows waiting for its end.
    pub fn accepts_secret(&self, secret: &str) -> bool {
        self.entry.wait_secret.as_deref() == Some(secret) || self.entry.sockets.has_secret(secret)
    }

    fn update_state(&self, edit: impl FnOnce(&mut Operation)) {
        self.entry.state.send_modify(|operation| {
            if operation.is_final() {
                return;
            }
            edit(operation);
            operation.updated_at = clock::now_text();
            // Published under the lock, so that events are in the order of the changes.
            self.publish(operation);
        });
    }

    /// Sets the final status from the result of the operation's task. `None` means that it was cancelled.
    fn finish(&self, outcome: Option<OperationResult>) {
        self.update_state(|op| {
            op.may_cancel = false;
            match outcome {
                Some(Ok(result)) => {
                    if !result.is_empty() {
                        op.metadata.get_or_insert_default().extend(result);
                    }
                    set_status(op, Status::Success);
                }
                Some(Err(error)) => {
                    op.err_cause = error.typed_cause();
                    op.err = match error {
                        // `load::redact_operation` replaces this text for callers that may not see it.
                        Error::NoCapacity { detailed_message, .. } => detailed_message,
                        error => error.to_string(),
                    };
                    set_status(op, Status::Failure);
                }
                None => {
                    op.err = "cancelled".into();
                    set_status(op, Status::Cancelled);
                }
            }
        });
    }

    fn publish(&self, operation: &Operation) {
        if let Some(event) = self.build_event(operation) {
            self.events.publish(event);
        }
    }

    fn build_event(&self, operation: &Operation) -> Option<Arc<SerializedEvent>> {
        let project = self.entry.project.as_ref().map(ToString::to_string).unwrap_or_default();
        self.events.build_event(Kind::Operation, serde_json::to_value(operation).ok()?, project)
    }
}

fn set_status(operation: &mut Operation, status: Status) {
    operation.status = status.as_str().to_owned();
    operation.status_code = status.code();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_carry_their_member() {
        for number in [0, 1, 3, 70_000, (1 << 48) - 1] {
            let id = new_id(NodeId(number));
            assert_eq!(member_of_id(id), Some(NodeId(number)));
            assert_ne!(id, new_id(NodeId(number)));
        }
        assert_eq!(member_of_id(Uuid::new_v4()), None);
    }
}
