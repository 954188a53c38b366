//! Gives other members access to a backup target that is a directory on one member. This file has both the server
//! (`routes`) and the client (`PeerDirectory`). An object is one file in the backup target; its content is encrypted.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use basalt_backup::store::dir::Directory;
use basalt_backup::store::{MAX_OBJECT_SIZE, ObjectStore};
use basalt_backup::targets::PeerStores;
use basalt_model::backup_target::BackupTargetKind;
use basalt_model::{BackupTargetName, Cluster, NodeId, keys};
use basalt_runtime::error_chain;
use basalt_storage::{Error, ErrorKind};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use serde::{Deserialize, Serialize};

use super::client::{PeerClient, describe_failure};
// `BACKUP_TARGET` is the path template of the route, and `path_of` fills in its parameters.
use super::{BACKUP_TARGET, path_of};

/// Time limit for one request.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum size of a response in bytes: an object, or the listing of a directory.
const MAX_RESPONSE_SIZE: usize = 64 << 20;

/// Query parameters of a request.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ObjectQuery {
    name: String,
    /// Whether the name is that of a directory.
    #[serde(rename = "folder")]
    is_directory: bool,
}

/// Returns the route that serves the backup targets whose directories are on this member.
pub fn routes(cluster: Arc<dyn Cluster>) -> Router {
    async fn serve(
        State(cluster): State<Arc<dyn Cluster>>,
        Path(backup_target): Path<String>,
        Query(ObjectQuery { name, is_directory }): Query<ObjectQuery>,
        method: Method,
        body: Body,
    ) -> Response {
        let store = match local_directory(&*cluster, &backup_target) {
            Ok(store) => store,
            Err(error) => return error_response(&error),
        };
        let result = match (method, is_directory) {
            (Method::PUT, false) => match axum::body::to_bytes(body, MAX_OBJECT_SIZE).await {
                Ok(object) => store.put(&name, object).await.map(|()| StatusCode::OK.into_response()),
                Err(_) => return StatusCode::BAD_REQUEST.into_response(),
            },
            (Method::GET, false) => store.get(&name).await.map(IntoResponse::into_response),
            (Method::GET, true) => store.list(&name).await.map(|names| Json(names).into_response()),
            (Method::DELETE, false) => store.remove(&name).await.map(|()| StatusCode::OK.into_response()),
            (Method::DELETE, true) => store.clear(&name).await.map(|()| StatusCode::OK.into_response()),
            (_, _) => return StatusCode::METHOD_NOT_ALLOWED.into_response(),
        };
        result.unwrap_or_else(|error| error_response(&error))
    }
    Router::new().route(BACKUP_TARGET, get(serve).put(serve).delete(serve)).with_state(cluster)
}

/// Returns the directory of a target on this member.
fn local_directory(cluster: &dyn Cluster, backup_target: &str) -> Result<Directory, Error> {
    let view = cluster.view();
    let local_member = cluster.raft_status().local_id;
    let record = BackupTargetName::new(backup_target).ok().and_then(|name| view.backup_targets.get(&name).cloned());
    let record = record.filter(|record| record.kind == BackupTargetKind::Dir && record.owner == Some(local_member));
    let path = record.and_then(|record| keys::backup_target::PATH.of(&record.config));
    let not_local_error =
        || Error::Invalid { object: format!("backup target {backup_target}"), why: "is not on this member".into() };
    path.map(Directory::new).ok_or_else(not_local_error)
}

/// Converts an error to a response whose status encodes the error's kind: see [`PeerDirectory::error_from_status`].
fn error_response(error: &Error) -> Response {
    let status = match error.kind() {
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        ErrorKind::Invalid | ErrorKind::Unsupported => StatusCode::BAD_REQUEST,
        ErrorKind::Busy => StatusCode::CONFLICT,
        ErrorKind::Host => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, error_chain(error)).into_response()
}

/// The directory of a target on another member.
#[derive(Debug)]
pub(crate) struct PeerDirectory {
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) member: NodeId,
    pub(crate) backup_target: BackupTargetName,
}

impl PeerDirectory {
    /// Sends one request about the object `name`, or about the directory `name` if `is_directory` is set. Returns the
    /// body of the response.
    async fn call(&self, method: Method, name: &str, is_directory: bool, body: Bytes) -> Result<Bytes, Error> {
        // Names need no escaping: they consist of letters, digits, dots, hyphens and slashes.
        let path = path_of(BACKUP_TARGET, &[&self.backup_target]) + &format!("?name={name}&folder={is_directory}");
        let request = Request::builder().method(method).uri(path).body(Body::from(body));
        let request = request.map_err(|error| self.transfer_error(error.to_string()))?;
        let exchange = async {
            let response = self
                .peers
                .send(self.member, request)
                .await
                .map_err(|error| self.transfer_error(error_chain(&error)))?;
            let status = response.status();
            let body = axum::body::to_bytes(Body::new(response.into_body()), MAX_RESPONSE_SIZE).await;
            let body = body.map_err(|error| self.transfer_error(describe_failure(&error)))?;
            if status.is_success() { Ok(body) } else { Err(self.error_from_status(status, &body)) }
        };
        tokio::time::timeout(TIMEOUT, exchange).await.map_err(|_| self.transfer_error("no answer in time".into()))?
    }

    fn description(&self) -> String {
        format!("backup target {} on member {}", self.backup_target, self.peers.member_name(self.member))
    }

    fn transfer_error(&self, why: String) -> Error {
        Error::Host { location: self.description(), step: "transfer backup data".into(), source: why.into() }
    }

    fn error_from_status(&self, status: StatusCode, text: &[u8]) -> Error {
        let description = self.description();
        let why = String::from_utf8_lossy(text).into_owned();
        match status {
            StatusCode::NOT_FOUND => Error::NotFound { object: description },
            StatusCode::INSUFFICIENT_STORAGE => {
                Error::NoSpace { location: description, step: "store backup".into(), source: why.into() }
            }
            StatusCode::BAD_REQUEST => Error::Invalid { object: description, why },
            StatusCode::CONFLICT => Error::Busy { object: description, why },
            _ => self.transfer_error(format!("it answered {status}: {why}")),
        }
    }
}

#[async_trait]
impl ObjectStore for PeerDirectory {
    async fn put(&self, name: &str, object: Bytes) -> Result<(), Error> {
        self.call(Method::PUT, name, false, object).await.map(drop)
    }

    async fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.call(Method::GET, name, false, Bytes::new()).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, Error> {
        let names = self.call(Method::GET, directory, true, Bytes::new()).await?;
        serde_json::from_slice(&names).map_err(|error| self.transfer_error(error.to_string()))
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        self.call(Method::DELETE, name, false, Bytes::new()).await.map(drop)
    }

    async fn clear(&self, directory: &str) -> Result<(), Error> {
        self.call(Method::DELETE, directory, true, Bytes::new()).await.map(drop)
    }
}

impl PeerStores for PeerClient {
    fn directory(self: Arc<Self>, member: NodeId, name: &BackupTargetName) -> Arc<dyn ObjectStore> {
        Arc::new(PeerDirectory { peers: self, member, backup_target: name.clone() })
    }
}
