//! Connection limit of a listener, and the eviction of idle connections in favour of new ones.
//!
//! ```text
//!  accept --> acquire a slot --> idle --request--> busy --response sent--> idle ... --> closed
//!                                 '--- the longest idle connection is evicted when all slots are taken
//! ```
//! Clients that hold idle connections open cannot block other clients: a new connection is refused only when every slot
//! is busy. The number of slots bounds memory.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Time that an evicted connection may take to release its slot.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection slots of one listener.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    capacity: usize,
    free_slots: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The eviction tokens of idle connections, keyed by a sequence number taken when each became idle. The first has
    /// been idle longest.
    idle_eviction_tokens: BTreeMap<u64, CancellationToken>,
    last_idle_number: u64,
}

/// Slot of a connection. It is free again when this value and all guards of running requests are dropped.
#[derive(Debug, Clone)]
pub(super) struct Slot {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    slots: Arc<ConnectionSlots>,
    eviction_token: CancellationToken,
    activity: Mutex<Activity>,
    _permit: OwnedSemaphorePermit,
}

/// The key of a connection in `State::idle_eviction_tokens` while it is idle, and the number of requests running on it.
#[derive(Debug)]
struct Activity {
    idle_number: Option<u64>,
    running_requests: usize,
}

impl ConnectionSlots {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(ConnectionSlots { capacity, free_slots: Arc::new(Semaphore::new(capacity)), state: Mutex::default() })
    }

    /// Returns the number of slots.
    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Takes a slot for a new connection, evicting an idle one if necessary. Returns `None` if all slots are busy. Only
    /// the accept loop calls this.
    pub(super) async fn acquire(self: &Arc<Self>) -> Option<Slot> {
        let permit = match self.free_slots.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let (_, longest_idle) = self.state.lock().idle_eviction_tokens.pop_first()?;
                longest_idle.cancel();
                tokio::time::timeout(EVICTION_TIMEOUT, self.free_slots.clone().acquire_owned()).await.ok()?.ok()?
            }
        };
        let eviction_token = CancellationToken::new();
        let number = self.mark_idle(&eviction_token);
        let activity = Mutex::new(Activity { idle_number: Some(number), running_requests: 0 });
        Some(Slot { inner: Arc::new(Inner { slots: self.clone(), eviction_token, activity, _permit: permit }) })
    }

    /// Registers a connection as idle, and returns its key in `State::idle_eviction_tokens`.
    fn mark_idle(&self, token: &CancellationToken) -> u64 {
        let mut state = self.state.lock();
        state.last_idle_number += 1;
        let number = state.last_idle_number;
        state.idle_eviction_tokens.insert(number, token.clone());
        number
    }
}

impl Slot {
    /// Waits until the connection is evicted.
    pub(super) async fn wait_for_eviction(&self) {
        self.inner.eviction_token.cancelled().await;
    }

    /// Marks the connection as busy until the guard is dropped.
    pub(super) fn mark_busy(&self) -> BusyGuard {
        let mut activity = self.inner.activity.lock();
        activity.running_requests += 1;
        if let Some(number) = activity.idle_number.take() {
            self.inner.slots.state.lock().idle_eviction_tokens.remove(&number);
        }
        BusyGuard { inner: self.inner.clone() }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(number) = self.activity.lock().idle_number {
            self.slots.state.lock().idle_eviction_tokens.remove(&number);
        }
    }
}

/// Guard of a running request, held until the last byte of its response.
#[derive(Debug)]
pub(super) struct BusyGuard {
    inner: Arc<Inner>,
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let mut activity = self.inner.activity.lock();
        activity.running_requests -= 1;
        if activity.running_requests == 0 {
            activity.idle_number = Some(self.inner.slots.mark_idle(&self.inner.eviction_token));
        }
    }
}

impl BusyGuard {
    /// Keeps the guard for as long as the body exists.
    pub(super) fn attach_to(self, body: Body) -> Body {
        Body::new(GuardedBody { body, _busy: self })
    }
}

struct GuardedBody {
    body: Body,
    _busy: BusyGuard,
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_longest_idle_connection_is_evicted() {
        let slots = ConnectionSlots::new(2);
        let first = slots.acquire().await.unwrap();
        let second = slots.acquire().await.unwrap();
        // The first was used after the second arrived, so the second has been idle longer.
        drop(first.mark_busy());
        let close_evicted_connection = async {
            tokio::time::timeout(Duration::from_secs(5), second.wait_for_eviction()).await.unwrap();
            assert!(!first.inner.eviction_token.is_cancelled());
            drop(second);
        };
        let (newcomer, ()) = tokio::join!(slots.acquire(), close_evicted_connection);
        assert!(newcomer.is_some());
    }

    #[tokio::test]
    async fn busy_connections_are_not_evicted() {
        let slots = ConnectionSlots::new(1);
        let slot = slots.acquire().await.unwrap();
        let first_request = slot.mark_busy();
        let second_request = slot.mark_busy();
        drop(first_request);
        assert!(slots.acquire().await.is_none(), "one of its requests runs still");
        let body = second_request.attach_to(Body::from("x"));
        drop(slot);
        assert!(slots.acquire().await.is_none(), "its answer is being sent");
        drop(body);
        assert!(slots.acquire().await.is_some());
        assert!(slots.state.lock().idle_eviction_tokens.is_empty(), "what is gone is not idle");
    }
}
