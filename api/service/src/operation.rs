//! Operations: calls that continue after the response. Each one lives in the memory of the member that runs it.
//!
//! ```text
//!  start -> Pending -> Running -> Success | Failure | Cancelled -> visible for RETENTION, then forgotten
//! ```
//! The id is a UUIDv8 that contains the number of its member, so that any member knows which one to ask. Every change
//! is published as an event, in order. Facts that must survive a crash belong in the replicated state, never here.

mod sockets;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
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
use crate::event::{EventHub, Published};
use crate::spawner::Spawner;
use sockets::Sockets;
pub use sockets::Waiting;

/// How long a finished operation stays visible.
const RETENTION: Duration = Duration::from_secs(10);
/// Number of final events kept for members that were disconnected.
const MAX_FINAL_EVENTS: usize = 1024;

/// Returns a new operation id for member `owner`.
pub fn new_id(owner: NodeId) -> Uuid {
    let mut bytes = [0u8; 16];
    rand::rng().fill_bytes(&mut bytes);
    // 48 bits are enough for a member number: numbers count up from 1 and never get that high.
    bytes[..6].copy_from_slice(&owner.0.to_be_bytes()[2..]);
    Uuid::new_v8(bytes)
}

/// Returns the member that created an id, or `None` if the id is not a UUIDv8, as all operation ids are.
pub fn owner(id: Uuid) -> Option<NodeId> {
    if id.get_version_num() != 8 {
        return None;
    }
    let mut number = [0u8; 8];
    number[2..].copy_from_slice(&id.as_bytes()[..6]);
    Some(NodeId(u64::from_be_bytes(number)))
}

/// Parameters of a new operation.
#[derive(Debug, Clone, Default)]
pub struct New {
    pub class: Class,
    pub description: &'static str,
    pub project: Option<ProjectName>,
    /// Kind and URL of each affected object.
    pub resources: Vec<(&'static str, String)>,
    pub metadata: Map<String, Value>,
    pub may_cancel: bool,
    /// Lets untrusted callers that know it wait for the end.
    pub secret: Option<String>,
    /// Only caller that may attach streams; `None` if knowing a stream's secret is enough.
    pub owner: Option<Requestor>,
    /// Caller that started it, and that may follow and cancel it whatever its role.
    pub requestor: Option<Requestor>,
}

/// One operation, shared by its task and its watchers.
#[derive(Debug)]
struct Entry {
    id: Uuid,
    project: Option<ProjectName>,
    state: watch::Sender<Operation>,
    cancel: CancellationToken,
    secret: Option<String>,
    owner: Option<Requestor>,
    requestor: Option<Requestor>,
    /// Metadata that only the response to the request contains.
    private: Mutex<Map<String, Value>>,
    sockets: Sockets,
}

/// Handle to read, update and cancel an operation.
#[derive(Debug, Clone)]
pub struct Handle {
    entry: Arc<Entry>,
    events: EventHub,
}

/// Registry of this member's operations.
#[derive(Debug, Clone)]
pub struct Operations {
    known: Arc<Mutex<BTreeMap<Uuid, Arc<Entry>>>>,
    /// Final events of the most recently finished operations.
    endings: Arc<Mutex<VecDeque<Arc<Published>>>>,
    cluster: Arc<dyn Cluster>,
    events: EventHub,
    spawner: Spawner,
}

impl Operations {
    /// Creates an empty registry.
    pub(crate) fn new(cluster: Arc<dyn Cluster>, events: EventHub, spawner: Spawner) -> Self {
        Operations { known: Arc::default(), endings: Arc::default(), cluster, events, spawner }
    }

