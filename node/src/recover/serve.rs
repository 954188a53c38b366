//! The HTTP routes that recover instances and volumes from the storage pools after the cluster has lost its state. An
//! unknown volume is one that exists in a pool but not in the cluster state. A named pool is a pool that the request
//! describes, because the cluster does not know it or expects it at another location.
//!
//! Operators call the routes on the unix socket, as `incus admin recover` does. The member that receives such a request
//! calls `SEARCH_ROUTE` on every other member, which then searches its own pools.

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
// `Post` is the body of a request, and `Findings` the body of the response.
use basalt_types::recover::{Findings, Pool, Post};
use bytes::Bytes;
use futures_util::future::join_all;
use http::StatusCode;
use tokio::sync::oneshot;

use super::execute::execute;
use super::plan::{Plan, plan};
use super::search::{NewPool, Search, SearchResult, UnknownVolume};
use crate::peer::client::{PeerClient, parse_json};

/// The route on which a member searches its pools for another member. It is served on the cluster's internal TCP port.
const SEARCH_ROUTE: &str = "/internal/recover";
/// How long another member may search. It may have to mount each volume.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum size of another member's response, in bytes.
const MAX_RESPONSE_SIZE: usize = 512 << 20;

/// Looks for unknown volumes on all members, and adds them to the cluster again.
#[derive(Debug)]
pub struct Recovery {
    pub search: Search,
    pub peers: Arc<PeerClient>,
    pub supervisor: Supervisor,
    /// Allows only one recovery at a time.
    pub import_lock: tokio::sync::Mutex<()>,
}

/// Why a recovery has failed, entirely or in part.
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

type FindingsResponse = (StatusCode, Json<Envelope<Findings>>);

