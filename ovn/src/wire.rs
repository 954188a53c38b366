//! Framing of the OVSDB protocol: a stream of JSON texts without separators (RFC 7047, section 4).
//!
//! ```text
//! bytes --read--> buffer --scan once, resumable--> whole objects --parse--> Message
//! ```
//! The scan only tracks brackets, strings and escapes, and resumes where it stopped, so that a text that arrives in
//! many reads is scanned once. Only the parser checks that the text is valid JSON. A text that is not an object, or
//! exceeds the size limit, makes the rest of the stream unusable, because the end of that text cannot be found.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Bytes to request from the system in one read.
const READ_SIZE: usize = 64 << 10;
/// The buffer is extended when less space than this is left.
const MIN_FREE: usize = 4 << 10;
/// A message up to this size is copied out of the buffer, so that the buffer's memory can be reused. A larger message
/// is split off without a copy, and keeps that memory.
const MAX_COPIED_MESSAGE: usize = 16 << 10;
/// An empty buffer larger than this is freed.
const MAX_IDLE_BUFFER: usize = 1 << 20;

/// Why a stream cannot be decoded any further.
#[derive(thiserror::Error, Debug, Clone, PartialEq, Eq)]
pub enum WireError {
    /// A message begins with this byte instead of `{`.
    #[error("not a JSON object: it begins with byte 0x{0:02x}")]
    Garbage(u8),
    /// A message exceeds the size limit, which is given in bytes.
    #[error("a message of more than {0} bytes")]
    TooLarge(usize),
    /// The text is not JSON, or not a JSON-RPC message.
    #[error("not a message: {0}")]
    Malformed(String),
}

/// Splits a byte stream into messages. Never buffers more than the limit plus one read.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    max_message_bytes: usize,
    /// The position up to which the buffer has been scanned.
    scan_position: usize,
    /// The number of brackets and braces that are open at `scan_position`.
    depth: usize,
    string_state: StringState,
}

/// Whether the scan is inside a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StringState {
    Outside,
    Inside,
    AfterBackslash,
}

impl Decoder {
    /// A decoder for messages of at most `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Decoder {
            buffer: BytesMut::new(),
            max_message_bytes: limit,
            scan_position: 0,
            depth: 0,
            string_state: StringState::Outside,
        }
    }

    /// The buffer to read more bytes into.
    pub fn read_buffer(&mut self) -> &mut BytesMut {
        if self.buffer.is_empty() && self.buffer.capacity() > MAX_IDLE_BUFFER {
            self.buffer = BytesMut::new();
        }
        if self.buffer.capacity() - self.buffer.len() < MIN_FREE {
            self.buffer.reserve(READ_SIZE);
        }
        &mut self.buffer
    }

    /// The text of the next complete object; `None` if more has to be read.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, WireError> {
        if self.depth == 0 {
            let whitespace_length = self.buffer.iter().take_while(|b| b.is_ascii_whitespace()).count();
            bytes::Buf::advance(&mut self.buffer, whitespace_length);
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(other) => return Err(WireError::Garbage(*other)),
            }
        }
        self.scan();
        match (self.scan_position > self.max_message_bytes, self.depth) {
            (true, _) => Err(WireError::TooLarge(self.max_message_bytes)),
            (false, 0) => {
                let end = std::mem::take(&mut self.scan_position);
                let Some(text) = self.buffer.get(..end).filter(|text| text.len() <= MAX_COPIED_MESSAGE) else {
                    return Ok(Some(self.buffer.split_to(end).freeze()));
                };
                let text = Bytes::copy_from_slice(text);
                bytes::Buf::advance(&mut self.buffer, end);
                Ok(Some(text))
            }
            (false, _) => Ok(None),
        }
    }

    /// Advances `scan_position` to the end of the current object, or to the end of the buffer if the object is
    /// incomplete.
    fn scan(&mut self) {
        // The state is kept in local variables for speed, because this loop runs for each byte received.
        let mut depth = self.depth;
        let mut string_state = self.string_state;
        let mut position = self.scan_position;
        for byte in &self.buffer[position..] {
            position += 1;
            match (string_state, byte) {
                (StringState::Outside, b'{' | b'[') => depth += 1,
                (StringState::Outside, b'}' | b']') => {
                    depth -= 1;
                    if depth == 0 {
                        break;
                    }
                }
                (StringState::Outside, b'"') | (StringState::AfterBackslash, _) => string_state = StringState::Inside,
                (StringState::Inside, b'"') => string_state = StringState::Outside,
                (StringState::Inside, b'\\') => string_state = StringState::AfterBackslash,
                (StringState::Outside | StringState::Inside, _) => {}
            }
        }
        self.depth = depth;
        self.string_state = string_state;
        self.scan_position = position;
    }

    /// The number of buffered bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }
}

/// A JSON-RPC 1.0 message. Its parts are slices of the frame, not copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// The reply to one of our requests.
    Reply {
        /// The request's id.
        id: u64,
        /// `result`, or `error` when that is not null.
        outcome: Result<Bytes, Bytes>,
    },
    /// A message without a reply.
    Notification { method: String, params: Bytes },
    /// A request from the server.
    Request {
        /// The id to repeat in the reply.
        id: Bytes,
        method: String,
        params: Bytes,
    },
}

#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    id: Option<&'a RawValue>,
    #[serde(borrow)]
    method: Option<Cow<'a, str>>,
    #[serde(borrow)]
    params: Option<&'a RawValue>,
    #[serde(borrow)]
    result: Option<&'a RawValue>,
    #[serde(borrow)]
    error: Option<&'a RawValue>,
}

impl Message {
    /// Parses a frame.
    pub fn parse(frame: &Bytes) -> Result<Self, WireError> {
        let envelope: Envelope<'_> = serde_json::from_slice(frame).map_err(|e| WireError::Malformed(e.to_string()))?;
        let slice_of_frame = |raw_value: Option<&RawValue>| match raw_value {
            Some(raw_value) => frame.slice_ref(raw_value.get().as_bytes()),
            None => Bytes::from_static(b"null"),
        };
        match (envelope.method, envelope.id) {
            (Some(method), None) => {
                Ok(Message::Notification { method: method.into_owned(), params: slice_of_frame(envelope.params) })
            }
            (Some(method), id) => Ok(Message::Request {
                id: slice_of_frame(id),
                method: method.into_owned(),
                params: slice_of_frame(envelope.params),
            }),
            (None, Some(id)) => {
                let id = id.get().parse().map_err(|_| WireError::Malformed(format!("unexpected request id {id}")))?;
                let outcome = match envelope.error {
                    None => Ok(slice_of_frame(envelope.result)),
                    error => Err(slice_of_frame(error)),
                };
                Ok(Message::Reply { id, outcome })
            }
            (None, None) => Err(WireError::Malformed("neither a request nor a reply".into())),
        }
    }
}

#[cfg(test)]
mod tests;
