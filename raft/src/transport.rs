//! Traffic between the members of the Raft group, over mutual TLS on the cluster port. Log entries and heartbeats are
//! sent as length-prefixed messages ([`frames`]), and all other calls use gRPC.
//!
//! The messages of the consensus engine (`openraft`) are encoded as MessagePack with field names, and wrapped in a
//! protobuf message ([`convert`]). A snapshot is sent as a stream of chunks.
//!
//! A caller is identified twice: by the connection's certificate ([`PeerCertificate`]) and by the node id in the
//! message. Both must identify the same member, which must not have been removed.

pub(crate) mod client;
pub(crate) mod convert;
pub(crate) mod dialer;
pub(crate) mod frames;
// Keeps a member out of the Raft group while its program is below the cluster's feature level.
pub(crate) mod level;
// The leader's connection to one member, for entries or for heartbeats.
mod link;
// Logs the periods in which another member cannot be reached.
mod outage;
// Holds the engine's requests back briefly, to merge them into one message.
mod outbox;
// Sends further log entries before the earlier ones are answered.
mod pipeline;
// The rejection that tells a caller that it has been removed from the cluster.
pub(crate) mod removed;
pub(crate) mod vote;

use std::time::Duration;

use basalt_model::Fingerprint;

/// The verified certificate of a connection's peer. The listener puts it into each request's extensions; requests
/// without it are refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCertificate(pub Fingerprint);

/// Generated from `proto/raft.proto`.
#[allow(unreachable_pub, missing_debug_implementations, unused_qualifications, clippy::all)]
pub(crate) mod proto {
    tonic::include_proto!("basalt.raft.v1");
}

impl proto::Message {
    /// Returns the consensus engine's message, from whichever field the sender has used. From feature level 11 on,
    /// the message is in `gated_body` instead of `body`. Earlier releases do not read that field, so their members
    /// cannot act on the message.
    pub(crate) fn content(&self) -> &[u8] {
        level::used_field(&self.body, &self.gated_body)
    }
}

/// Purpose of a connection: calls that could delay each other use separate connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Replication,
    Heartbeat,
    Snapshot,
    Proposal,
    /// A spare member fetches the log from another member.
    Follow,
}

/// A follower's answer to an append request, in the form that is sent over the network: how far the follower's log has
/// advanced, or its refusal. A refusal does not say where the two logs diverge, so the leader finds that point by
/// binary search.
pub(crate) type Progress = openraft::raft::StreamAppendResult<crate::types::TypeConfig>;

/// Maximum number of unanswered messages on one connection. The follower's queue of requests has the same capacity.
pub(crate) const MAX_UNANSWERED_MESSAGES: usize = 64;
/// Maximum size of a message. The leader merges at most two batches of log entries into one message, and a batch can
/// exceed [`crate::types::MAX_BATCH_BYTES`] by one command.
pub(crate) const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// No further log entries are added to a message once it has this many, or once their total size has reached
/// [`crate::types::MAX_BATCH_BYTES`].
pub(crate) const MAX_ENTRIES_PER_MESSAGE: u64 = 64;

/// Time that a deadline allows for sending this many bytes. A message that misses its deadline is sent again from its
/// beginning, so with a fixed deadline a member behind a slow link would never catch up.
fn time_to_send(bytes: u64) -> Duration {
    const BYTES_PER_SECOND: u64 = 64 << 10;
    Duration::from_millis(bytes.saturating_mul(1000) / BYTES_PER_SECOND)
}
