//! HTTP API of Basalt under `/1.0`: the only way into a cluster, in the formats of LXD 5.0 and Incus 6.0.
//!
//! ```text
//!   unix socket ---.                                     .--> basalt_service (propose, view, operations, images)
//!   TLS :8443 -----+--> serve --> router --> routes/* ---+--> Guests, Files, Telemetry, Membership (this member)
//!   cluster port --'     |          |                    '--> Peers          (the member that is the owner)
//!                     Origin     auth, dialect, error
//! ```
//!
//! **Purpose.** Turns requests into commands, and the replicated state into objects. The wire types are in
//! `basalt_types`; work that outlives its request is in `basalt_service`.
//!
//! **Modules** import only downward, and from left to right within a line:
//!
//! ```text
//!   router, guest                          dispatch to handlers, and the steps that all requests share; what guests ask
//!   routes                                 handlers with their part of the route table
//!   await_applied                          responses that wait until members have applied a change
//!   merge, leader, forward                 concurrent changes; requests for the leader, and for other members
//!   call, route                            the request as handlers see it; entries of the route table
//!   api                                    ports and registries that handlers share
//!   stream, relay, object_lock, secret     parts of `api`
//!   reply, body, auth, dialect             response and request formats, callers, clients
//!   applied                                versions that members tell each other
//!   error                                  errors and their HTTP status codes
//! ```
//!
//! **Invariants.** Only `error` decides HTTP status codes, only `dialect` handles the differences between LXD and
//! Incus, and only the route table decides who may do what. The proposer, which is this crate, chooses ids, timestamps,
//! MAC addresses and subnets. Lists are served from the local replica. Any member accepts any request: one that belongs
//! to another member is forwarded through [`peers::Peers`], never redirected. A client that changes something finds the
//! change on the same member right after the response, whichever member made it.
//!
//! **Failure.** Without a quorum, lists are still served, marked `X-Basalt-Stale: true`, and changes are refused with
//! 503. A panic in a handler becomes a 500.
//!
//! **Not here.** This crate does not touch the host, except to read facts about network interfaces. It does not open
//! connections to other members, and does not place instances: it only asks the scheduler where they would go.

mod api;
mod applied;
pub mod auth;
mod body;
mod body_buffer;
mod call;
mod dialect;
mod error;
mod forward;
pub mod guest;
mod gzip;
mod handler;
mod lenient_json;
mod merge;
mod metrics;
#[cfg(test)]
mod openapi;
pub mod peers;
mod reference;
mod relay;
mod reply;
mod route;
pub mod router;
mod routes;
mod rules;
pub mod serve;
mod stream;
mod uninitialized;

pub use api::Api;
pub use auth::Origin;
pub use router::router;
pub use serve::{Limits, serve_cluster, serve_tls, serve_unix};
