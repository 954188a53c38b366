//! Implements [`Https`], the trait through which the API sends requests to other servers. The requests use the same
//! certificate authorities, HTTP proxy and checks for allowed addresses as requests to image servers.

use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use basalt_port::PortError;
use basalt_port::https::Https;
use basalt_port::remote::ServerPolicy;
use http::header::USER_AGENT;
use http::{HeaderValue, Request, Response};

use crate::NodeRemotes;
use crate::error::Error;
use crate::url::Url;

/// Time limit from resolving the name to the end of the body.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Size limit of a response's body.
const MAX_RESPONSE_SIZE: usize = 1 << 20;
const CLIENT_NAME: HeaderValue = HeaderValue::from_static(concat!("basalt/", env!("CARGO_PKG_VERSION")));

#[async_trait]
impl Https for NodeRemotes {
    async fn send(&self, mut request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, PortError> {
        let url = Url::parse(&request.uri().to_string())?;
        request.headers_mut().entry(USER_AGENT).or_insert(CLIENT_NAME);
        let exchange = async {
            // Without a pinned certificate, any certificate of a trusted authority is accepted.
            let pinned_certificate = "";
            let connection_settings = self.access(pinned_certificate, &ServerPolicy::default()).await?;
            let (status, mut open_response) =
                self.fetcher.send_without_redirects(&connection_settings, &url, request.map(Body::from)).await?;
            let mut response = Response::new(open_response.read_to_end(MAX_RESPONSE_SIZE).await?);
            *response.status_mut() = status;
            *response.headers_mut() = open_response.headers;
            Ok(response)
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await;
        Ok(result.unwrap_or_else(|_| Err(Error::unreachable(&url, "no answer in time")))?)
    }
}
