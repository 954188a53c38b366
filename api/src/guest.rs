//! Serves the API that a guest reaches at `/dev/lxd/sock`. The guest can read its own configuration, download images,
//! and report that it is ready.
//!
//! ```text
//!   program in a container ---------------------> serve --> Guest --> the bare value
//!   program in a VM --> the VM's guest agent ---> serve --> Guest --> the value in the JSON envelope of the main API
//! ```
//! **Invariants.** A guest sees only its own instance, and only the configuration keys that are meant for guests. It is
//! not trusted: the size of its requests is limited, the driver limits its connections, and it cannot overload the
//! cluster.

mod events;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use basalt_model::instance::{Config, Instance, Kind};
use basalt_model::keys::instance as keys;
use basalt_model::{Fingerprint, InstanceId, StateView, cloud_init};
use basalt_service::guest::is_marked_ready;
use basalt_types::percent_decode;
use http::StatusCode;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;

use crate::api::Api;
use crate::body::{parse_json, read_bytes};
use crate::error::{Error, HttpError};
use crate::reply;
use crate::routes::image::export;

pub use events::VisibleState;

/// Time limit for receiving the head of a request, and for an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest head of a request, in bytes.
const MAX_HEAD_BYTES: usize = 16 * 1024;
/// Largest body of a request, in bytes.
const MAX_BODY_BYTES: usize = 4 * 1024;

