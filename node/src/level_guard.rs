//! Keeps a member from starting its agent, controllers and API ("holds it back") while the feature level of its cluster
//! is below 10, the level of release 0.1.0. The feature level is the version of the replicated state's rules that all
//! members support, and all other code relies on level 10.
//!
//! Until the level rises, the member runs Raft and announces its own level. It also renews and grants leases, because
//! running guests with failover are killed when their member's lease ends.
//!
//! **Invariants.** Every decision uses the local copy of the state, as older members may be unable to replicate with
//! this member. The member stores nothing that release 0.1.0 cannot read, so it can still be downgraded to that
//! release.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use basalt_api::Origin;
use basalt_controller::failover::{self, Failover};
use basalt_controller::{Controller, Wake};
use basalt_model::command::MemberCommand;
use basalt_model::level::{FEATURE_LEVEL, LEVEL_9, LEVEL_10};
use basalt_model::member::Announcement;
use basalt_model::{Cluster, Command, NodeId, StateView};
use basalt_types::envelope::Envelope;
use http::{Method, StatusCode};
use tokio::time::{Instant, timeout, timeout_at};

/// How long a request waits for the level to rise: enough for an election and two commits.
const RISE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two attempts to announce this member's level.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Whether this member has to wait for the level to rise. A host that is not a member in its copy of the state never
/// waits: it has no cluster yet, or it has just joined and is replaying the log, which begins at the earlier levels.
fn is_held_back(cluster: &dyn Cluster, view: &StateView) -> bool {
    view.feature_level < LEVEL_10 && view.members.contains_key(&cluster.raft_status().local_id)
}

async fn wait_for_rise(cluster: &dyn Cluster) {
    let mut view = cluster.view();
    while is_held_back(cluster, &view) {
        view = cluster.changed_since(view.version).await;
    }
}

/// Runs `task` as soon as this member is not held back.
pub(crate) async fn run_after_level_rise(cluster: Arc<dyn Cluster>, task: impl Future<Output = ()>) {
    wait_for_rise(&*cluster).await;
    task.await;
}

/// Announces this member's level, and logs why it waits. Returns as soon as the member is not held back.
pub(crate) async fn announce_while_held_back(cluster: &dyn Cluster) {
    let id = cluster.raft_status().local_id;
    let mut last_logged_message = String::new();
    loop {
        let view = cluster.view();
        if !is_held_back(cluster, &view) {
            return;
        }
        let message = explanation(view.feature_level, &outdated_member_names(&view, id));
        if message != last_logged_message {
            tracing::warn!("{message}");
            last_logged_message = message;
        }
        if let Some(member) = view.members.get(&id)
            && member.announced.feature_level != FEATURE_LEVEL
        {
            // Keep the other fields as announced: the cluster's level may not allow their current values.
            let version = env!("CARGO_PKG_VERSION").to_owned();
            let announcement =
                Box::new(Announcement { version, feature_level: FEATURE_LEVEL, ..member.announced.clone() });
            if let Err(error) = cluster.propose(Command::Member(MemberCommand::Announce { id, announcement })).await {
                tracing::debug!(%error, "cannot announce the feature level yet");
            }
        }
        if timeout(RETRY_INTERVAL, wait_for_rise(cluster)).await.is_ok() {
            tracing::info!(level = cluster.view().feature_level, "the feature level has risen: this member starts");
        }
    }
}

/// Returns the names of the other members that keep the level from rising.
fn outdated_member_names(view: &StateView, local_member: NodeId) -> Vec<&str> {
    let outdated_members =
        view.members.values().filter(|member| member.id != local_member && member.announced.feature_level < LEVEL_10);
    outdated_members.map(|member| member.name.as_str()).collect()
}

fn explanation(level: u32, outdated_members: &[&str]) -> String {
    let reason = format!("the cluster has feature level {level}, and this release needs level {LEVEL_10}");
    if outdated_members.is_empty() {
        return format!("{reason}: the level rises as soon as a majority of the voters is running");
    }
    format!(
        "{reason}. Not upgraded, as far as this member knows: {}. Guests keep running, but this member does not manage \
         them. Upgrade through release 0.1.0 one member at a time, starting with this one, or upgrade all members at \
         once. Remove a member that is lost with `basalt cluster remove --force NAME`",
        outdated_members.join(", ")
    )
}

/// Refuses requests while this member is held back.
#[derive(Debug, Clone)]
pub(crate) struct RequestGuard {
    cluster: Arc<dyn Cluster>,
    started_at: Instant,
}

impl RequestGuard {
    pub(crate) fn new(cluster: Arc<dyn Cluster>) -> Self {
        RequestGuard { cluster, started_at: Instant::now() }
    }

    pub(crate) fn protect(&self, routes: Router) -> Router {
        routes.layer(middleware::from_fn_with_state(self.clone(), admit))
    }
}

