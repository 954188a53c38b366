//! Tracks the health of members. The leader keeps in memory each member's heartbeats and the results of its own calls
//! to the member. Here, a call is a probe of the member's cluster port or API port.
//!
//! A member is healthy when others can use it: its heartbeats arrive, and its cluster port answers. An unhealthy member
//! is not necessarily dead: it is marked offline and gets no new instances, but its guests may still run. If its
//! heartbeats arrive but calls to it fail, a warning names the address that does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_migration::lease;
use basalt_model::access::login::LoginCommand;
use basalt_model::command::{AccessCommand, IdentityCommand, MemberCommand};
use basalt_model::decision::warning;
use basalt_model::level::LEVEL_11;
use basalt_model::member::{self, Health, Member};
use basalt_model::port::{Liveness, Load};
use basalt_model::{Cluster, Command, NodeId, StateView, Timestamp, WarningId, keys};
use basalt_runtime::clock::Clock;
use parking_lot::Mutex;

use crate::{Controller, Wake};

/// Time between two passes.
const PERIOD: Duration = Duration::from_secs(1);
/// The shortest interval between two heartbeats of a member.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between heartbeats grows by one second for each multiple of this number of members. That limits the
/// heartbeats per second: each takes about 0.15 ms of the leader's CPU time.
const BEATS_PER_SECOND: usize = 300;
/// Minimum number of heartbeats during a lease, if their interval is longer than [`HEARTBEAT_INTERVAL`].
const BEATS_PER_LEASE: u32 = 6;

/// A TCP port of a member that the leader calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Cluster,
    Api,
}

impl Port {
    /// All ports.
    pub const ALL: [Port; 2] = [Port::Cluster, Port::Api];

    fn address(self, member: &Member) -> &str {
        match self {
            Port::Cluster => &member.announced.cluster_address,
            Port::Api => &member.announced.api_address,
        }
    }
}

/// Last heartbeats and calls, by member.
#[derive(Debug, Default)]
pub struct Heartbeats(Mutex<Observations>);

#[derive(Debug, Default)]
struct Observations {
    /// Arrival time and reported load of each member's last heartbeat.
    last_heartbeats: BTreeMap<NodeId, (Instant, Load)>,
    /// When the leader began to expect heartbeats of each member: at the start of its term, or when the member joined.
    expected_since: BTreeMap<NodeId, Instant>,
    /// When the calls to a port began to fail; `None` if the last call was answered.
    calls_failing_since: BTreeMap<(NodeId, Port), Option<Instant>>,
    /// Members whose release is below the feature level of the cluster.
    outdated_members: BTreeSet<NodeId>,
    leading_since: Option<Instant>,
    /// The amount by which [`heartbeat_interval`] exceeds [`HEARTBEAT_INTERVAL`]. It is subtracted from the age of the
    /// last heartbeat, so that the scheduler does not mistake the longer interval for missed heartbeats.
    extra_heartbeat_interval: Duration,
}

impl Heartbeats {
    /// Stores a heartbeat.
    pub fn record(&self, node: NodeId, load: Load) {
        self.0.lock().last_heartbeats.insert(node, (Instant::now(), load));
    }

    /// Stores whether a call to a member was answered.
    pub fn record_call(&self, node: NodeId, port: Port, is_answered: bool) {
        let mut observations = self.0.lock();
        let failing_since = observations.calls_failing_since.entry((node, port)).or_default();
        *failing_since = if is_answered { None } else { failing_since.or_else(|| Some(Instant::now())) };
    }

    /// Stores whether the release of a member is below the feature level of the cluster.
    pub fn set_outdated(&self, node: NodeId, is_outdated: bool) {
        if is_outdated {
            self.0.lock().outdated_members.insert(node);
        } else {
            self.0.lock().outdated_members.remove(&node);
        }
    }

