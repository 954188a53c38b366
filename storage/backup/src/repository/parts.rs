//! Streams as objects: cut into parts that fit into memory, so that a call to the place can be repeated, and no store has to
//! put pieces together.

use basalt_storage::{Error, Progress};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::Repository;
use crate::store::WHAT;

/// Bytes of the stream in one part.
pub(super) const PART: usize = 8 << 20;

/// A stream in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Parts {
    /// Number of objects.
    pub(super) count: u32,
    /// Length of the stream.
    pub(super) bytes: u64,
    /// What the objects take.
    pub(super) stored: u64,
}

/// Name of a part. `stream` begins the names of all parts of one stream.
pub(super) fn name(stream: &str, number: u32) -> String {
    format!("{stream}{number:06}")
}

impl Repository {
    /// Stores a stream up to its end. While one part is uploaded, the next one is prepared.
    pub(super) async fn store(
        &self,
        stream: &str,
        mut input: impl AsyncRead + Send + Unpin,
        progress: &Progress,
    ) -> Result<Parts, Error> {
        let (mut parts, mut ready) = (Parts::default(), None::<(String, _)>);
        loop {
            let next = async {
                let mut content = Vec::new();
                let read = (&mut input).take(PART as u64).read_to_end(&mut content).await;
                read.map(|_| content).map_err(|error| Error::io(WHAT, "read backup", error))
            };
            let sent = async {
                match ready.take() {
                    Some((name, object)) => self.store.put(&name, object).await,
                    None => Ok(()),
                }
            };
            let (content, ()): (Vec<u8>, ()) = tokio::try_join!(next, sent)?;
            if content.is_empty() {
                return Ok(parts);
            }
            let name = name(stream, parts.count);
            parts.count += 1;
            parts.bytes += content.len() as u64;
            progress.add(content.len() as u64);
            let object = self.key.seal(&name, content).await?;
            parts.stored += object.len() as u64;
            ready = Some((name, object));
        }
    }

    /// Writes a stream to `out`, which may stop to read before its end. While one part is written, the next one is fetched.
    pub(super) async fn load(
        &self,
        stream: &str,
        parts: Parts,
        mut out: impl AsyncWrite + Send + Unpin,
    ) -> Result<(), Error> {
        let (mut ready, mut bytes) = (Vec::new(), 0);
        for number in 0..=parts.count {
            let next =
                async { if number < parts.count { self.read(&name(stream, number)).await } else { Ok(Vec::new()) } };
            let (next, written) = tokio::join!(next, out.write_all(&ready));
            if written.is_err() {
                return Ok(());
            }
            ready = next?;
            bytes += ready.len() as u64;
        }
        if bytes == parts.bytes {
            Ok(())
        } else {
            Err(Error::invalid(WHAT, format!("{stream} has {bytes} bytes instead of {}", parts.bytes)))
        }
    }
}
