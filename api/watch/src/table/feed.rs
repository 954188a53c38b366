//! The task that keeps the live table of instances current while there is a listener. It renders the rows from the
//! replicated state and from the members' samples, and publishes each version of the table as a frame.
//!
//! Each row includes verdicts, which rate how well failover, standby copies and backups protect the instance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::member::Member;
use basalt_model::port::RaftStatus;
use basalt_model::{InstanceId, ProjectName, StateView, Table};
use basalt_port::clock;
use basalt_service::Service;
use basalt_service::protection::{ProtectionAssessor, StandbyCopyAges, is_cut_off_from_quorum, standby_age};
use basalt_service::render::LiveStates;
use basalt_types::protection::Level;
use basalt_types::watch::{Row, Usage};
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{difference, row};

/// Shortest time between two frames.
const MIN_FRAME_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the members are asked for their samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Shorter sampling interval, used while a newly started guest has no address.
const STARTUP_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after the start of a guest for which `STARTUP_SAMPLE_INTERVAL` applies.
const STARTUP_PERIOD: Duration = Duration::from_secs(30);
/// `STARTUP_SAMPLE_INTERVAL` is extended to this multiple of the time that it took to gather the last samples, if that
/// is longer. This limits the load in a large cluster.
const STARTUP_BACKOFF_FACTOR: u32 = 50;
/// Interval at which the contact with the leader is checked. Polling is needed because losing contact does not change
/// the state.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The table at one moment. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Frame {
    /// A row that has not changed keeps its allocation.
    pub(super) rows: Table<InstanceId, Arc<(ProjectName, Row)>>,
    /// The resource usage of the instances that run or have a standby copy.
    pub(super) usage: Arc<Vec<(InstanceId, Usage)>>,
}

/// What the members have reported about their guests and standby copies.
struct Samples {
    live_states: LiveStates,
    standby_copy_ages: StandbyCopyAges,
    /// Time that it took to gather the samples.
    gather_time: Duration,
}

async fn gather_samples(service: &Service) -> Samples {
    let telemetry = &service.ports.telemetry;
    let started_at = Instant::now();
    let (live_states, copies) = tokio::join!(telemetry.live_states(), telemetry.standby_copies());
    Samples { live_states, standby_copy_ages: copies, gather_time: started_at.elapsed() }
}

/// Publishes frames until nobody receives them.
pub(super) async fn run(service: Arc<Service>, frames: watch::Sender<Option<Frame>>) {
    let samples = gather_samples(&service).await;
    let mut feed = Feed::new(service.latest_view(), &service.tasks.cluster.raft_status(), &samples);
    drop(samples);
    frames.send_replace(Some(feed.frame.clone()));
    let mut next_frame_at = Instant::now() + MIN_FRAME_INTERVAL;
    let mut pending_samples: Option<BoxFuture<'_, Samples>> = None;
    let mut contact_check = tokio::time::interval(CONTACT_CHECK_INTERVAL);
    contact_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let version = feed.view.version;
        let has_unsent_samples = feed.has_unsent_changes;
        let next_change = async {
            sleep_until(next_frame_at).await;
            if !has_unsent_samples {
                service.tasks.cluster.changed_since(version).await;
            }
        };
        // Every arm is cancel-safe. A member that is slow to report does not delay the changes of the state.
        tokio::select! {
            () = frames.closed() => return,
            () = sleep_until(feed.samples_due()), if pending_samples.is_none() => pending_samples = Some(Box::pin(gather_samples(&service))),
            Some(samples) = OptionFuture::from(pending_samples.as_mut()) => {
                pending_samples = None;
                feed.apply_samples(&samples);
            }
            _ = contact_check.tick() => feed.has_unsent_changes |= is_cut_off_from_quorum(&service.tasks.cluster.raft_status()) != feed.is_cut_off,
            () = next_change => {
                feed.update_rows(service.latest_view(), &service.tasks.cluster.raft_status());
                frames.send_replace(Some(feed.frame.clone()));
                next_frame_at = Instant::now() + MIN_FRAME_INTERVAL;
            }
        }
    }
}