async fn admit(State(guard): State<RequestGuard>, request: Request, next: Next) -> Response {
    let cluster = &*guard.cluster;
    if !is_held_back(cluster, &cluster.view()) || is_exempt(&request) {
        return next.run(request).await;
    }
    let local_member = cluster.raft_status().local_id;
    // If no member is outdated, the level is about to rise, and every request waits for that. Otherwise requests wait
    // only just after the start, when the members that seem outdated may have been upgraded together with this one.
    let waiting_since =
        if outdated_member_names(&cluster.view(), local_member).is_empty() { Instant::now() } else { guard.started_at };
    if timeout_at(waiting_since + RISE_TIMEOUT, wait_for_rise(cluster)).await.is_ok() {
        return next.run(request).await;
    }
    let view = cluster.view();
    let mut outdated_members = outdated_member_names(&view, local_member);
    // Hide the members' names from callers on the network, who are not authenticated yet.
    if !outdated_members.is_empty() && !matches!(request.extensions().get::<Origin>(), Some(Origin::Unix { .. })) {
        outdated_members = vec!["the members that its log names"];
    }
    let status = StatusCode::SERVICE_UNAVAILABLE;
    (status, Json(Envelope::<()>::error(status.as_u16(), explanation(view.feature_level, &outdated_members))))
        .into_response()
}

/// Whether the request is served even while this member is held back: it stops basaltd or removes a member. Removal
/// must be possible because a lost member would keep the level low for ever, for example after an old state backup was
/// restored.
fn is_exempt(request: &Request) -> bool {
    let path = request.uri().path();
    path == "/internal/shutdown" || request.method() == Method::DELETE && path.starts_with("/1.0/cluster/members/")
}

/// Wraps the failover controller. While this member is held back, the controller grants leases and decides no
/// failovers. A leader grants leases only after it has committed the beginning of a round (a numbered series of
/// failover decisions), so rounds are begun even then.
#[derive(Debug)]
pub(crate) struct LevelGuardedFailover(pub(crate) Failover);

#[async_trait]
impl Controller for LevelGuardedFailover {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        if view.feature_level >= LEVEL_10 {
            return self.0.run_pass(view).await;
        }
        // Lower levels have no leases.
        if view.feature_level >= LEVEL_9 {
            self.0.begin_round_if_due().await;
        }
        Wake::after(failover::PERIOD)
    }

    fn on_leadership(&mut self, term: u64) {
        self.0.on_leadership(term);
    }

    fn reset_as_follower(&mut self) {
        self.0.reset_as_follower();
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use basalt_model::command::ClusterCommand;
    use basalt_model::{ClusterState, testing};
    use basalt_raft::testing::LocalCluster;
    use tower::ServiceExt;

    use super::*;

    /// A cluster whose only member has announced level 2.
    fn old_cluster() -> Arc<LocalCluster> {
        let mut init = testing::init();
        init.member.announced.feature_level = 2;
        LocalCluster::initialised_with(init)
    }

    async fn send(guard: &RequestGuard, request: http::request::Builder) -> (StatusCode, String) {
        let routes = guard.protect(Router::new().fallback(async || "served"));
        let response = routes.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_until_the_announcement_has_raised_the_level() {
        let cluster = old_cluster();
        let guard = RequestGuard::new(cluster.clone());
        tokio::time::sleep(RISE_TIMEOUT * 2).await;
        let raise = Command::Cluster(ClusterCommand::RaiseFeatureLevel { level: FEATURE_LEVEL });
        let leader = async {
            tokio::time::sleep(RISE_TIMEOUT / 2).await;
            // Apply refuses this unless the member has announced the level.
            cluster.apply(&raise).unwrap();
        };
        let (response, (), ()) =
            tokio::join!(send(&guard, http::Request::get("/1.0")), announce_while_held_back(&*cluster), leader);
        assert_eq!(response, (StatusCode::OK, "served".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_member_is_named_and_can_be_removed() {
        let cluster = old_cluster();
        let view = cluster.view();
        let mut state = ClusterState::clone(&view);
        let mut old = testing::member(NodeId(2), "node2");
        old.announced.feature_level = 2;
        state.members.insert(old.id, old);
        // Makes `cluster.view()` return the modified state.
        cluster.set_outdated_view(Some(StateView::new(view.version, Arc::new(state))));
        let guard = RequestGuard::new(cluster);

        let (status, text) =
            send(&guard, http::Request::get("/1.0").extension(Origin::Unix { user: "root".into() })).await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        for part in ["feature level 2", "node2", "0.1.0", "all members"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let (_, text) = send(&guard, http::Request::get("/1.0")).await;
        assert!(text.contains("0.1.0") && !text.contains("node2"), "{text}");
        let (status, _) = send(&guard, http::Request::delete("/1.0/cluster/members/node2?force=1")).await;
        assert_eq!(status, StatusCode::OK);
    }

    #[tokio::test]
    async fn a_host_without_a_cluster_and_a_cluster_of_level_10_are_served() {
        let mut init = testing::init();
        init.member.announced.feature_level = LEVEL_10;
        for cluster in [LocalCluster::new(NodeId::default()), LocalCluster::initialised_with(init)] {
            announce_while_held_back(&*cluster).await;
            let (status, _) = send(&RequestGuard::new(cluster), http::Request::get("/1.0")).await;
            assert_eq!(status, StatusCode::OK);
        }
    }
}
