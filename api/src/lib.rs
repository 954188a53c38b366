//! HTTP API of Basalt under `/1.0`: the only way into a cluster, in the formats of LXD 5.0 and Incus 6.0.
//!
//! ```text
//!   unix socket ---.                                          .--> basalt_service (one function per request)
//!   TLS :8443 -----+--> serve --> router --> handler, routes -+--> stream         (exec, consoles, files)
//!   cluster port --'     |          |                         '--> Peers          (the member that is the owner)
//!                     Origin     auth, rules, merge
//! ```
//!
//! `Origin` says through which of the three listeners a request has arrived.
//!
//! **Purpose.** Parses requests, calls `basalt_service`, and renders its results. The wire types are in `basalt_types`.
//!
//! **Invariants.** Nothing here proposes a command. Only `error` maps errors to status codes, only `dialect` handles
//! the differences between LXD and Incus, and only the route table decides who may do what. Lists are served from this
//! member's copy of the replicated state. Any member accepts any request: a request that another member must serve is
//! forwarded through the trait `Peers`, never redirected. Once a client has the response to a change, its reads from
//! the same member show that change, even if the request was forwarded.
//!
//! **Failure.** Without a quorum, lists are still served, marked `X-Basalt-Stale: true`, and changes are refused with
//! 503. A panic in a handler becomes a 500.

mod api;
// Lets clients read their own writes: waits until this member has applied a change that another member made.
mod applied;
mod audit;
pub mod auth;
mod body;
mod body_buffer;
mod call;
mod dialect;
mod error;
mod forward;
// The API that guests reach at `/dev/lxd/sock`.
pub mod guest;
mod gzip;
mod handler;
mod lenient_json;
// Merges a `PATCH` into an object that other clients may change at the same time.
mod merge;
mod metrics;
#[cfg(test)]
mod openapi;
// The reference of all configuration keys.
mod reference;
// Relays the events of other members to the listeners of this member.
mod relay;
mod reply;
mod route;
pub mod router;
mod routes;
// A route's authorization and consistency requirements.
mod rules;
pub mod serve;
mod stream;
pub mod ui;
// Requests that are served before this host is in a cluster.
mod uninitialized;
mod volume_path;

pub use api::Api;
pub use auth::Origin;
pub use router::router;
pub use serve::{Limits, serve_cluster, serve_tls, serve_unix};
