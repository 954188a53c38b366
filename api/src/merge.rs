//! Concurrent changes: a `PATCH` is merged into the object as it is when the change is applied, even if other clients
//! change it at the same time.
//!
//! ```text
//!  object with a generation    handler: read -> merge -> propose, if the generation is unchanged
//!                                 ^                          |
//!                                 +--- changed meanwhile ----+
//!  object without one          the leader's handlers, one at a time: read -> merge -> propose
//! ```
//!
//! Most handlers only need to pass `Call::expected_generation` in their command. The request of a client that sends
//! `If-Match` is not retried: that client gets an error if the object has changed.

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use basalt_service::identity::Identity;
use http::StatusCode;
use http::header::IF_MATCH;

use crate::api::Api;
use crate::body::{MAX_JSON_BYTES, read_bytes};
use crate::call::UseConfirmedState;
use crate::error::Error;
use crate::reply::Reply;
use crate::rules::{Consistency, Rules};

/// Maximum number of attempts to merge a change. A member serializes its clients' requests for one object, so a merge
/// competes only with requests that other members received.
const MAX_ATTEMPTS: usize = 20;
/// Name of the lock under which the leader serializes changes to the records of members.
pub(crate) const MEMBERS_LOCK: &str = "members";

/// Runs the handler of a request as the route's consistency rule requires: once, with retries after conflicting
/// changes, or serialized on the leader. The confirmed state is the state as confirmed by a quorum, whereas the local
/// state is this member's copy.
///
/// # Errors
/// Other changes take too long, or the leader cannot be reached.
pub(crate) async fn run_handler(api: &Api, rules: Rules, request: Request, next: Next) -> Reply {
    match rules.consistency {
        Consistency::Local | Consistency::Confirmed => Ok(next.run(request).await),
        // `Optimistic` differs from `Merged` only in that its first attempt reads the local state.
        Consistency::Merged | Consistency::Optimistic => run_with_retries(api, request, next).await,
        Consistency::Serialized(collection) => {
            run_serialized_on_leader(api, collection, request, |request| async move { Ok(next.run(request).await) })
                .await
        }
    }
}

async fn run_with_retries(api: &Api, request: Request, next: Next) -> Reply {
    let path = request.uri().path().to_owned();
    let (head, body) = request.into_parts();
    let body = bytes::Bytes::from(read_bytes(body, MAX_JSON_BYTES).await?);
    // Forwarded requests use a separate lock: otherwise two members that forward requests to each other could deadlock.
    let is_forwarded = head.extensions.get::<Identity>().is_some_and(|caller| caller.is_from_member);
    let _lock = api.locks.acquire(format!("{path} {is_forwarded}")).await?;
    let has_etag = head.headers.contains_key(IF_MATCH);
    let mut use_confirmed_state = false;
    for _ in 0..MAX_ATTEMPTS {
        let mut request = Request::from_parts(head.clone(), Body::from(body.clone()));
        if use_confirmed_state {
            request.extensions_mut().insert(UseConfirmedState);
        }
        let response = next.clone().run(request).await;
        let has_conflict = response.status() == StatusCode::PRECONDITION_FAILED && !has_etag;
        // Retry a 4xx with the confirmed state, since the local state may be outdated. A 5xx is not retried, because
        // the request may have taken effect.
        if !(has_conflict || !use_confirmed_state && response.status().is_client_error()) {
            return Ok(response);
        }
        use_confirmed_state = true;
    }
    Err(Error::Unavailable("too many concurrent changes to this object: try again".into()))
}

/// Runs requests that change `collection` on the leader, one at a time. Forwards `request` to the leader, or calls
/// `next` if this member is the leader.
///
/// # Errors
/// Other changes take too long, or the leader cannot be reached.
pub(crate) async fn run_serialized_on_leader<F>(
    api: &Api,
    collection: &str,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Reply
where
    F: Future<Output = Reply>,
{
    let caller = request.extensions().get::<Identity>().cloned().ok_or(Error::NotTrusted)?;
    let raft_status = api.tasks.cluster.raft_status();
    if let Some(leader) = raft_status.leader.filter(|leader| *leader != raft_status.local_id && !caller.is_from_member)
    {
        return api.forward(&caller, leader, request).await;
    }
    let _lock = api.locks.acquire(collection.to_owned()).await?;
    next(request).await
}