fn to_response(outcome: Result<Findings, Error>) -> FindingsResponse {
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
    async fn validate(State(recovery): State<Arc<Recovery>>, body: Bytes) -> FindingsResponse {
        to_response(match parse_request(&body) {
            Ok(request) => recovery.preview(&request).await,
            Err(error) => Err(error),
        })
    }
    async fn import(State(recovery): State<Arc<Recovery>>, body: Bytes) -> FindingsResponse {
        to_response(match parse_request(&body) {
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
    async fn search(
        State(recovery): State<Arc<Recovery>>,
        Json(named_pools): Json<Vec<NewPool>>,
    ) -> Json<SearchResult> {
        Json(recovery.search.run(&named_pools).await)
    }
    Router::new().route(SEARCH_ROUTE, post(search)).with_state(recovery)
}

fn parse_request(body: &[u8]) -> Result<Post, Error> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body).map_err(|error| Error::Invalid(format!("body: {error}")))
}

fn findings(plan: &Plan) -> Findings {
    let missing = plan.missing_prerequisites.iter().cloned().collect();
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

    /// Searches the pools of all members, and plans the recovery of their volumes. Also returns the unknown volumes in
    /// shared pools that no member holds, that is, for which no member has claimed write access.
    async fn plan(&self, request: &Post) -> Result<(Plan, Vec<UnknownVolume>), Error> {
        let view = self.search.cluster.linearizable().await;
        let view = view.map_err(|error| Error::Unavailable(error.to_string()))?;
        if !view.is_initialised() {
            return Err(Error::Unavailable("this host is not part of a cluster: run `basalt init` first".into()));
        }
        let mut named_pools: BTreeMap<NodeId, Vec<NewPool>> = BTreeMap::new();
        // Clients also list the pools that the cluster already has, with an empty driver.
        for pool in request.pools.iter().filter(|pool| !pool.driver.is_empty()) {
            let (node, pool) = self.parse_named_pool(&view, pool)?;
            named_pools.entry(node).or_default().push(pool);
        }
        let state = &view;
        let searches = view.members.values().map(|member| {
            let named_pools = named_pools.get(&member.id).map(Vec::as_slice).unwrap_or_default();
            async move { (member, self.search_member(state, member, named_pools).await) }
        });
        let mut search_results = BTreeMap::new();
        let mut missing_answers = Vec::new();
        for (member, result) in join_all(searches).await {
            let search_result = result.unwrap_or_else(|why| {
                missing_answers.push(format!("An answer from member {}, which may have newer copies", member.name));
                let refusal = format!("the pools of member {} could not be searched: {why}", member.name);
                SearchResult { refusals: vec![refusal], ..SearchResult::default() }
            });
            search_results.insert(member.id, search_result);
        }
        let unheld_volumes = self.search.add_unheld_shared_volumes(&view, &mut search_results).await;
        let mut plan = plan(&self.search.cluster.view(), &search_results, request.start);
        if !plan.volumes.is_empty() {
            plan.missing_prerequisites.extend(missing_answers);
        }
        // Fail if nothing was found and a named pool may not have been searched. An empty result would suggest to the
        // operator that the named pools are empty and can be formatted.
        let is_unsearched =
            |node| search_results.get(node).is_some_and(|result: &SearchResult| !result.refusals.is_empty());
        if plan.volumes.is_empty() && named_pools.keys().any(is_unsearched) {
            return Err(Error::Invalid(format!("not all pools could be searched: {}", plan.notes.join("; "))));
        }
        Ok((plan, unheld_volumes))
    }

    fn parse_named_pool(&self, view: &StateView, pool: &Pool) -> Result<(NodeId, NewPool), Error> {
        let invalid_field = |field: &str, why: String| Error::Invalid(format!("pools.{field}: {why}"));
        let name = PoolName::new(pool.name.as_str()).map_err(|error| invalid_field("name", error.to_string()))?;
        let kind = PoolKind::from_name(&pool.driver);
        let kind = kind.ok_or_else(|| invalid_field("driver", format!("there is no driver {:?}", pool.driver)))?;
        if kind.is_shared() && !view.is_shared_pool(&name) {
            return Err(invalid_field(
                "driver",
                format!("create the shared pool {name} first: it is then searched like all others"),
            ));
        }
        let mut config = pool.config.clone();
        // Drop the known keys that are not member-specific.
        config.retain(|key, _| keys::find(keys::pool::TABLE, key).is_none_or(|entry| entry.is_member_specific));
        if let Err(errors) = keys::validate(keys::pool::TABLE, &config, view.feature_level) {
            return Err(invalid_field("config", errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")));
        }
        let mut members = view.members.values();
        let node = match pool.location.as_str() {
            "" => self.search.cluster.raft_status().local_id,
            location => {
                let member = members.find(|member| member.name.as_str() == location);
                member.ok_or_else(|| invalid_field("location", format!("there is no member {location:?}")))?.id
            }
        };
        Ok((node, NewPool { name, kind, config }))
    }

    async fn search_member(
        &self,
        view: &StateView,
        member: &Member,
        named_pools: &[NewPool],
    ) -> Result<SearchResult, PortError> {
        if member.id == self.search.cluster.raft_status().local_id {
            return Ok(self.search.run(named_pools).await);
        }
        if !view.is_online(member.id) {
            return Err(PortError::Unavailable("it is offline".into()));
        }
        let response = tokio::time::timeout(
            SEARCH_TIMEOUT,
            self.peers.post(member.id, SEARCH_ROUTE, &named_pools, MAX_RESPONSE_SIZE),
        )
        .await;
        let response = response.map_err(|_| PortError::Unavailable("it took too long".into()))??;
        match response.status() {
            StatusCode::OK => parse_json(&response),
            status => Err(PortError::Unavailable(format!("it answered {status}"))),
        }
    }

    /// Recovers the unknown volumes. The recovery continues even if the client disconnects.
    ///
    /// # Errors
    /// As for [`Recovery::preview`]; a prerequisite is missing and the request does not set `partial`; or a step has
    /// failed.
    pub async fn import(self: Arc<Self>, request: Post) -> Result<Findings, Error> {
        let (result_sender, result_receiver) = oneshot::channel();
        let recovery = Arc::clone(&self);
        self.supervisor.spawn("recovery", OnPanic::Log, async move {
            let _ = result_sender.send(recovery.run_import(&request).await);
        });
        result_receiver.await.unwrap_or_else(|_| Err(Error::Failed(vec!["see this member's log".into()])))
    }

    async fn run_import(&self, request: &Post) -> Result<Findings, Error> {
        let _import_guard = self.import_lock.lock().await;
        let (plan, unheld_volumes) = self.plan(request).await?;
        let findings = findings(&plan);
        if !findings.missing.is_empty() && !request.partial {
            return Err(Error::Missing(findings.missing));
        }
        for note in &findings.notes {
            tracing::warn!(%note, "recovery");
        }
        // `adopt` claims a volume in a shared pool for this member. Without the claim, the agent would treat the
        // recovered volume as not yet created.
        for volume in &unheld_volumes {
            let adoption_error =
                |why| Error::Failed(vec![format!("volume {} in pool {}: {why}", volume.id, volume.pool)]);
            self.search.adopt(volume).await.map_err(adoption_error)?;
        }
        let failures = execute(&*self.search.cluster, plan.steps).await;
        if failures.is_empty() { Ok(findings) } else { Err(Error::Failed(failures)) }
    }
}
