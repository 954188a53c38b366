//! Connection limit of a listener, and the choice of the connection that makes way for a new one.
//!
//! ```text
//!  accept --> enter --> idle --request--> busy --answer sent--> idle ... --> gone
//!                        '--- the longest idle connection makes way when all places are taken
//! ```
//! Clients that hold connections open without using them cannot keep others out: a new connection is refused only when
//! every place is busy. The number of places bounds memory.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Time that a connection may take to end when it makes way.
const MAKES_WAY: Duration = Duration::from_secs(1);

/// Connections of one listener.
#[derive(Debug)]
pub(super) struct Crowd {
    places: usize,
    free: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Idle connections, longest idle first.
    idle: BTreeMap<u64, CancellationToken>,
    next: u64,
}

/// Place of a connection. It is free again when this value and all guards of running requests are dropped.
#[derive(Debug, Clone)]
pub(super) struct Place {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    crowd: Arc<Crowd>,
    makes_way: CancellationToken,
    activity: Mutex<Activity>,
    _permit: OwnedSemaphorePermit,
}

/// Position of a connection among the idle ones, and the number of requests running on it.
#[derive(Debug)]
struct Activity {
    number: Option<u64>,
    requests: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Crowd {
    pub(super) fn new(places: usize) -> Arc<Self> {
        Arc::new(Crowd { places, free: Arc::new(Semaphore::new(places)), state: Mutex::default() })
    }

    /// Returns the number of places.
    pub(super) fn places(&self) -> usize {
        self.places
    }

    /// Takes a place for a new connection; `None` if running requests occupy all. Only the accept loop calls this.
    pub(super) async fn enter(self: &Arc<Self>) -> Option<Place> {
        let permit = match self.free.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let (_, longest) = lock(&self.state).idle.pop_first()?;
                longest.cancel();
                tokio::time::timeout(MAKES_WAY, self.free.clone().acquire_owned()).await.ok()?.ok()?
            }
        };
        let makes_way = CancellationToken::new();
        let number = self.queue(&makes_way);
        let activity = Mutex::new(Activity { number: Some(number), requests: 0 });
        Some(Place { inner: Arc::new(Inner { crowd: self.clone(), makes_way, activity, _permit: permit }) })
    }

    fn queue(&self, token: &CancellationToken) -> u64 {
        let mut state = lock(&self.state);
        state.next += 1;
        let number = state.next;
        state.idle.insert(number, token.clone());
        number
    }
}

impl Place {
    /// Waits until the connection must make way.
    pub(super) async fn makes_way(&self) {
        self.inner.makes_way.cancelled().await;
    }

    /// Marks the connection as busy until the guard is dropped.
    pub(super) fn busy(&self) -> Busy {
        let mut activity = lock(&self.inner.activity);
        activity.requests += 1;
        if let Some(number) = activity.number.take() {
            lock(&self.inner.crowd.state).idle.remove(&number);
        }
        Busy { inner: self.inner.clone() }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(number) = lock(&self.activity).number {
            lock(&self.crowd.state).idle.remove(&number);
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
        let mut activity = lock(&self.inner.activity);
        activity.requests -= 1;
        if activity.requests == 0 {
            activity.number = Some(self.inner.crowd.queue(&self.inner.makes_way));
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
        let crowd = Crowd::new(2);
        let first = crowd.enter().await.unwrap();
        let second = crowd.enter().await.unwrap();
        // The first was used after the second arrived, so the second has been idle longer.
        drop(first.busy());
        let leaving = async {
            tokio::time::timeout(Duration::from_secs(5), second.makes_way()).await.unwrap();
            assert!(!first.inner.makes_way.is_cancelled());
            drop(second);
        };
        let (newcomer, ()) = tokio::join!(crowd.enter(), leaving);
        assert!(newcomer.is_some());
    }

    #[tokio::test]
    async fn the_busy_do_not() {
        let crowd = Crowd::new(1);
        let place = crowd.enter().await.unwrap();
        let one = place.busy();
        let two = place.busy();
        drop(one);
        assert!(crowd.enter().await.is_none(), "one of its requests runs still");
        let body = two.with(Body::from("x"));
        drop(place);
        assert!(crowd.enter().await.is_none(), "its answer is being sent");
        drop(body);
        assert!(crowd.enter().await.is_some());
        assert!(lock(&crowd.state).idle.is_empty(), "what is gone is not idle");
    }
}
