//! Small requests to services that an administrator has configured, such as an OpenID Connect provider.

use async_trait::async_trait;
pub use axum::http::{Request, Response};

use crate::error::PortError;

/// Client for HTTPS.
#[async_trait]
pub trait Https: Send + Sync {
    /// Sends a request, whose URI must be an absolute `https` URL, and returns the response regardless of its status.
    /// Does not follow redirects. Fails if the exchange takes more than 10 seconds, or if the body of the response is
    /// larger than 1 MiB. Cancel-safe.
    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, PortError>;
}
