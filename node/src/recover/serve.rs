//! Recovery as a service: on the unix socket for operators, as `incus admin recover` calls it, and on the cluster port
//! for the member that they ask.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use basalt_model::member::Member;
use basalt_model::pool::PoolKind;
use basalt_model::{NodeId, PoolName, StateView, keys};
use basalt_port::PortError;
use basalt_runtime::{OnPanic, Supervisor};
use basalt_types::envelope::Envelope;
use basalt_types::recover::{Findings, Pool, Post};
use bytes::Bytes;
use futures_util::future::join_all;
use http::StatusCode;
use tokio::sync::oneshot;

use super::execute::execute;
use super::plan::{Plan, plan};
use super::search::{NewPool, Search, SearchResult, UnknownVolume};
use crate::peer::client::{PeerClient, parse_json};

/// Route of the cluster port.
const SEARCH_ROUTE: &str = "/internal/recover";
/// How long another member may search. It may have to mount each volume.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Largest answer of another member, in bytes.
const MAX_RESPONSE_SIZE: usize = 512 << 20;

/// Looks for unknown volumes on all members, and brings them back.
#[derive(Debug)]
pub struct Recovery {
    pub search: Search,
    pub peers: Arc<PeerClient>,
    pub supervisor: Supervisor,
    /// Allows only one recovery at a time.
    pub import_lock: tokio::sync::Mutex<()>,
}

/// Why nothing was recovered, or not everything.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("provide these first, or recover the rest without them: {}", .0.join(", "))]
    Missing(Vec<String>),
    #[error("{0}")]
    Unavailable(String),
    #[error("recovery is incomplete: {}", .0.join("; "))]
    Failed(Vec<String>),
}

impl Error {
    fn status(&self) -> StatusCode {
        match self {
            Error::Invalid(_) | Error::Missing(_) => StatusCode::BAD_REQUEST,
            Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Error::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

type Answer = (StatusCode, Json<Envelope<Findings>>);

fn to_response(outcome: Result<Findings, Error>) -> Answer {
    match outcome {
        Ok(findings) => (StatusCode::OK, Json(Envelope::sync(Some(findings)))),
        Err(error) => {
            let status = error.status();
            (status, Json(Envelope::error(status.as_u16(), error.to_string())))
        }
    }
}

/// Returns the routes of the unix socket.
pub fn local_routes(recovery: Arc<Recovery>) -> Router {
    async fn validate(State(recovery): State<Arc<Recovery>>, body: Bytes) -> Answer {
        to_response(match read(&body) {
            Ok(request) => recovery.preview(&request).await,
            Err(error) => Err(error),
        })
    }
    async fn import(State(recovery): State<Arc<Recovery>>, body: Bytes) -> Answer {
        to_response(match read(&body) {
            Ok(request) => recovery.import(request).await,
            Err(error) => Err(error),
        })
    }
    Router::new()
        .route("/internal/recover/validate", post(validate))
        .route("/internal/recover/import", post(import))
        .with_state(recovery)
}

/// Returns the route of the cluster port.
pub fn member_routes(recovery: Arc<Recovery>) -> Router {
    async fn search(State(recovery): State<Arc<Recovery>>, Json(named): Json<Vec<NewPool>>) -> Json<SearchResult> {
        Json(recovery.search.run(&named).await)
    }
    Router::new().route(SEARCH_ROUTE, post(search)).with_state(recovery)
}

fn read(body: &[u8]) -> Result<Post, Error> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body).map_err(|error| Error::Invalid(format!("body: {error}")))
}

fn findings(plan: &Plan) -> Findings {
    let missing = plan.missing.iter().cloned().collect();
    Findings { volumes: plan.volumes.clone(), missing, notes: plan.notes.clone() }
}

impl Recovery {
    /// Reports what can be recovered, and which prerequisites are missing. Proposes nothing.
    ///
    /// # Errors
    /// The request is wrong, there is no quorum, or nothing was found while a named pool could not be searched.
    pub async fn preview(&self, request: &Post) -> Result<Findings, Error> {
        Ok(findings(&self.plan(request).await?.0))
    }

