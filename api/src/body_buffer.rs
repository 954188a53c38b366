//! Reads request bodies into memory before their handlers run. Uploaded files are the exception: handlers stream them.
//!
//! ```text
//!  small body -> read it -> authenticate and authorize the caller -> handler
//!  large body -> authenticate and authorize the caller -> reserve space in `BodyBuffers` -> read it -> handler
//! ```
//! If a response is sent while the request body is still in transit, the connection must be closed, because the rest of
//! the body could not be distinguished from the next request. This affects real clients: Python's `http.client` sends
//! the body in a separate packet, and Ansible sends a body (`null`) with every GET and reports the server as
//! unreachable if it closes the connection after a response.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use basalt_service::identity::Identity;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::body::{BODY_TIMEOUT, MAX_JSON_BYTES, read_bytes};
use crate::error::Error;

/// Size of the largest body that is read before the caller is identified, in bytes. It is also the limit for untrusted
/// callers, and is enough for a certificate and a token.
pub(crate) const MAX_SMALL_BODY_BYTES: usize = 16 * 1024;
/// Total size of larger bodies in memory, in bytes. The memory for small bodies is bounded by the connection limit.
const CAPACITY_BYTES: usize = 64 << 20;

/// Returns the request, with its body in memory if the announced size is small.
///
/// # Errors
/// The body does not arrive in time, or ends early.
pub(crate) async fn buffer_small_body(request: Request) -> Result<Request, Error> {
    if announced_size(&request).is_none_or(|size| size == 0 || size > MAX_SMALL_BODY_BYTES) {
        return Ok(request);
    }
    let (head, body) = request.into_parts();
    let bytes = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, MAX_SMALL_BODY_BYTES)).await;
    let bytes = bytes.map_err(|_| Error::Timeout)?.map_err(|_| Error::invalid("body", "ended early"))?;
    Ok(Request::from_parts(head, Body::from(bytes)))
}

fn announced_size(request: &Request) -> Option<usize> {
    request.body().size_hint().exact().map(|size| usize::try_from(size).unwrap_or(usize::MAX))
}

/// Memory that the large bodies of all requests share.
#[derive(Debug)]
pub(crate) struct BodyBuffers {
    free_bytes: Arc<Semaphore>,
    /// How long a request waits for buffer space.
    time_limit: Duration,
}

impl Default for BodyBuffers {
    fn default() -> Self {
        BodyBuffers { free_bytes: Arc::new(Semaphore::new(CAPACITY_BYTES)), time_limit: BODY_TIMEOUT }
    }
}

impl BodyBuffers {
    /// Returns the request with its body in memory, and the buffer space that the body occupies until the response is
    /// ready.
    ///
    /// # Errors
    /// The body is larger than the caller may send, does not arrive in time, or other requests occupy all buffer space.
    pub(crate) async fn read(
        &self,
        caller: &Identity,
        request: Request,
    ) -> Result<(Request, Option<OwnedSemaphorePermit>), Error> {
        let announced_bytes = announced_size(&request);
        if announced_bytes.is_some_and(|size| size <= MAX_SMALL_BODY_BYTES) {
            return Ok((request, None));
        }
        let (limit, buffer_permit) = if caller.is_trusted() {
            (MAX_JSON_BYTES, Some(self.reserve(announced_bytes.unwrap_or(MAX_JSON_BYTES).min(MAX_JSON_BYTES)).await?))
        } else {
            (MAX_SMALL_BODY_BYTES, None)
        };
        let (head, body) = request.into_parts();
        let bytes = read_bytes(body, limit).await?;
        Ok((Request::from_parts(head, Body::from(bytes)), buffer_permit))
    }

    async fn reserve(&self, size: usize) -> Result<OwnedSemaphorePermit, Error> {
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        let acquisition = tokio::time::timeout(self.time_limit, self.free_bytes.clone().acquire_many_owned(size)).await;
        let full_error = || Error::Unavailable("too many concurrent large requests: try again".into());
        acquisition.ok().and_then(Result::ok).ok_or_else(full_error)
    }
}

#[cfg(test)]
mod tests {
    use basalt_service::identity::Trust;

    use super::*;

    fn request(size: usize) -> Request {
        Request::new(Body::from(vec![b' '; size]))
    }

    #[tokio::test]
    async fn untrusted_callers_may_send_only_small_bodies() {
        let bodies = BodyBuffers::default();
        let stranger = Identity::with_trust(Trust::Untrusted);
        assert!(bodies.read(&stranger, request(MAX_SMALL_BODY_BYTES)).await.is_ok());
        assert_eq!(
            bodies.read(&stranger, request(MAX_SMALL_BODY_BYTES + 1)).await.unwrap_err(),
            Error::TooLarge(MAX_SMALL_BODY_BYTES)
        );
        let unannounced =
            Body::from_stream(futures_util::stream::iter([Ok::<_, Error>(vec![b' '; MAX_SMALL_BODY_BYTES + 1])]));
        let refused = bodies.read(&stranger, Request::new(unannounced)).await;
        assert_eq!(refused.unwrap_err(), Error::TooLarge(MAX_SMALL_BODY_BYTES));
        assert!(bodies.read(&Identity::with_trust(Trust::Full), request(MAX_JSON_BYTES)).await.is_ok());
    }

    #[tokio::test]
    async fn large_bodies_share_their_space() {
        let bodies =
            BodyBuffers { free_bytes: Arc::new(Semaphore::new(MAX_JSON_BYTES)), time_limit: Duration::from_millis(20) };
        let client = Identity::with_trust(Trust::Full);
        let first = bodies.read(&client, request(MAX_JSON_BYTES - 1)).await.unwrap();
        assert!(matches!(bodies.read(&client, request(MAX_SMALL_BODY_BYTES + 1)).await, Err(Error::Unavailable(_))));
        assert!(bodies.read(&client, request(MAX_SMALL_BODY_BYTES)).await.is_ok(), "small bodies need no room");
        drop(first);
        assert!(bodies.read(&client, request(MAX_SMALL_BODY_BYTES + 1)).await.is_ok());
    }
}
