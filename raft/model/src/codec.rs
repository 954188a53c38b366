//! The encoding of commands, snapshots and messages between members: MessagePack, with the names of fields and variants.
//!
//! Encoding uses `rmp_serde`, but decoding uses the `reader` module. The deserializer of `rmp_serde` is generic code
//! that the compiler instantiates for each field type, so it would be the largest part of the binary.

mod reader;

use std::fmt;

use serde::de::DeserializeOwned;

use crate::{ClusterState, Command};

/// Bytes that are not the encoding of the requested type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(Box<str>);

impl serde::de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        DecodeError(message.to_string().into())
    }
}

/// Decodes the value at the start of `bytes`. Unknown fields are ignored, as a newer release may have added them.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut reader::Reader::new(bytes))
}

// The two methods below are not generic, so the large decoders for `Command` and `ClusterState` are compiled once, in
// this crate, and not in each crate that calls them.

impl Command {
    /// See [`decode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode(bytes)
    }
}

impl ClusterState {
    /// See [`decode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode(bytes)
    }
}

#[cfg(test)]
mod tests;
