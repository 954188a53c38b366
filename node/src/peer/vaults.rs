//! Folders of backup targets, for the members that send their backups there. What they send is encrypted.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use basalt_backup::store::dir::Folder;
use basalt_backup::store::{LARGEST, Shelf};
use basalt_backup::targets::PeerStores;
use basalt_model::vault::VaultKind;
use basalt_model::{Cluster, NodeId, VaultName, keys};
use basalt_runtime::chain;
use basalt_storage::{Error, ErrorKind};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use serde::{Deserialize, Serialize};

use super::client::PeerClient;

/// Time limit for one request.
const PATIENCE: Duration = Duration::from_secs(300);
/// Largest answer in bytes: an object, or the list of a folder.
const LARGEST_ANSWER: usize = 64 << 20;

/// What a request is about.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Ask {
    name: String,
    /// Whether the name is that of a folder.
    folder: bool,
}

/// Serves the folders that are on this member.
pub fn routes(cluster: Arc<dyn Cluster>) -> Router {
    async fn serve(
        State(cluster): State<Arc<dyn Cluster>>,
        Path(vault): Path<String>,
        Query(Ask { name, folder }): Query<Ask>,
        method: Method,
        body: Body,
    ) -> Response {
        let shelf = match shelf(&*cluster, &vault) {
            Ok(shelf) => shelf,
            Err(error) => return refusal(&error),
        };
        let done = match (method, folder) {
            (Method::PUT, false) => match axum::body::to_bytes(body, LARGEST).await {
                Ok(object) => shelf.put(&name, object).await.map(|()| StatusCode::OK.into_response()),
                Err(_) => return StatusCode::BAD_REQUEST.into_response(),
            },
            (Method::GET, false) => shelf.get(&name).await.map(IntoResponse::into_response),
            (Method::GET, true) => shelf.list(&name).await.map(|names| Json(names).into_response()),
            (Method::DELETE, false) => shelf.remove(&name).await.map(|()| StatusCode::OK.into_response()),
            (Method::DELETE, true) => shelf.clear(&name).await.map(|()| StatusCode::OK.into_response()),
            (_, _) => return StatusCode::METHOD_NOT_ALLOWED.into_response(),
        };
        done.unwrap_or_else(|error| refusal(&error))
    }
    Router::new()
        .route(&format!("{}/{{vault}}", super::VAULTS), get(serve).put(serve).delete(serve))
        .with_state(cluster)
}

/// Returns the folder of a target on this member.
fn shelf(cluster: &dyn Cluster, vault: &str) -> Result<Folder, Error> {
    let (view, me) = (cluster.view(), cluster.standing().me);
    let found = VaultName::new(vault).ok().and_then(|name| view.vaults.get(&name).cloned());
    let found = found.filter(|found| found.kind == VaultKind::Dir && found.home == Some(me));
    let path = found.and_then(|found| keys::vault::PATH.of(&found.config));
    let unknown = || Error::Invalid { what: format!("backup target {vault}"), why: "is not on this member".into() };
    path.map(Folder::new).ok_or_else(unknown)
}

/// The status says of which kind the error is: see [`PeerFolder::failure`].
fn refusal(error: &Error) -> Response {
    let status = match error.kind() {
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        ErrorKind::Invalid | ErrorKind::Unsupported => StatusCode::BAD_REQUEST,
        ErrorKind::Busy => StatusCode::CONFLICT,
        ErrorKind::Host => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, chain(error)).into_response()
}

/// The folder of a target on another member.
#[derive(Debug)]
pub(crate) struct PeerFolder {
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) home: NodeId,
    pub(crate) vault: VaultName,
}

impl PeerFolder {
    async fn ask(&self, method: Method, name: &str, folder: bool, body: Bytes) -> Result<Bytes, Error> {
        // Names consist of letters, digits, dots, hyphens and slashes.
        let path = format!("{}/{}?name={name}&folder={folder}", super::VAULTS, self.vault);
        let request = Request::builder().method(method).uri(path).body(Body::from(body));
        let request = request.map_err(|error| self.lost(error.to_string()))?;
        let exchange = async {
            let answer = self.peers.send(self.home, request).await.map_err(|error| self.lost(chain(&error)))?;
            let status = answer.status();
            let body = axum::body::to_bytes(Body::new(answer.into_body()), LARGEST_ANSWER).await;
            let body = body.map_err(|error| self.lost(chain(&error)))?;
            if status.is_success() { Ok(body) } else { Err(self.failure(status, &body)) }
        };
        tokio::time::timeout(PATIENCE, exchange).await.map_err(|_| self.lost("no answer in time".into()))?
    }

    fn place(&self) -> String {
        format!("backup target {} on member {}", self.vault, self.home)
    }

    fn lost(&self, why: String) -> Error {
        Error::Host { place: self.place(), step: "ask the member".into(), source: why.into() }
    }

    fn failure(&self, status: StatusCode, text: &[u8]) -> Error {
        let (what, why) = (self.place(), String::from_utf8_lossy(text).into_owned());
        match status {
            StatusCode::NOT_FOUND => Error::NotFound { what },
            StatusCode::INSUFFICIENT_STORAGE => {
                Error::NoSpace { place: what, step: "store backup".into(), source: why.into() }
            }
            StatusCode::BAD_REQUEST => Error::Invalid { what, why },
            StatusCode::CONFLICT => Error::Busy { what, why },
            _ => self.lost(format!("it answered {status}: {why}")),
        }
    }
}

#[async_trait]
impl Shelf for PeerFolder {
    async fn put(&self, name: &str, object: Bytes) -> Result<(), Error> {
        self.ask(Method::PUT, name, false, object).await.map(drop)
    }

    async fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.ask(Method::GET, name, false, Bytes::new()).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Error> {
        let names = self.ask(Method::GET, folder, true, Bytes::new()).await?;
        serde_json::from_slice(&names).map_err(|error| self.lost(error.to_string()))
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        self.ask(Method::DELETE, name, false, Bytes::new()).await.map(drop)
    }

    async fn clear(&self, folder: &str) -> Result<(), Error> {
        self.ask(Method::DELETE, folder, true, Bytes::new()).await.map(drop)
    }
}

impl PeerStores for PeerClient {
    fn directory(self: Arc<Self>, member: NodeId, name: &VaultName) -> Arc<dyn Shelf> {
        Arc::new(PeerFolder { peers: self, home: member, vault: name.clone() })
    }
}