struct Feed {
    /// The state that `frame` shows.
    view: StateView,
    frame: Frame,
    /// Addresses of all guests that have a sample.
    addresses: BTreeMap<InstanceId, Vec<String>>,
    standby_copy_ages: StandbyCopyAges,
    /// Whether `frame` was rendered while this member had no quorum.
    is_cut_off: bool,
    /// Rows whose addresses have changed, or whose failover, standby or backup verdicts may have changed.
    outdated_rows: BTreeSet<InstanceId>,
    /// Whether there are samples, or a loss or return of the quorum, that the listeners have not seen.
    has_unsent_changes: bool,
    /// Guests without an address, and when they were seen to start.
    starting_guests: BTreeMap<InstanceId, Instant>,
    /// When the next regular samples are due. Only these update the resource usage in `frame`.
    usage_due_at: Instant,
    /// When the next additional samples are due, which look for the addresses of `starting_guests`.
    startup_sample_due_at: Instant,
}

impl Feed {
    fn new(view: StateView, raft_status: &RaftStatus, samples: &Samples) -> Self {
        let mut feed = Feed {
            view: view.clone(),
            frame: Frame::default(),
            addresses: BTreeMap::new(),
            standby_copy_ages: StandbyCopyAges::new(),
            is_cut_off: false,
            outdated_rows: BTreeSet::new(),
            has_unsent_changes: false,
            starting_guests: BTreeMap::new(),
            usage_due_at: Instant::now(),
            startup_sample_due_at: Instant::now(),
        };
        feed.apply_samples(samples);
        feed.outdated_rows.extend(view.instances.keys());
        feed.update_rows(view, raft_status);
        feed.starting_guests.clear();
        feed
    }

    fn samples_due(&self) -> Instant {
        if self.starting_guests.is_empty() {
            self.usage_due_at
        } else {
            self.usage_due_at.min(self.startup_sample_due_at)
        }
    }

    fn apply_samples(&mut self, samples: &Samples) {
        let Samples { live_states, standby_copy_ages: copies, gather_time } = samples;
        let addresses: BTreeMap<_, _> =
            live_states.iter().map(|(id, state)| (*id, row::global_addresses(state))).collect();
        let old_and_new_ids = addresses.keys().chain(self.addresses.keys());
        self.outdated_rows.extend(old_and_new_ids.filter(|id| addresses.get(id) != self.addresses.get(id)));
        self.starting_guests.retain(|id, started_at| {
            started_at.elapsed() < STARTUP_PERIOD && addresses.get(id).is_none_or(Vec::is_empty)
        });
        self.addresses = addresses;
        let now = Instant::now();
        self.startup_sample_due_at =
            now + STARTUP_SAMPLE_INTERVAL.max(gather_time.saturating_mul(STARTUP_BACKOFF_FACTOR));
        if now >= self.usage_due_at {
            // Verdicts depend on the current time and on the ages of standby copies, so they can change although the
            // state has not.
            let is_protected =
                |row: &Row| row.protection.verdicts().iter().any(|(_, verdict)| verdict.level != Level::Off);
            self.outdated_rows
                .extend(self.frame.rows.iter().filter(|(_, entry)| is_protected(&entry.1)).map(|(id, _)| *id));
            self.standby_copy_ages.clone_from(copies);
            let ids: BTreeSet<&InstanceId> = live_states.keys().chain(copies.keys()).collect();
            let usage = ids.into_iter().map(|id| (*id, row::usage(*id, live_states.get(id), standby_age(copies, *id))));
            self.frame.usage = Arc::new(usage.collect());
            self.usage_due_at = now + SAMPLE_INTERVAL;
        }
        self.has_unsent_changes = true;
    }