    /// Starts an operation that runs `run`. Adds the result of `run` to the metadata, and shows its error to users.
    pub fn start<F, Fut, E>(&self, new: New, run: F) -> Operation
    where
        F: FnOnce(Handle) -> Fut,
        Fut: Future<Output = Result<Map<String, Value>, E>> + Send + 'static,
        E: Display,
    {
        let handle = self.register(new);
        // Boxed, so that its space is freed when it ends, and not with the task.
        let work = Box::pin(run(handle.clone()));
        // Metadata that `run` sets immediately, such as the secrets of its streams, is part of the response.
        let mut begun = handle.snapshot();
        let private = std::mem::take(&mut *handle.entry.private.lock());
        if !private.is_empty() {
            begun.metadata.get_or_insert_default().extend(private);
        }
        let known = self.known.clone();
        let endings = self.endings.clone();
        self.spawner.spawn("operation", async move {
            handle.change(|op| set_status(op, Status::Running));
            let cancel = handle.entry.cancel.clone();
            let guarded = std::panic::AssertUnwindSafe(work).catch_unwind();
            let outcome = tokio::select! {
                () = cancel.cancelled() => None,
                outcome = guarded => Some(match outcome {
                    Ok(result) => result.map_err(|error| error.to_string()),
                    Err(_) => Err("the operation crashed".to_owned()),
                }),
            };
            {
                // Locked while the event is published: a listener that subscribes too late for the event finds it here.
                let mut endings = endings.lock();
                handle.finish(outcome);
                endings.extend(handle.event(&handle.snapshot()));
                while endings.len() > MAX_FINAL_EVENTS {
                    endings.pop_front();
                }
            }
            let id = handle.entry.id;
            drop(handle);
            tokio::time::sleep(RETENTION).await;
            known.lock().remove(&id);
        });
        begun
    }

    fn register(&self, new: New) -> Handle {
        let id = new_id(self.cluster.standing().me);
        let now = clock::now_text();
        let mut resources: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (kind, url) in new.resources {
            resources.entry(kind.to_owned()).or_default().push(url);
        }
        let mut operation = Operation {
            id: id.to_string(),
            class: new.class,
            description: new.description.to_owned(),
            created_at: now.clone(),
            updated_at: now,
            resources: (!resources.is_empty()).then_some(resources),
            metadata: (!new.metadata.is_empty()).then_some(new.metadata),
            may_cancel: new.may_cancel,
            location: self.events.location(),
            ..Operation::default()
        };
        set_status(&mut operation, Status::Pending);
        let entry = Arc::new(Entry {
            id,
            project: new.project,
            state: watch::Sender::new(operation),
            cancel: CancellationToken::new(),
            secret: new.secret,
            owner: new.owner,
            requestor: new.requestor,
            private: Mutex::default(),
            sockets: Sockets::default(),
        });
        self.known.lock().insert(id, entry.clone());
        let handle = Handle { entry, events: self.events.clone() };
        handle.publish(&handle.snapshot());
        handle
    }

    /// Returns an operation of this member.
    pub fn get(&self, id: Uuid) -> Option<Handle> {
        let entry = self.known.lock().get(&id).cloned()?;
        Some(Handle { entry, events: self.events.clone() })
    }

    /// Returns the final events of recently finished operations, for a member that may have missed them.
    pub fn endings(&self) -> Vec<Arc<Published>> {
        self.endings.lock().iter().cloned().collect()
    }

    /// Returns all operations with their projects.
    pub fn list(&self) -> Vec<(Option<ProjectName>, Operation)> {
        self.known.lock().values().map(|e| (e.project.clone(), e.state.borrow().clone())).collect()
    }
}

impl Handle {
    /// Returns the current state.
    pub fn snapshot(&self) -> Operation {
        self.entry.state.borrow().clone()
    }

    /// Returns the project that the operation belongs to.
    pub fn project(&self) -> Option<&ProjectName> {
        self.entry.project.as_ref()
    }

    /// Returns the only caller that may attach streams, if there is such a rule.
    pub fn owner(&self) -> Option<&Requestor> {
        self.entry.owner.as_ref()
    }

    /// Returns the caller that started the operation, if that is known.
    pub fn requestor(&self) -> Option<&Requestor> {
        self.entry.requestor.as_ref().or(self.owner())
    }