/// Serves a connection from a guest until it ends. `permit` counts it against the guest's connection limit.
pub async fn serve<S>(api: Arc<Api>, id: InstanceId, permit: OwnedSemaphorePermit, stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let permit = Arc::new(permit);
    let service = service_fn(move |request: http::Request<Incoming>| {
        let api = Arc::clone(&api);
        let permit = Arc::clone(&permit);
        async move { Ok::<_, Infallible>(handle_request(&api, id, &permit, request.map(Body::new)).await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
    if let Err(error) = http.serve_connection(TokioIo::new(stream), service).with_upgrades().await {
        tracing::debug!(instance = %id, %error, "the connection of a guest ended early");
    }
}

async fn handle_request(
    api: &Arc<Api>,
    id: InstanceId,
    permit: &Arc<OwnedSemaphorePermit>,
    request: Request,
) -> Response {
    let view = api.latest_view();
    let Some(instance) = view.instances.get(&id) else {
        // Just after `basaltd` has started, this member may not have the current state yet.
        return reply::error(Error::Unavailable("the host does not know this instance".into()));
    };
    let config = view.expanded_config(&instance.project, &instance.spec);
    let guest = Guest { api, view: &view, instance, config, permit };
    guest.format_response(guest.dispatch(request).await)
}

#[derive(Debug)]
enum GuestResponse {
    Json(Value),
    Text(String),
    /// A streamed response, which is the same for containers and virtual machines.
    Stream(Response),
}

/// The body of `PATCH /1.0`, with which a guest reports whether it is ready.
#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    state: String,
}

/// The guest that sent a request.
struct Guest<'a> {
    api: &'a Arc<Api>,
    view: &'a StateView,
    instance: &'a Instance,
    /// The instance's configuration, expanded with its profiles.
    config: Config,
    permit: &'a Arc<OwnedSemaphorePermit>,
}

impl Guest<'_> {
    async fn dispatch(&self, request: Request) -> Result<GuestResponse, Error> {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let path: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        match (method.as_str(), path.as_slice()) {
            ("GET", []) => Ok(GuestResponse::Json(json!(["/1.0"]))),
            ("GET", ["1.0"]) => Ok(GuestResponse::Json(self.instance_info())),
            _ if !keys::has_guest_api(&self.config) => Err(Error::NotTrusted),
            ("PATCH", ["1.0"]) => self.set_status(request.into_body()).await,
            ("GET", ["1.0", "config"]) => {
                let keys = cloud_init::config_for_guest(&self.config).into_keys();
                Ok(GuestResponse::Json(keys.map(|key| format!("/1.0/config/{key}")).collect()))
            }
            ("GET", ["1.0", "config", key]) => self.config_value(&percent_decode(key)),
            ("GET", ["1.0", "devices"]) => {
                Ok(GuestResponse::Json(json!(events::visible_devices(self.view, self.instance))))
            }
            ("GET", ["1.0", "events"]) => events::listen(self, request).await.map(GuestResponse::Stream),
            ("GET", ["1.0", "images", fingerprint, "export"]) => self.export_image(fingerprint).await,
            ("GET", ["1.0", "meta-data"]) => Ok(GuestResponse::Text(self.cloud_init_metadata())),
            _ => Err(Error::NotFound("Path".into())),
        }
    }

    fn instance_info(&self) -> Value {
        json!({
            "api_version": "1.0",
            "instance_type": self.instance.spec.kind.as_str(),
            "location": self.api.tasks.events.local_location_name(),
            "state": if is_marked_ready(self.instance) { "Ready" } else { "Started" },
        })
    }

    fn cloud_init_metadata(&self) -> String {
        let id = keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.of(&self.instance.spec.config).unwrap_or(self.instance.id.0);
        cloud_init::metadata(&self.config, &id.to_string(), self.instance.name.as_str())
    }

    fn config_value(&self, key: &str) -> Result<GuestResponse, Error> {
        if !cloud_init::is_for_guest(key) {
            return Err(Error::NotTrusted);
        }
        let value = cloud_init::config_for_guest(&self.config).remove(key);
        value.map(GuestResponse::Text).ok_or_else(|| Error::NotFound("Key".into()))
    }

    async fn set_status(&self, body: Body) -> Result<GuestResponse, Error> {
        let Status { state } = parse_json(&read_bytes(body, MAX_BODY_BYTES).await?)?;
        let is_ready = match state.as_str() {
            "Ready" => true,
            "Started" => false,
            _ => return Err(Error::invalid("state", "must be Ready or Started")),
        };
        basalt_service::guest::set_ready(self.api, self.instance, is_ready).await?;
        Ok(GuestResponse::Text(String::new()))
    }

    /// Returns an image that is public, or that was cached when an instance was created.
    async fn export_image(&self, fingerprint: &str) -> Result<GuestResponse, Error> {
        if !keys::may_download_images_through_guest_api(&self.config) || self.instance.spec.kind != Kind::Container {
            return Err(Error::NotTrusted);
        }
        let key = Fingerprint::new(fingerprint)
            .ok()
            .map(|fingerprint_value| self.view.image_key(&self.instance.project, &fingerprint_value));
        let image = key.and_then(|key| self.view.images.get(&key)).filter(|image| image.public || image.cached);
        let image = image.ok_or_else(|| Error::NotFound("Image".into()))?;
        export::download(self.api, image).await.map(GuestResponse::Stream)
    }

    /// Formats a response as its recipient expects it: bare for a program in a container, and in a JSON envelope for
    /// the guest agent of a VM.
    fn format_response(&self, result: Result<GuestResponse, Error>) -> Response {
        let result = result.map_err(|error| match error.status_code().is_server_error() {
            // The text of a server error may contain information that the guest must not see, so it is only logged.
            true => {
                tracing::warn!(instance = %self.instance.name, %error, "a guest request failed");
                Error::Unavailable("the host cannot respond right now".into())
            }
            false => error,
        });
        match (result, self.instance.spec.kind) {
            (Ok(GuestResponse::Stream(response)), _) => response,
            (Ok(GuestResponse::Json(value)), Kind::Container) => reply::json(StatusCode::OK, &value),
            (Ok(GuestResponse::Text(text)), Kind::Container) => reply::raw("application/octet-stream", text),
            (Ok(GuestResponse::Json(value)), Kind::VirtualMachine) => reply::into_response(reply::sync(value)),
            (Ok(GuestResponse::Text(text)), Kind::VirtualMachine) => reply::into_response(reply::sync(text)),
            (Err(error), Kind::Container) => (error.status_code(), error.to_string()).into_response(),
            (Err(error), Kind::VirtualMachine) => reply::error(error),
        }
    }
}