    /// How long calls to a port have failed: zero if the last call was answered, `None` before the first call.
    pub fn call_failure_duration(&self, node: NodeId, port: Port) -> Option<Duration> {
        let failing_since = *self.0.lock().calls_failing_since.get(&(node, port))?;
        Some(failing_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    /// Whether the member has sent a heartbeat since this leadership began.
    pub fn has_heartbeat(&self, node: NodeId) -> bool {
        self.0.lock().last_heartbeats.contains_key(&node)
    }

    /// Whether a heartbeat of the member has arrived after `time`.
    pub fn has_heartbeat_since(&self, node: NodeId, time: Instant) -> bool {
        self.0.lock().last_heartbeats.get(&node).is_some_and(|(received_at, _)| *received_at > time)
    }

    /// How long this member has been the leader; `None` if it is not the leader.
    pub fn leading_for(&self) -> Option<Duration> {
        self.0.lock().leading_since.map(|since| since.elapsed())
    }

    /// Records whether this member leads. Heartbeats of an earlier leadership do not count in a new one.
    fn set_leading(&self, is_leading: bool) {
        let mut observations = self.0.lock();
        if is_leading && observations.leading_since.is_none() {
            *observations = Observations { leading_since: Some(Instant::now()), ..Observations::default() };
        } else if !is_leading {
            observations.leading_since = None;
        }
    }

    /// Returns the time since the member's last heartbeat. Without a heartbeat, the time counts from the first call of
    /// this method for the member.
    pub(super) fn time_since_heartbeat(&self, node: NodeId) -> Duration {
        let mut observations = self.0.lock();
        let expected_since = *observations.expected_since.entry(node).or_insert_with(Instant::now);
        observations.last_heartbeats.get(&node).map_or(expected_since, |(received_at, _)| *received_at).elapsed()
    }
}

/// How long a leader waits for a member's first heartbeat. Until then, the member's load is unknown. Afterwards, the
/// member is reported as having missed its heartbeats.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

impl Liveness for Heartbeats {
    fn load(&self, node: NodeId) -> Option<Load> {
        let observations = self.0.lock();
        match observations.last_heartbeats.get(&node) {
            Some((received_at, load)) => Some(Load {
                heartbeat_age: received_at.elapsed().saturating_sub(observations.extra_heartbeat_interval),
                ..load.clone()
            }),
            None => {
                let silence = observations.expected_since.get(&node)?.elapsed();
                // Doubling makes the age exceed the 4 seconds above which the scheduler does not choose a member.
                (silence > FIRST_HEARTBEAT_TIMEOUT).then(|| Load { heartbeat_age: silence * 2, ..Load::default() })
            }
        }
    }
}

/// Records which members are online, and removes expired tokens.
#[derive(Debug)]
pub struct MemberHealth {
    pub cluster: Arc<dyn Cluster>,
    pub heartbeats: Arc<Heartbeats>,
    pub clock: Clock,
}

#[async_trait]
impl Controller for MemberHealth {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        self.heartbeats.set_leading(true);
        self.heartbeats.0.lock().extra_heartbeat_interval = heartbeat_interval(view) - HEARTBEAT_INTERVAL;
        self.update_health(view).await;
        self.update_warnings(view).await;
        self.remove_expired_tokens(view).await;
        Wake::after(PERIOD)
    }

    fn reset_as_follower(&mut self) {
        self.heartbeats.set_leading(false);
    }
}

impl MemberHealth {
    async fn update_health(&self, view: &StateView) {
        for member in view.members.values() {
            let contact = self.contact(member.id);
            let Some(health) = new_health(member, &contact, offline_threshold(view), &self.clock) else { continue };
            tracing::info!(member = %member.name, ?health, ?contact, "health changed");
            let command = MemberCommand::SetHealth { id: member.id, health };
            if let Err(error) = self.cluster.propose(Command::Member(command)).await {
                tracing::warn!(%error, "cannot record a health change; trying again");
            }
        }
    }

    fn contact(&self, node: NodeId) -> Contact {
        Contact {
            time_since_heartbeat: self.heartbeats.time_since_heartbeat(node),
            has_heartbeat: self.heartbeats.has_heartbeat(node),
            call_failure_durations: Port::ALL.map(|port| self.heartbeats.call_failure_duration(node, port)),
        }
    }

    /// Warns of members whose heartbeats arrive, but which cannot be called, and of those that run an outdated release.
    async fn update_warnings(&self, view: &StateView) {
        let Some(local_member) = view.members.get(&self.cluster.raft_status().local_id) else {
            return;
        };
        let unreachable_warning = |member: &Member| {
            if self.heartbeats.0.lock().outdated_members.contains(&member.id) {
                let message = format!(
                    "Member {} runs a release below the cluster's feature level {}, and is refused: upgrade it",
                    member.name, view.feature_level
                );
                return Some((member.unreachable_warning_cause(), message));
            }
            let message =
                describe_one_way_failure(local_member, member, &self.contact(member.id), offline_threshold(view))?;
            Some((member.unreachable_warning_cause(), message))
        };
        let warnings = view.members.values().filter_map(unreachable_warning).collect();
        let new_warning_id = || WarningId(uuid::Uuid::new_v4());
        for command in
            warning::update_commands(view, &warnings, member::is_unreachable_warning, self.clock.now(), new_warning_id)
        {
            if let Err(error) = self.cluster.propose(Command::Warning(command)).await {
                tracing::debug!(%error, "cannot record a warning yet");
            }
        }
    }

