//! openraft's type parameters for Basalt. Only this file knows them, so that an upgrade of the library touches one file
//! and no generics leak out of this crate.

use std::fmt;

use basalt_model::{Applied, Command, Rejected};
use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::impls::BasicNode;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

openraft::declare_raft_types!(
    /// Ids are the numeric values of the model's `NodeId`. A node keeps the address that it had when it was added.
    pub(crate) TypeConfig:
        D = Request,
        R = Outcome,
        NodeId = u64,
        Node = BasicNode,
);

pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A member and the term in which it leads. These ids never decrease along the log.
pub(crate) type LeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
pub(crate) type SnapshotResponse = openraft::raft::SnapshotResponse<TypeConfig>;
pub(crate) type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
pub(crate) type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type RpcError = openraft::errors::RPCError<TypeConfig>;
pub(crate) type Fatal = openraft::errors::Fatal<TypeConfig>;
pub(crate) type IoFlushed = openraft::storage::IOFlushed<TypeConfig>;

/// Size limit of a batch of entries that is sent to another member. The entry that reaches the limit is still included.
pub(crate) const MAX_BATCH_BYTES: u64 = 1 << 20;

/// Returns the bytes of memory that an entry uses. Its size on disk and on the network is about the same.
pub(crate) fn entry_bytes(entry: &Entry) -> u64 {
    let command_bytes = match &entry.payload {
        EntryPayload::Normal(request) => request.as_bytes().len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    (size_of::<Entry>() + command_bytes) as u64
}

/// The result of applying an entry's command; `None` for entries without a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome(pub(crate) Option<Result<Applied, Rejected>>);

/// The first byte of an encoded command that has no [`ProposalId`].
const ENCODING_WITHOUT_ID: u8 = 1;
/// The first byte of an encoded command that is preceded by a [`ProposalId`]. Used from feature level 11 on.
const ENCODING_WITH_ID: u8 = 2;

/// Random bytes by which a member recognizes its own command in the log.
pub(crate) type ProposalId = [u8; 8];

/// A command as stored in the log: one byte for the encoding, an optional [`ProposalId`], then the command in
/// MessagePack with field names.
///
/// It stays encoded in the log and on the network, and is decoded once per replica, when it is applied.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Request(Bytes);

/// A command that this program cannot read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("a log entry has encoding {0}, which this version does not know: it was written by a newer one")]
    Encoding(u8),
    #[error("a log entry cannot be decoded by this version")]
    Decode(#[from] basalt_model::codec::DecodeError),
    #[error("a log entry is empty")]
    Empty,
}

impl Request {
    /// Encodes `command`.
    pub(crate) fn encode(command: &Command, id: Option<ProposalId>) -> Result<Self, rmp_serde::encode::Error> {
        let mut bytes = match id {
            Some(id) => [&[ENCODING_WITH_ID][..], &id[..]].concat(),
            None => vec![ENCODING_WITHOUT_ID],
        };
        rmp_serde::encode::write_named(&mut bytes, command)?;
        Ok(Request(bytes.into()))
    }

    /// Wraps bytes that another member encoded; they are checked when they are applied.
    pub(crate) fn from_wire(bytes: Bytes) -> Self {
        Request(bytes)
    }

    pub(crate) fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    pub(crate) fn id(&self) -> Option<ProposalId> {
        self.0.strip_prefix(&[ENCODING_WITH_ID])?.first_chunk().copied()
    }

    pub(crate) fn decode(&self) -> Result<Command, RequestError> {
        match self.0.split_first() {
            None => Err(RequestError::Empty),
            Some((&ENCODING_WITHOUT_ID, rest)) => Ok(Command::decode(rest)?),
            Some((&ENCODING_WITH_ID, rest)) => {
                Ok(Command::decode(rest.get(size_of::<ProposalId>()..).ok_or(RequestError::Empty)?)?)
            }
            Some((&encoding, _)) => Err(RequestError::Encoding(encoding)),
        }
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The content is never printed, because it may contain private keys.
        write!(f, "Request({} bytes)", self.0.len())
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            None => f.write_str("nothing"),
            Some(Ok(applied)) => write!(f, "applied at {}", applied.version),
            Some(Err(rejected)) => write!(f, "rejected: {rejected}"),
        }
    }
}

impl Serialize for Request {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Request {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Request;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E: serde::de::Error>(self, v: &[u8]) -> Result<Request, E> {
                Ok(Request(Bytes::copy_from_slice(v)))
            }
            fn visit_byte_buf<E: serde::de::Error>(self, v: Vec<u8>) -> Result<Request, E> {
                Ok(Request(v.into()))
            }
        }
        deserializer.deserialize_byte_buf(Visitor)
    }
}
