//! Keeps the rows and the usage of all instances current, as long as there is a listener.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::member::Member;
use basalt_model::port::RaftStatus;
use basalt_model::{InstanceId, ProjectName, StateView, Table};
use basalt_port::clock;
use basalt_service::Service;
use basalt_service::protection::{ProtectionAssessor, StandbyCopyAges, is_cut_off, standby_age};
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
/// Shorter sampling interval while a newly started guest has no address, and how long it applies. In a large cluster,
/// the interval is at least the duration of the last round times the factor.
const STARTUP_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_PERIOD: Duration = Duration::from_secs(30);
const STARTUP_BACKOFF_FACTOR: u32 = 50;
/// Interval at which the contact with the leader is checked. Losing it does not change the state.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The table at one moment. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Frame {
    /// A row that has not changed keeps its allocation.
    pub(super) rows: Table<InstanceId, Arc<(ProjectName, Row)>>,
    pub(super) usage: Arc<Vec<(InstanceId, Usage)>>,
}

/// What the members have reported.
struct Samples {
    live: LiveStates,
    copies: StandbyCopyAges,
    gather_time: Duration,
}

async fn gather_samples(service: &Service) -> Samples {
    let telemetry = &service.ports.telemetry;
    let begun = Instant::now();
    let (live, copies) = tokio::join!(telemetry.live_states(), telemetry.standby_copies());
    Samples { live, copies, gather_time: begun.elapsed() }
}