    /// Removes expired tokens and logins. Also sets an expiry on the tokens that have none.
    async fn remove_expired_tokens(&self, view: &StateView) {
        let now = self.clock.now();
        if view.feature_level >= LEVEL_11 && view.tokens.values().any(|token| token.expires_at == Timestamp::NEVER) {
            let expires_at = now.plus_secs(keys::cluster::CORE_REMOTE_TOKEN_EXPIRY.of(&view.config));
            if let Err(error) =
                self.cluster.propose(Command::Identity(IdentityCommand::SetMissingTokenExpiry { expires_at })).await
            {
                tracing::debug!(%error, "cannot give an expiry to the tokens that have none yet");
            }
        }
        let has_expired_tokens = view.tokens.values().any(|token| token.has_expired(now));
        let drop_tokens = has_expired_tokens.then_some(Command::Identity(IdentityCommand::DropExpired { at: now }));
        let drop_logins = view.access.logins.has_expired_entries(now).then_some(LoginCommand::DropExpired { at: now });
        for command in
            drop_tokens.into_iter().chain(drop_logins.map(|command| Command::Access(AccessCommand::Login(command))))
        {
            if let Err(error) = self.cluster.propose(command).await {
                tracing::debug!(%error, "cannot remove expired tokens and logins yet");
            }
        }
    }
}

/// How long a member may be silent before it counts as offline.
pub fn offline_threshold(view: &StateView) -> Duration {
    Duration::from_secs(keys::cluster::OFFLINE_THRESHOLD.of(&view.config))
}

/// The interval between the heartbeats of a member that does not vote: a multiple of [`HEARTBEAT_INTERVAL`].
pub fn heartbeat_interval(view: &StateView) -> Duration {
    let max_interval = lease::rules::lease_length(offline_threshold(view)) / BEATS_PER_LEASE;
    Duration::from_secs(max_interval.as_secs().min((view.members.len() / BEATS_PER_SECOND) as u64))
        .max(HEARTBEAT_INTERVAL)
}

/// Contact between the leader and a member.
#[derive(Debug)]
struct Contact {
    /// Time since the last heartbeat.
    time_since_heartbeat: Duration,
    has_heartbeat: bool,
    /// See [`Heartbeats::call_failure_duration`], in the order of [`Port::ALL`].
    call_failure_durations: [Option<Duration>; 2],
}

/// Returns the health to record, if it changed. A member is online again only after a heartbeat within half the
/// threshold, and an answer on its cluster port. The API port does not count, because members do not call it.
fn new_health(member: &Member, contact: &Contact, threshold: Duration, clock: &Clock) -> Option<Health> {
    let [cluster_port_outage, _] = contact.call_failure_durations;
    let outage = if contact.time_since_heartbeat > threshold {
        contact.time_since_heartbeat
    } else {
        cluster_port_outage.unwrap_or_default()
    };
    let is_lost = outage > threshold;
    let is_back = contact.has_heartbeat
        && contact.time_since_heartbeat < threshold / 2
        && cluster_port_outage == Some(Duration::ZERO);
    match member.health {
        Health::Online if is_lost => {
            let outage = u64::try_from(outage.as_micros()).unwrap_or(u64::MAX);
            Some(Health::Offline { since: Timestamp(clock.now().0.saturating_sub(outage)) })
        }
        Health::Offline { .. } if is_back => Some(Health::Online),
        Health::Online | Health::Offline { .. } => None,
    }
}

/// Returns a warning message if the member's heartbeats arrive but the leader cannot reach one of its ports.
fn describe_one_way_failure(
    leader: &Member,
    member: &Member,
    contact: &Contact,
    threshold: Duration,
) -> Option<String> {
    let blocked_ports = Port::ALL
        .into_iter()
        .zip(contact.call_failure_durations)
        .filter(|(_, time)| time.is_some_and(|t| t > threshold));
    let blocked_addresses: Vec<&str> = blocked_ports.map(|(port, _)| port.address(member)).collect();
    let is_one_way =
        !blocked_addresses.is_empty() && contact.has_heartbeat && contact.time_since_heartbeat <= threshold;
    is_one_way.then(|| format!("{} cannot reach {}; heartbeats arrive", leader.name, blocked_addresses.join(" and ")))
}

#[cfg(test)]
mod tests {
    use basalt_model::{ClusterState, Version, testing};
    use basalt_raft::testing::LocalCluster;

    use super::*;

    const NODE: NodeId = NodeId(2);