    /// Renders the rows that may differ in `view`.
    fn update_rows(&mut self, view: StateView, raft_status: &RaftStatus) {
        let mut ids = std::mem::take(&mut self.outdated_rows);
        ids.extend(affected_instances(&self.view, &view));
        if self.is_cut_off != is_cut_off_from_quorum(raft_status) {
            self.is_cut_off = !self.is_cut_off;
            ids.extend(view.instances.keys());
        }
        let mut assessor = ProtectionAssessor::new(&view, raft_status, Some(&self.standby_copy_ages), clock::now());
        for id in ids {
            let Some(instance) = view.instances.get(&id) else {
                self.frame.rows.remove(&id);
                continue;
            };
            let mut row = row::build_row(&view, instance, self.addresses.get(&id), assessor.assess(instance));
            if self.is_cut_off {
                row = row::without_quorum(row, instance, raft_status.local_id);
            }
            let old_row = self.frame.rows.get(&id).map(|entry| &entry.1);
            if old_row == Some(&row) {
                continue;
            }
            if instance.is_running_or_frozen()
                && old_row.is_none_or(|previous_row| {
                    (&previous_row.status, &previous_row.location) != (&row.status, &row.location)
                })
            {
                self.starting_guests.insert(id, Instant::now());
            }
            self.frame.rows.insert(id, Arc::new((instance.project.clone(), row)));
        }
        self.view = view;
        self.has_unsent_changes = false;
    }
}

/// Returns the instances whose rows may differ between two versions of the state.
fn affected_instances(old_view: &StateView, new_view: &StateView) -> BTreeSet<InstanceId> {
    let is_same_member = |a: &Member, b: &Member| (&a.name, a.health) == (&b.name, b.health);
    let has_same_members = difference::changed_keys(&old_view.members, &new_view.members, is_same_member).is_empty();
    let changed_ids = if has_same_members { new_view.instances.changed_since(&old_view.instances) } else { None };
    let Some(mut ids) = changed_ids else {
        return old_view.instances.keys().chain(new_view.instances.keys()).copied().collect();
    };
    // A row also shows the instance's standby copies and backups, whose changes `changed_since` does not report.
    ids.extend(difference::changed_keys(&old_view.standby_members, &new_view.standby_members, PartialEq::eq));
    let changed_backup_series =
        difference::changed_keys(&old_view.backup_series, &new_view.backup_series, PartialEq::eq);
    // An instance's root disk has the same id as the instance.
    ids.extend(changed_backup_series.into_iter().map(|(volume, _)| InstanceId(volume.0)));
    ids
}

#[cfg(test)]
mod tests {
    use basalt_model::backup_target::Series;
    use basalt_model::member::Health;
    use basalt_model::{ClusterState, NodeId, Timestamp, Version, testing};

    use super::*;

    #[test]
    fn only_affected_rows_are_rendered() {
        let mut state = ClusterState::default();
        state.members.insert(NodeId(1), testing::member(NodeId(1), "node1"));
        let all: Vec<_> = (0..50).map(|number| testing::instance(&format!("c{number}"))).collect();
        all.iter().for_each(|instance| state.instances.insert(instance.id, instance.clone()));
        let view = |state: &ClusterState| StateView::new(Version(1), Arc::new(state.clone()));
        let old = view(&state);
        let [a, b, c] = [0, 1, 2].map(|at: usize| all[at].id);
        state.instances.remove(&a);
        state.standby_members.insert(b, [NodeId(1)].into());
        state.backup_series.insert((c.into(), testing::backup_target("nas").name), Series::new(c.into()));
        assert_eq!(affected_instances(&old, &view(&state)), [a, b, c].into());
        state.members.get_mut(&NodeId(1)).unwrap().health = Health::Offline { since: Timestamp(1) };
        assert_eq!(affected_instances(&old, &view(&state)).len(), 50);
    }
}