    /// Waits until the operation has finished, and returns its final state.
    pub async fn wait_until_done(&self) -> Operation {
        let mut state = self.entry.state.subscribe();
        let ended = state.wait_for(Operation::is_final).await.map(|op| op.clone());
        ended.unwrap_or_else(|_| self.snapshot())
    }

    /// Sets a progress text. Keys must end in `_progress` and values must be text: clients show only those.
    pub fn progress(&self, key: &str, text: impl Into<String>) {
        self.metadata(key, Value::String(text.into()));
    }

    /// Sets a metadata key.
    pub fn metadata(&self, key: &str, value: Value) {
        let same = self.entry.state.borrow().metadata.as_ref().is_some_and(|m| m.get(key) == Some(&value));
        if same {
            return;
        }
        self.change(|op| {
            op.metadata.get_or_insert_default().insert(key.to_owned(), value);
        });
    }

    /// Sets a metadata key that only the response to the request shows. Other callers can see the operation and its
    /// events, but never this. Has an effect only before the response, as long as [`Operations::start`] runs.
    pub fn private(&self, key: &str, value: Value) {
        self.entry.private.lock().insert(key.to_owned(), value);
    }

    /// Removes a metadata key.
    pub fn clear(&self, key: &str) {
        let there = self.entry.state.borrow().metadata.as_ref().is_some_and(|m| m.contains_key(key));
        if there {
            self.change(|op| {
                op.metadata.get_or_insert_default().remove(key);
            });
        }
    }

    /// Prevents cancellation from now on.
    pub fn commit(&self) {
        self.change(|op| op.may_cancel = false);
    }

    /// Allows cancellation again, after an irreversible step is complete.
    pub fn allow_cancel(&self) {
        self.change(|op| op.may_cancel = true);
    }

    /// Cancels the operation.
    pub fn cancel(&self) -> Result<(), Error> {
        let snapshot = self.snapshot();
        if snapshot.is_final() || !snapshot.may_cancel {
            return Err(Error::Refused("This operation can't be cancelled".into()));
        }
        self.entry.cancel.cancel();
        Ok(())
    }

    /// Creates a secret for a stream of this operation. The receiver gets the socket that is attached with this secret.
    pub fn socket<S: Send + 'static>(&self) -> (String, oneshot::Receiver<S>) {
        self.entry.sockets.one()
    }

    /// Creates a secret for any number of streams. The receiver gets each socket that is attached with this secret.
    pub fn sockets<S: Send + 'static>(&self) -> (String, mpsc::Receiver<S>) {
        self.entry.sockets.many()
    }

    /// Redeems a secret.
    pub fn attach<S: Send + 'static>(&self, secret: &str) -> Option<Waiting<S>> {
        self.entry.sockets.attach(secret)
    }

    /// Whether `secret` opens a stream of this operation or allows waiting for its end.
    pub fn knows(&self, secret: &str) -> bool {
        self.entry.secret.as_deref() == Some(secret) || self.entry.sockets.knows(secret)
    }

    fn change(&self, edit: impl FnOnce(&mut Operation)) {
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

    fn finish(&self, outcome: Option<Result<Map<String, Value>, String>>) {
        self.change(|op| {
            op.may_cancel = false;
            match outcome {
                Some(Ok(result)) => {
                    if !result.is_empty() {
                        op.metadata.get_or_insert_default().extend(result);
                    }
                    set_status(op, Status::Success);
                }
                Some(Err(error)) => {
                    op.err = error;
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
        if let Some(event) = self.event(operation) {
            self.events.publish(event);
        }
    }

    fn event(&self, operation: &Operation) -> Option<Arc<Published>> {
        let project = self.entry.project.as_ref().map(ToString::to_string).unwrap_or_default();
        self.events.event(Kind::Operation, serde_json::to_value(operation).ok()?, project)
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
            assert_eq!(owner(id), Some(NodeId(number)));
            assert_ne!(id, new_id(NodeId(number)));
        }
        assert_eq!(owner(Uuid::new_v4()), None);
    }
}