/// Publishes frames until nobody receives them.
pub(super) async fn run(service: Arc<Service>, frames: watch::Sender<Option<Frame>>) {
    let samples = gather_samples(&service).await;
    let mut feed = Feed::new(service.latest_view(), &service.tasks.cluster.raft_status(), &samples);
    drop(samples);
    frames.send_replace(Some(feed.frame.clone()));
    let mut next_frame_at = Instant::now() + MIN_FRAME_INTERVAL;
    let mut gathering: Option<BoxFuture<'_, Samples>> = None;
    let mut contact = tokio::time::interval(CONTACT_CHECK_INTERVAL);
    contact.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let version = feed.view.version;
        let has_news = feed.has_unsent_samples;
        let changed = async {
            sleep_until(next_frame_at).await;
            if !has_news {
                service.tasks.cluster.changed_since(version).await;
            }
        };
        // Every arm is cancel-safe. A member that is slow to report does not delay the changes of the state.
        tokio::select! {
            () = frames.closed() => return,
            () = sleep_until(feed.samples_due()), if gathering.is_none() => gathering = Some(Box::pin(gather_samples(&service))),
            Some(samples) = OptionFuture::from(gathering.as_mut()) => {
                gathering = None;
                feed.apply_samples(&samples);
            }
            _ = contact.tick() => feed.has_unsent_samples |= is_cut_off(&service.tasks.cluster.raft_status()) != feed.is_cut_off,
            () = changed => {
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
    copies: StandbyCopyAges,
    /// Whether `frame` was rendered while this member had no quorum.
    is_cut_off: bool,
    /// Rows whose addresses have changed, or whose verdicts may have.
    outdated: BTreeSet<InstanceId>,
    /// Whether there are samples that the listeners have not seen.
    has_unsent_samples: bool,
    /// Guests without an address, and when they were seen to start.
    starting: BTreeMap<InstanceId, Instant>,
    usage_due: Instant,
    startup_sample_due: Instant,
}

impl Feed {
    fn new(view: StateView, standing: &RaftStatus, samples: &Samples) -> Self {
        let mut feed = Feed {
            view: view.clone(),
            frame: Frame::default(),
            addresses: BTreeMap::new(),
            copies: StandbyCopyAges::new(),
            is_cut_off: false,
            outdated: BTreeSet::new(),
            has_unsent_samples: false,
            starting: BTreeMap::new(),
            usage_due: Instant::now(),
            startup_sample_due: Instant::now(),
        };
        feed.apply_samples(samples);
        feed.outdated.extend(view.instances.keys());
        feed.update_rows(view, standing);
        feed.starting.clear();
        feed
    }

    fn samples_due(&self) -> Instant {
        if self.starting.is_empty() { self.usage_due } else { self.usage_due.min(self.startup_sample_due) }
    }

    fn apply_samples(&mut self, Samples { live, copies, gather_time: took }: &Samples) {
        let addresses: BTreeMap<_, _> = live.iter().map(|(id, live)| (*id, row::global_addresses(live))).collect();
        let both = addresses.keys().chain(self.addresses.keys());
        self.outdated.extend(both.filter(|id| addresses.get(id) != self.addresses.get(id)));
        self.starting
            .retain(|id, since| since.elapsed() < STARTUP_PERIOD && addresses.get(id).is_none_or(Vec::is_empty));
        self.addresses = addresses;
        let now = Instant::now();
        self.startup_sample_due = now + STARTUP_SAMPLE_INTERVAL.max(took.saturating_mul(STARTUP_BACKOFF_FACTOR));
        if now >= self.usage_due {
            // Verdicts also change with the time, and with the ages of copies.
            let is_protected = |row: &Row| row.protection.verdicts().iter().any(|(_, found)| found.level != Level::Off);
            self.outdated.extend(self.frame.rows.iter().filter(|(_, entry)| is_protected(&entry.1)).map(|(id, _)| *id));
            self.copies.clone_from(copies);
            let ids: BTreeSet<&InstanceId> = live.keys().chain(copies.keys()).collect();
            let usage = ids.into_iter().map(|id| (*id, row::usage(*id, live.get(id), standby_age(copies, *id))));
            self.frame.usage = Arc::new(usage.collect());
            self.usage_due = now + SAMPLE_INTERVAL;
        }
        self.has_unsent_samples = true;
    }

    /// Renders the rows that may differ in `view`.
    fn update_rows(&mut self, view: StateView, standing: &RaftStatus) {
        let mut ids = std::mem::take(&mut self.outdated);
        ids.extend(affected_instances(&self.view, &view));
        if self.is_cut_off != is_cut_off(standing) {
            self.is_cut_off = !self.is_cut_off;
            ids.extend(view.instances.keys());
        }
        let mut assessor = ProtectionAssessor::new(&view, standing, Some(&self.copies), clock::now());
        for id in ids {
            let Some(instance) = view.instances.get(&id) else {
                self.frame.rows.remove(&id);
                continue;
            };
            let mut row = row::build_row(&view, instance, self.addresses.get(&id), assessor.assess(instance));
            if self.is_cut_off {
                row = row::without_quorum(row, instance, standing.me);
            }
            let before = self.frame.rows.get(&id).map(|entry| &entry.1);
            if before == Some(&row) {
                continue;
            }
            if instance.runs() && before.is_none_or(|old| (&old.status, &old.location) != (&row.status, &row.location))
            {
                self.starting.insert(id, Instant::now());
            }
            self.frame.rows.insert(id, Arc::new((instance.project.clone(), row)));
        }
        self.view = view;
        self.has_unsent_samples = false;
    }
}

/// Returns the instances whose rows may differ between two versions of the state.
fn affected_instances(old: &StateView, new: &StateView) -> BTreeSet<InstanceId> {
    let same_member = |a: &Member, b: &Member| (&a.name, a.health) == (&b.name, b.health);
    let same_members = difference::changed_keys(&old.members, &new.members, same_member).is_empty();
    let changed = if same_members { new.instances.changed_since(&old.instances) } else { None };
    let Some(mut ids) = changed else {
        return old.instances.keys().chain(new.instances.keys()).copied().collect();
    };
    // The list of changed instances does not cover these tables.
    ids.extend(difference::changed_keys(&old.standbys, &new.standbys, PartialEq::eq));
    let series = difference::changed_keys(&old.series, &new.series, PartialEq::eq);
    ids.extend(series.into_iter().map(|(volume, _)| InstanceId(volume.0)));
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
        state.standbys.insert(b, [NodeId(1)].into());
        state.series.insert((c.into(), testing::backup_target("nas").name), Series::new(c.into()));
        assert_eq!(affected_instances(&old, &view(&state)), [a, b, c].into());
        state.members.get_mut(&NodeId(1)).unwrap().health = Health::Offline { since: Timestamp(1) };
        assert_eq!(affected_instances(&old, &view(&state)).len(), 50);
    }
}
