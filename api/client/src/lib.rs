//! Typed client of the `/1.0` API.
//!
//! ```text
//!   typed calls (instances, images, cluster, ...)      sessions (exec, consoles)     events
//!                     \                                       |                       /
//!                      Client: adds ?project= and ?target=; JSON response -> typed result or Error
//!                                             |
//!                      Transport: reused HTTP/1.1 connections, streamed bodies, websockets
//!                                             |
//!                      Endpoint: unix socket, or TLS pinned to one certificate
//! ```
//!
//! Invariants: every call has a deadline; a change is never retried when the member may have seen it; over TLS, only
//! the member with the pinned certificate is accepted. Dropping a value ends all background work that it started.
//!
//! Failure: [`Error`] distinguishes errors of the API from failed connections, after which it is unknown whether a
//! change was made. `Error::hint` suggests a remedy to the user.
//!
//! Choosing a member, configuration files and output are left to the callers.

mod backup_targets;
mod backups;
mod client;
mod cluster;
// API tokens and logins.
mod credential;
mod endpoint;
// The JSON object that wraps the result or the error in a response.
mod envelope;
mod error;
mod events;
mod files;
mod fingerprint;
// A stream that stays readable after its writing side has failed.
mod half_closed;
// The client's certificate and key.
mod identity;
mod images;
mod instances;
// Copies between two clusters.
mod migration;
// Moves of instances within a cluster.
mod moves;
// The calls that profiles, projects, networks and storage pools have in common.
mod objects;
// Reports the client's requests, and the warnings of members, to an observer.
mod observe;
mod operation;
mod path;
// Copies bytes between local streams and the websockets of exec and console.
mod pump;
// Recovers volumes that exist in storage pools, but not in the cluster state.
mod recover;
mod response;
// Sessions with the graphical screen of a guest.
mod screen;
mod session;
mod snapshots;
// Decodes the text that users give to the client.
pub mod text;
mod tls;
mod token;
mod transport;
// Trusted certificates. A client adds its own certificate by redeeming a token.
mod trust;
// Forwards connections from a local port to a member.
mod tunnel;
mod upload;
mod volumes;
// The live table of instances, and past resource usage.
mod watch;

pub use backups::ExportedFile;
pub use basalt_types as types;
// `Tagged` is an object with its `ETag`.
pub use client::{Client, Submitted, Tagged};
pub use credential::Credential;
pub use endpoint::server_certificate;
pub use error::{Error, Result};
pub use events::Events;
pub use files::{Attributes, Content, Download, Links, NewFile, RemoteFile, Source, Tree};
pub use fingerprint::pem_fingerprint;
pub use http::Method;
pub use identity::Identity;
pub use images::{ImageSource, ImageUpload};
pub use instances::{Output, exit_code};
pub use objects::Object;
pub use observe::{Observer, RequestSummary};
pub use path::Path;
pub use pump::Control;
pub use response::RawResponse;
pub use screen::{Screen, ScreenProtocol};
pub use session::Session;
pub use tls::pinned_config;
pub use token::Token;
pub use trust::{Redeemed, redeem};
pub use tunnel::Tunnel;
pub use upload::Progress;