    #[test]
    fn a_member_that_has_just_joined_is_not_silent() {
        let heartbeats = Heartbeats::default();
        heartbeats.set_leading(true);
        std::thread::sleep(Duration::from_millis(30));
        assert!(heartbeats.time_since_heartbeat(NODE) < Duration::from_millis(20), "listening began just now");
        assert!(heartbeats.load(NODE).is_none(), "unknown, which is neither there nor gone");
    }

    #[test]
    fn a_member_is_healthy_when_both_directions_work() {
        const LIMIT: Duration = Duration::from_secs(20);
        let zero = Duration::ZERO;
        let long = LIMIT * 2;
        let contact = |silence, cluster, api| Contact {
            time_since_heartbeat: silence,
            has_heartbeat: true,
            call_failure_durations: [cluster, api],
        };
        let me = testing::member(NodeId(1), "node1");
        let online = testing::member(NODE, "node2");
        let offline = Member { health: Health::Offline { since: Timestamp(1) }, ..online.clone() };
        let clock = Clock::default();
        let cluster = "127.0.0.2:8444";
        let api = "127.0.0.2:8443";
        let message = |what: &str| Some(format!("node1 cannot reach {what}; heartbeats arrive"));
        for (contact, usable, warning) in [
            (contact(zero, Some(zero), Some(zero)), true, None),
            (contact(zero, Some(zero), Some(long)), true, message(api)),
            (contact(zero, Some(long), Some(zero)), false, message(cluster)),
            (contact(zero, Some(long), Some(long)), false, message(&format!("{cluster} and {api}"))),
            (contact(long, Some(long), Some(long)), false, None),
            (contact(long, Some(zero), Some(zero)), false, None),
        ] {
            assert_eq!(new_health(&online, &contact, LIMIT, &clock).is_some(), !usable, "{contact:?}");
            assert_eq!(new_health(&offline, &contact, LIMIT, &clock).is_some(), usable, "{contact:?}");
            assert_eq!(describe_one_way_failure(&me, &online, &contact, LIMIT), warning);
        }
        let unknown = contact(zero, None, None);
        assert!(new_health(&online, &unknown, LIMIT, &clock).is_none(), "a new leader has not called it yet");
        assert!(new_health(&offline, &unknown, LIMIT, &clock).is_none());
    }

    #[test]
    fn a_member_is_offline_since_its_last_heartbeat() {
        let clock = Clock::default();
        let silence = Duration::from_secs(30);
        let contact = Contact {
            time_since_heartbeat: silence,
            has_heartbeat: true,
            call_failure_durations: [Some(silence * 2), None],
        };
        let found = new_health(&testing::member(NODE, "node2"), &contact, silence / 2, &clock);
        let Some(Health::Offline { since }) = found else { panic!("{found:?}") };
        assert!(since.plus_secs(30) < clock.now() && since.plus_secs(60) > clock.now(), "{since:?}");
    }

    fn cluster(members: u64, threshold: &str) -> StateView {
        let members = (1..=members).map(|id| (NodeId(id), testing::member(NodeId(id), &format!("node{id}")))).collect();
        let config = testing::map(&[("cluster.offline_threshold", threshold)]);
        StateView::new(Version(1), Arc::new(ClusterState { members, config, ..ClusterState::default() }))
    }

    #[test]
    fn the_interval_grows_with_the_cluster_as_far_as_the_lease_allows() {
        let sizes = [(3, "20"), (599, "20"), (600, "20"), (1000, "20"), (3000, "600"), (1000, "12"), (1000, "11")];
        assert_eq!(
            sizes.map(|(members, limit)| heartbeat_interval(&cluster(members, limit)).as_secs()),
            [1, 1, 2, 3, 3, 2, 1]
        );
    }

    #[tokio::test]
    async fn a_longer_interval_does_not_count_as_silence() {
        let heartbeats = Arc::<Heartbeats>::default();
        let clock = Clock::default();
        let mut health = MemberHealth { cluster: LocalCluster::initialised_with(testing::init()), heartbeats, clock };
        for (members, age) in [(3, 5), (1000, 3)] {
            health.run_pass(&cluster(members, "20")).await;
            health
                .heartbeats
                .0
                .lock()
                .last_heartbeats
                .insert(NODE, (Instant::now() - Duration::from_secs(5), Load::default()));
            assert_eq!(health.heartbeats.load(NODE).unwrap().heartbeat_age.as_secs(), age);
        }
    }

    #[test]
    fn a_new_leadership_knows_nothing_of_the_old_one() {
        let heartbeats = Heartbeats::default();
        heartbeats.set_leading(true);
        heartbeats.record(NODE, Load::default());
        assert!(heartbeats.has_heartbeat(NODE));
        heartbeats.set_leading(false);
        heartbeats.set_leading(true);
        assert!(!heartbeats.has_heartbeat(NODE));
    }
}
