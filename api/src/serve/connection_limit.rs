//! Connection limit of a listener, and the eviction of idle connections in favour of new ones.
//!
//! ```text
//!  accept --> enter --> idle --request--> busy --answer sent--> idle ... --> gone
//!                        '--- the longest idle connection is evicted when all slots are taken
//! ```
//! Clients that hold connections open without using them cannot keep others out: a new connection is refused only when
//! every slot is busy. The number of slots bounds memory.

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
    free: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Idle connections, longest idle first.
    idle: BTreeMap<u64, CancellationToken>,
    next: u64,
}

/// Slot of a connection. It is free again when this value and all guards of running requests are dropped.
#[derive(Debug, Clone)]
pub(super) struct Slot {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    slots: Arc<ConnectionSlots>,
    evicted: CancellationToken,
    activity: Mutex<Activity>,
    _permit: OwnedSemaphorePermit,
}

/// Position of a connection among the idle ones, and the number of requests running on it.
#[derive(Debug)]
struct Activity {
    number: Option<u64>,
    requests: usize,
}

impl ConnectionSlots {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(ConnectionSlots { capacity, free: Arc::new(Semaphore::new(capacity)), state: Mutex::default() })
    }

    /// Returns the number of slots.
    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Takes a slot for a new connection; `None` if running requests occupy all. Only the accept loop calls this.
    pub(super) async fn enter(self: &Arc<Self>) -> Option<Slot> {
        let permit = match self.free.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let (_, longest) = self.state.lock().idle.pop_first()?;
                longest.cancel();
                tokio::time::timeout(EVICTION_TIMEOUT, self.free.clone().acquire_owned()).await.ok()?.ok()?
            }
        };
        let evicted = CancellationToken::new();
        let number = self.queue(&evicted);
        let activity = Mutex::new(Activity { number: Some(number), requests: 0 });
        Some(Slot { inner: Arc::new(Inner { slots: self.clone(), evicted, activity, _permit: permit }) })
    }

    fn queue(&self, token: &CancellationToken) -> u64 {
        let mut state = self.state.lock();
        state.next += 1;
        let number = state.next;
        state.idle.insert(number, token.clone());
        number
    }
}

impl Slot {
    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.inner.evicted.cancelled().await;
    }

    /// Marks the connection as busy until the guard is dropped.
    pub(super) fn busy(&self) -> Busy {
        let mut activity = self.inner.activity.lock();
        activity.requests += 1;
        if let Some(number) = activity.number.take() {
            self.inner.slots.state.lock().idle.remove(&number);
        }
        Busy { inner: self.inner.clone() }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(number) = self.activity.lock().number {
            self.slots.state.lock().idle.remove(&number);
        }
    }
}

/// Guard of a running request, held until the last byte of its response.
#[derive(Debug)]
pub(super) struct Busy {
    inner: Arc<Inner>,
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut activity = self.inner.activity.lock();
        activity.requests -= 1;
        if activity.requests == 0 {
            activity.number = Some(self.inner.slots.queue(&self.inner.evicted));
        }
    }
}

impl Busy {
    /// Keeps the guard for as long as the body exists.
    pub(super) fn with(self, body: Body) -> Body {
        Body::new(Guarded { body, _busy: self })
    }
}

struct Guarded {
    body: Body,
    _busy: Busy,
}

impl HttpBody for Guarded {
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
    async fn the_longest_idle_makes_way() {
        let slots = ConnectionSlots::new(2);
        let first = slots.enter().await.unwrap();
        let second = slots.enter().await.unwrap();
        // The first was used after the second arrived, so the second has been idle longer.
        drop(first.busy());
        let leaving = async {
            tokio::time::timeout(Duration::from_secs(5), second.evicted()).await.unwrap();
            assert!(!first.inner.evicted.is_cancelled());
            drop(second);
        };
        let (newcomer, ()) = tokio::join!(slots.enter(), leaving);
        assert!(newcomer.is_some());
    }

    #[tokio::test]
    async fn the_busy_do_not() {
        let slots = ConnectionSlots::new(1);
        let slot = slots.enter().await.unwrap();
        let one = slot.busy();
        let two = slot.busy();
        drop(one);
        assert!(slots.enter().await.is_none(), "one of its requests runs still");
        let body = two.with(Body::from("x"));
        drop(slot);
        assert!(slots.enter().await.is_none(), "its answer is being sent");
        drop(body);
        assert!(slots.enter().await.is_some());
        assert!(slots.state.lock().idle.is_empty(), "what is gone is not idle");
    }
}
