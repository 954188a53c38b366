use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use basalt_model::port::RaftStatus;
use basalt_model::{Applied, ClusterState, Command, NodeId, ProposeError, ReadError, Version};
use basalt_runtime::spawn;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::*;

const ME: NodeId = NodeId(1);

/// A replica whose leader and state the test sets.
#[derive(Debug)]
struct Replica {
    /// Term in which this member leads; 0 while it follows.
    leads: AtomicU64,
    /// How long ago a quorum has confirmed it, in milliseconds.
    silence: AtomicU64,
    /// Whether that is longer than an election takes.
    stale: AtomicBool,
    view: watch::Sender<StateView>,
}

impl Replica {
    fn change(&self) {
        self.view.send_modify(|view| *view = StateView::new(Version(view.version.0 + 1), Arc::default()));
    }
}

#[async_trait]
impl Cluster for Replica {
    async fn propose(&self, _: Command) -> Result<Applied, ProposeError> {
        Err(ProposeError::NoLeader("nothing is proposed here".into()))
    }

    fn view(&self) -> StateView {
        self.view.borrow().clone()
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        Ok(self.view())
    }

    async fn changed_since(&self, version: Version) -> StateView {
        self.view.subscribe().wait_for(|view| view.version > version).await.unwrap().clone()
    }

    fn raft_status(&self) -> RaftStatus {
        let term = self.leads.load(Ordering::SeqCst);
        RaftStatus {
            local_id: ME,
            leader: (term > 0).then_some(ME),
            term,
            voters: vec![ME],
            learners: Vec::new(),
            since_leader_contact: Some(Duration::from_millis(self.silence.load(Ordering::SeqCst))),
            is_view_stale: self.stale.load(Ordering::SeqCst),
            last_log_index: 0,
            applied_index: self.view().version,
        }
    }
}

/// Milliseconds from the start to the beginning of each pass, with the number of passes since the last `follow`.
type Passes = Arc<Mutex<Vec<(u128, usize)>>>;

struct Recorder {
    wake: Wake,
    length: Duration,
    began: Instant,
    in_a_row: usize,
    passes: Passes,
}

#[async_trait]
impl Controller for Recorder {
    async fn run_pass(&mut self, _: &StateView) -> Wake {
        self.in_a_row += 1;
        self.passes.lock().push((self.began.elapsed().as_millis(), self.in_a_row));
        tokio::time::sleep(self.length).await;
        self.wake
    }

    fn reset_as_follower(&mut self) {
        self.in_a_row = 0;
    }
}

struct Bed {
    replica: Arc<Replica>,
    passes: Passes,
    shutdown: Shutdown,
    task: basalt_runtime::Task<()>,
}

impl Bed {
    fn new(leads: u64, wake: Wake, length: u64) -> Self {
        let view = watch::Sender::new(StateView::new(Version(1), Arc::new(ClusterState::default())));
        let replica = Arc::new(Replica { leads: leads.into(), silence: 0.into(), stale: false.into(), view });
        let passes = Passes::default();
        let shutdown = Shutdown::new();
        let length = Duration::from_millis(length);
        let recorder = Recorder { wake, length, began: Instant::now(), in_a_row: 0, passes: passes.clone() };
        let task = spawn("controller", run(recorder, replica.clone(), shutdown.clone()));
        Bed { replica, passes, shutdown, task }
    }

    async fn until(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn passes(&self) -> Vec<(u128, usize)> {
        std::mem::take(&mut *self.passes.lock())
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_during_a_pass_starts_the_next_one_at_once() {
    let bed = Bed::new(1, Wake::on_change(Duration::from_secs(2)), 5);
    bed.until(3).await;
    bed.replica.change();
    bed.until(100).await;
    assert_eq!(bed.passes(), [(0, 1), (5, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_decides_nothing() {
    let bed = Bed::new(1, Wake::on_change(Duration::from_secs(2)), 60_000);
    bed.until(100).await;
    bed.replica.silence.store(3000, Ordering::SeqCst);
    bed.replica.stale.store(true, Ordering::SeqCst);
    bed.until(5000).await;
    bed.replica.silence.store(0, Ordering::SeqCst);
    bed.until(600).await;
    assert_eq!(bed.passes(), [(0, 1), (5500, 1)], "what it has learned before may be wrong now");
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_not_cut_off_before_others_would_elect_one() {
    let bed = Bed::new(1, Wake::on_change(Duration::from_secs(60)), 0);
    bed.until(100).await;
    bed.replica.silence.store(3000, Ordering::SeqCst);
    bed.until(600).await;
    bed.replica.change();
    bed.until(100).await;
    assert_eq!(bed.passes(), [(0, 1), (700, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_change_or_the_timer_starts_a_pass() {
    let bed = Bed::new(1, Wake::on_change(Duration::from_secs(2)), 0);
    bed.until(700).await;
    bed.replica.change();
    bed.until(2100).await;
    assert_eq!(bed.passes(), [(0, 1), (700, 2), (2700, 3)]);
}

#[tokio::test(start_paused = true)]
async fn a_change_does_not_end_a_pause() {
    let bed = Bed::new(1, Wake::on_change(Duration::from_secs(10)).with_minimum_delay(Duration::from_secs(1)), 0);
    bed.until(300).await;
    bed.replica.change();
    bed.until(800).await;
    assert_eq!(bed.passes(), [(0, 1), (1000, 2)]);
    let bed = Bed::new(1, Wake::after(Duration::from_secs(1)), 0);
    bed.until(300).await;
    bed.replica.change();
    bed.until(1800).await;
    assert_eq!(bed.passes(), [(0, 1), (1000, 2), (2000, 3)]);
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_passes_and_each_term_begins_again() {
    let bed = Bed::new(0, Wake::on_change(Duration::from_secs(60)), 0);
    bed.replica.change();
    bed.until(1100).await;
    assert_eq!(bed.passes(), []);
    bed.replica.leads.store(1, Ordering::SeqCst);
    bed.until(500).await;
    bed.replica.change();
    bed.until(100).await;
    assert_eq!(bed.passes(), [(1500, 1), (1600, 2)]);
    // Deposed and elected again between two checks.
    bed.replica.leads.store(3, Ordering::SeqCst);
    bed.until(600).await;
    assert_eq!(bed.passes(), [(2100, 1)]);
}

#[tokio::test(start_paused = true)]
async fn leadership_is_checked_after_a_pass() {
    let bed = Bed::new(1, Wake::on_change(Duration::ZERO), 1000);
    bed.until(500).await;
    bed.replica.leads.store(0, Ordering::SeqCst);
    bed.until(5000).await;
    assert_eq!(bed.passes(), [(0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_a_pass_that_hangs() {
    let bed = Bed::new(1, Wake::after(Duration::ZERO), 3_600_000);
    bed.until(10).await;
    bed.shutdown.cancel();
    tokio::time::timeout(Duration::from_secs(1), bed.task.join()).await.unwrap().unwrap();
}
