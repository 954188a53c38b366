//! OVN and Open vSwitch through their databases: an OVSDB client (RFC 7047), and everything built on it.
//!
//! ```text
//! vswitch: ports, bridges, mappings of this host
//!     |                              Session --requests (pipelined)--> one link at a time ----> ovsdb-server
//!     +--> transact, monitor ------>   |  ^                            unix | tcp | ssl, next remote when lost
//!                                      |  '--replies, echo, updates--- wire: bytes -> whole JSON texts, bounded
//!                                      v
//!                                   Monitor: replicated tables, kept across reconnects
//! ```
//!
//! Invariants: a transaction is sent at most once, and ends in one of four ways that the caller can distinguish: done,
//! not sent, refused, or unknown. A monitor's tables are always a consistent snapshot, and include a transaction's
//! changes before its reply is returned. After a reconnect, only the missed changes are requested, if the server still
//! has them. A server that does not meet the requirements (wrong schema, not the leader of its cluster) is never used.
//!
//! On failure: a link (a connection to one server) that closes, stops responding or sends invalid data is dropped, and
//! the session connects to the next remote (server address), with backoff, until its last handle is dropped. Requests
//! wait for a link until their deadline. Nothing that a server sends can cause a panic, or make the client buffer more
//! than [`session::SessionOptions::max_message_bytes`] bytes of one message.
//!
//! The client does not use locks (`lock`, `steal`), and does not convert or create databases.

// Reads the packets that ovn-controller logged for ACL rules.
pub mod acl_log;
pub mod diff;
pub mod doctor;
pub mod error;
pub mod fake;
// The leader marker: a northbound row that makes the database refuse the transactions of a former leader.
pub mod marker;
pub mod monitor;
// The tables and rows that Basalt writes in the northbound database.
pub mod nb;
pub mod northbound;
pub mod ovsdb;
pub mod reconcile;
pub mod session;
pub mod southbound;
pub mod tables;
pub mod topology;
pub mod trace;
pub mod vswitch;
// Framing of the OVSDB protocol.
pub mod wire;

pub use error::{Error, Refusal};
