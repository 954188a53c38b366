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
//! A session is the client's handle to one database. It uses one link (a connection to a server) at a time, to one of
//! several remotes (server addresses). A monitor is an OVSDB monitor: a local replica of tables that the server keeps
//! up to date.
//!
//! Invariants: a transaction is sent at most once, and ends in one of four ways that the caller can distinguish: done,
//! not sent, refused, or unknown. A monitor's tables are always a consistent snapshot, and include a transaction's
//! changes before its reply is returned. After a reconnect, only the missed changes are requested, if the server still
//! has them. A server that does not meet the requirements (wrong schema, not the leader of its cluster) is never used.
//!
//! On failure: a link that closes, stops responding or sends invalid data is dropped. The session then tries the next
//! remote, with backoff, and keeps trying as long as any handle to the session exists. Requests wait for a link until
//! their deadline. Nothing that a server sends can cause a panic, or make the client buffer more than
//! [`session::SessionOptions::max_message_bytes`] bytes of one message.
//!
//! The client does not use locks (`lock`, `steal`), and does not convert or create databases.

// Reads the packets that ovn-controller logged for ACL rules.
pub mod acl_log;
// Plans the transactions that turn the actual rows of the northbound database into the desired rows.
pub mod diff;
// Diagnoses a logical network.
pub mod doctor;
pub mod error;
// An in-memory northbound database for tests.
pub mod fake;
// The leader marker: a northbound row that makes the database refuse the transactions of a former leader.
pub mod marker;
pub mod monitor;
// The tables and rows that Basalt writes in the northbound database.
pub mod nb;
// The interface through which the leader reads and writes the northbound database.
pub mod northbound;
pub mod ovsdb;
pub mod reconcile;
pub mod session;
pub mod southbound;
// Local replicas of OVSDB tables.
pub mod tables;
// Computes the desired rows of the northbound database from the replicated state.
pub mod topology;
// Traces a packet with `ovn-trace`.
pub mod trace;
pub mod vswitch;
// Framing of the OVSDB protocol.
pub mod wire;

pub use error::{Error, Refusal};
