//! Conversion between the consensus engine's messages and bytes.

use basalt_model::codec;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

/// Encodes a message as MessagePack with field names, so that members of different versions understand each other.
pub(crate) fn encode(message: &impl Serialize) -> Result<Bytes, Status> {
    let bytes = rmp_serde::to_vec_named(message);
    bytes.map(Bytes::from).map_err(|e| Status::internal(format!("a message cannot be encoded: {e}")))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    codec::decode(bytes).map_err(|e| Status::invalid_argument(format!("a message cannot be read: {e}")))
}