    /// Searches the pools of all members, and plans the recovery of their volumes. Also returns the shared volumes that
    /// no member holds.
    async fn plan(&self, request: &Post) -> Result<(Plan, Vec<UnknownVolume>), Error> {
        let view = self.search.cluster.linearizable().await;
        let view = view.map_err(|error| Error::Unavailable(error.to_string()))?;
        if !view.is_initialised() {
            return Err(Error::Unavailable("this host is not part of a cluster: run `basalt init` first".into()));
        }
        let mut named: BTreeMap<NodeId, Vec<NewPool>> = BTreeMap::new();
        // Clients also list the pools that the cluster already has, with an empty driver.
        for pool in request.pools.iter().filter(|pool| !pool.driver.is_empty()) {
            let (node, pool) = self.parse_named_pool(&view, pool)?;
            named.entry(node).or_default().push(pool);
        }
        let state = &view;
        let searches = view.members.values().map(|member| {
            let named = named.get(&member.id).map(Vec::as_slice).unwrap_or_default();
            async move { (member, self.search_member(state, member, named).await) }
        });
        let mut finds = BTreeMap::new();
        let mut silent_members = Vec::new();
        for (member, answer) in join_all(searches).await {
            let found = answer.unwrap_or_else(|why| {
                silent_members.push(format!("An answer from member {}, which may have newer copies", member.name));
                let refusal = format!("the pools of member {} could not be searched: {why}", member.name);
                SearchResult { refusals: vec![refusal], ..SearchResult::default() }
            });
            finds.insert(member.id, found);
        }
        let unheld = self.search.add_shared(&view, &mut finds).await;
        let mut plan = plan(&self.search.cluster.view(), &finds, request.start);
        if !plan.volumes.is_empty() {
            plan.missing.extend(silent_members);
        }
        // An empty result would suggest that the named pools are empty, and can be formatted.
        let is_unsearched = |node| finds.get(node).is_some_and(|finds: &SearchResult| !finds.refusals.is_empty());
        if plan.volumes.is_empty() && named.keys().any(is_unsearched) {
            return Err(Error::Invalid(format!("not all pools could be searched: {}", plan.notes.join("; "))));
        }
        Ok((plan, unheld))
    }

    fn parse_named_pool(&self, view: &StateView, pool: &Pool) -> Result<(NodeId, NewPool), Error> {
        let invalid = |field: &str, why: String| Error::Invalid(format!("pools.{field}: {why}"));
        let name = PoolName::new(pool.name.as_str()).map_err(|error| invalid("name", error.to_string()))?;
        let kind = PoolKind::from_name(&pool.driver);
        let kind = kind.ok_or_else(|| invalid("driver", format!("there is no driver {:?}", pool.driver)))?;
        if kind.is_shared() && !view.is_shared_pool(&name) {
            return Err(invalid(
                "driver",
                format!("create the shared pool {name} first: it is then searched like all others"),
            ));
        }
        let mut config = pool.config.clone();
        config.retain(|key, _| keys::find(keys::pool::TABLE, key).is_none_or(|entry| entry.local));
        if let Err(wrong) = keys::validate(keys::pool::TABLE, &config, view.feature_level) {
            return Err(invalid("config", wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")));
        }
        let mut members = view.members.values();
        let node = match pool.location.as_str() {
            "" => self.search.cluster.raft_status().me,
            location => {
                let member = members.find(|member| member.name.as_str() == location);
                member.ok_or_else(|| invalid("location", format!("there is no member {location:?}")))?.id
            }
        };
        Ok((node, NewPool { name, kind, config }))
    }

    async fn search_member(
        &self,
        view: &StateView,
        member: &Member,
        named: &[NewPool],
    ) -> Result<SearchResult, PortError> {
        if member.id == self.search.cluster.raft_status().me {
            return Ok(self.search.run(named).await);
        }
        if !view.is_online(member.id) {
            return Err(PortError::Unavailable("it is offline".into()));
        }
        let answer =
            tokio::time::timeout(SEARCH_TIMEOUT, self.peers.post(member.id, SEARCH_ROUTE, &named, MAX_RESPONSE_SIZE))
                .await;
        let answer = answer.map_err(|_| PortError::Unavailable("it took too long".into()))??;
        match answer.status() {
            StatusCode::OK => parse_json(&answer),
            status => Err(PortError::Unavailable(format!("it answered {status}"))),
        }
    }

    /// Recovers what it can. Continues even if the client does not wait.
    ///
    /// # Errors
    /// As for [`Recovery::preview`]; something is missing, and `partial` is not set; or a part has failed.
    pub async fn import(self: Arc<Self>, request: Post) -> Result<Findings, Error> {
        let (done, outcome) = oneshot::channel();
        let recovery = Arc::clone(&self);
        self.supervisor.spawn("recovery", OnPanic::Log, async move {
            let _ = done.send(recovery.import_now(&request).await);
        });
        outcome.await.unwrap_or_else(|_| Err(Error::Failed(vec!["see this member's log".into()])))
    }

    async fn import_now(&self, request: &Post) -> Result<Findings, Error> {
        let _one = self.import_lock.lock().await;
        let (plan, unheld) = self.plan(request).await?;
        let findings = findings(&plan);
        if !findings.missing.is_empty() && !request.partial {
            return Err(Error::Missing(findings.missing));
        }
        for note in &findings.notes {
            tracing::warn!(%note, "recovery");
        }
        for find in &unheld {
            let failed = |why| Error::Failed(vec![format!("volume {} in pool {}: {why}", find.id, find.pool)]);
            self.search.adopt(find).await.map_err(failed)?;
        }
        let failures = execute(&*self.search.cluster, plan.steps).await;
        if failures.is_empty() { Ok(findings) } else { Err(Error::Failed(failures)) }
    }
}
