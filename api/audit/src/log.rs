//! The queue of records, and the task that writes them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::{ClusterState, NodeId, ProjectName, keys};
use basalt_port::clock;
use basalt_service::TaskContext;
use basalt_service::event::{AuditTrace, SerializedEvent};
use basalt_types::audit::{Kind, Record};
use basalt_types::event;
use parking_lot::Mutex;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::record::operations::Operations;
use crate::record::refusals::Refusals;
use crate::record::{events, quota};
use crate::request::rate::{Admission, RateLimiter};
use crate::segments::{Records, Writer};
use crate::warnings::{self, LogHealth};

/// Longest time between two writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Time over which refusals are summed.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
/// Most records in the queue. The writer holds as many again.
const MAX_QUEUED_RECORDS: usize = 16_384;
/// Number of records that start a write before it is due. A burst would otherwise fill the queue within one period.
const BATCH_SIZE: usize = 1024;
/// Most scans at a time, each of which occupies a thread.
const MAX_READERS: usize = 2;

#[derive(Debug, Default)]
struct Queue {
    records: Records,
    /// Number of records that did not fit.
    lost_count: u64,
}

impl Queue {
    /// Queues a record, or counts it as lost. Returns true if the queue has just reached `BATCH_SIZE` records.
    fn push(&mut self, this_member: NodeId, record: Record) -> bool {
        if self.records.len() < MAX_QUEUED_RECORDS {
            self.records.push_back((this_member, record));
        } else {
            self.lost_count += 1;
        }
        self.records.len() == BATCH_SIZE
    }
}

/// The audit log of this member.
#[derive(Debug)]
pub struct Log {
    pub(crate) tasks: Arc<TaskContext>,
    pub(crate) directory: PathBuf,
    pub(crate) scan_permits: Arc<Semaphore>,
    operations: Mutex<Operations>,
    refusals: Mutex<Refusals>,
    rate: Mutex<RateLimiter>,
    queue: Mutex<Queue>,
    batch_ready: Notify,
    /// Locked only on blocking threads.
    writer: Mutex<Writer>,
}

impl Log {
    /// Starts the tasks of the log in `directory`, which is created with the first record.
    pub fn start(tasks: Arc<TaskContext>, directory: PathBuf) -> Arc<Self> {
        let log = Arc::new(Log {
            tasks: tasks.clone(),
            writer: Mutex::new(Writer::new(directory.clone())),
            directory,
            scan_permits: Arc::new(Semaphore::new(MAX_READERS)),
            operations: Mutex::default(),
            refusals: Mutex::default(),
            rate: Mutex::default(),
            queue: Mutex::default(),
            batch_ready: Notify::new(),
        });
        let (health, reported) = watch::channel(LogHealth::default());
        tasks.spawner.spawn_to_end("audit log", log.clone().run(health));
        tasks.spawner.spawn("audit events", record_events(log.clone(), tasks.events.subscribe(false)));
        tasks.spawner.spawn("audit traces", record_traces(log.clone(), tasks.events.subscribe_to_traces()));
        tasks.spawner.spawn("audit warnings", warnings::run(tasks.clone(), reported));
        log
    }

    /// Records a request or a login. Repeated refusals are summed.
    pub fn record_request(&self, record: Record, is_trusted: bool) {
        let individual_record = self.refusals.lock().add(record, is_trusted);
        individual_record.into_iter().for_each(|record| self.append(record));
    }

    /// Attributes an operation to the request that started it, if it runs on this member.
    pub fn track_operation(&self, request: &Record) {
        if request.operation.parse().is_ok_and(|id| self.tasks.operations.get(id).is_some()) {
            let end = self.operations.lock().add_request(request.clone());
            end.into_iter().for_each(|end| self.append(end));
        }
    }

    /// Counts a request of a tenant, which is a project or an identity.
    pub fn admit(&self, tenant: &str) -> Admission {
        self.rate.lock().admit(tenant, std::time::Instant::now())
    }

    /// Queues a record.
    fn append(&self, record: Record) {
        let view = self.tasks.view();
        let this_member = self.tasks.cluster.raft_status().me;
        let quota_record = quota::record_for_refusal(&record);
        for record in std::iter::once(record).chain(quota_record) {
            let record = with_common_fields(record, &view, this_member);
            if self.queue.lock().push(this_member, record) {
                self.batch_ready.notify_one();
            }
        }
    }

    async fn run(self: Arc<Self>, health: watch::Sender<LogHealth>) {
        let mut ticks = tokio::time::interval_at(Instant::now() + WRITE_INTERVAL, WRITE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_summary = Instant::now();
        let mut traffic = quota::TrafficTracker::default();
        loop {
            // All arms are cancel-safe.
            tokio::select! {
                biased;
                () = self.tasks.spawner.shutdown().cancelled() => break,
                _ = ticks.tick() => {}
                () = self.batch_ready.notified() => {}
            }
            let is_known = |id: &str| id.parse().is_ok_and(|id| self.tasks.operations.get(id).is_some());
            let mut due_records = self.operations.lock().take_expired(std::time::Instant::now(), is_known);
            if last_summary.elapsed() >= SUMMARY_INTERVAL {
                last_summary = Instant::now();
                due_records.extend(self.refusals.lock().take_summaries());
            }
            let standing = self.tasks.cluster.raft_status();
            if !standing.stale {
                // Every member tracks the traffic limits, so that a new leader does not record them again.
                let quota_records = traffic.newly_exceeded(&self.tasks.view());
                if standing.leader == Some(standing.me) {
                    due_records.extend(quota_records);
                }
            }
            let current_health = self.write_and_sync(due_records).await;
            if let Some(error) = &current_health.failure
                && health.borrow().failure.is_none()
            {
                tracing::error!(error, "cannot write the audit log");
            }
            health.send_replace(current_health);
        }
        self.close().await;
    }

    /// Writes all records that are still in memory. Call it again after requests that outlast the shutdown signal.
    pub async fn close(self: &Arc<Self>) {
        let mut due_records = self.operations.lock().take_all();
        due_records.extend(self.refusals.lock().take_summaries());
        if let Some(error) = self.write_and_sync(due_records).await.failure {
            tracing::error!(error, "cannot write the last records of the audit log");
        }
    }

    async fn write_and_sync(self: &Arc<Self>, due_records: Vec<Record>) -> LogHealth {
        due_records.into_iter().for_each(|record| self.append(record));
        let log = self.clone();
        let saved = tokio::task::spawn_blocking(move || {
            let written = log.write();
            let mut writer = log.writer.lock();
            let failure = written.and(writer.sync()).err().map(|error| error.to_string());
            LogHealth { failure, full_since: writer.full_since }
        });
        saved.await.unwrap_or_else(|error| LogHealth { failure: Some(error.to_string()), full_since: None })
    }

    /// Moves the queue into the files. Blocks.
    pub(crate) fn write(&self) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let standing = self.tasks.cluster.raft_status();
        let view = self.tasks.view();
        let is_current = view.is_initialised() && !standing.stale && standing.applied.0 >= standing.last_log;
        writer.set_size_limit(keys::cluster::AUDIT_SIZE.of(&view.config), is_current)?;
        writer.write()?;
        let Queue { records, lost_count: lost } = std::mem::take(&mut *self.queue.lock());
        writer.unwritten = records;
        if lost > 0 {
            let lost = Record { kind: Kind::Cluster, action: "records-lost".into(), count: lost, ..Record::default() };
            writer.unwritten.push_back((standing.me, with_common_fields(lost, &view, standing.me)));
        }
        writer.write()
    }
}

/// Records the events of this member.
async fn record_events(log: Arc<Log>, mut receiver: Receiver<Arc<SerializedEvent>>) {
    loop {
        let event = match receiver.recv().await {
            Ok(event) => event,
            Err(RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "the audit log has missed events");
                continue;
            }
            Err(RecvError::Closed) => return,
        };
        let record = match event.kind {
            event::Kind::Operation => events::operation_end_record(&event)
                .and_then(|end| log.operations.lock().add_end(end, std::time::Instant::now())),
            event::Kind::Lifecycle => events::automatic_action_record(&event),
            event::Kind::Logging | event::Kind::NetworkAcl => None,
        };
        record.into_iter().for_each(|record| log.append(record));
    }
}

/// Records the side effects of requests on objects other than the one in the request path.
async fn record_traces(log: Arc<Log>, mut receiver: Receiver<Arc<AuditTrace>>) {
    loop {
        match receiver.recv().await {
            Ok(trace) => log.append(events::side_effect_record(&trace, &log.tasks.view())),
            Err(RecvError::Lagged(missed)) => log.queue.lock().lost_count += missed,
            Err(RecvError::Closed) => return,
        }
    }
}

/// Adds the fields that all records have.
fn with_common_fields(mut record: Record, state: &ClusterState, this_member: NodeId) -> Record {
    let project = ProjectName::new(record.project.as_str()).ok().and_then(|name| state.projects.get(&name));
    if record.project_created_at.is_empty() {
        record.project_created_at = project.map(|project| clock::text(project.created_at)).unwrap_or_default();
    }
    record.member = state.members.get(&this_member).map(|member| member.name.to_string()).unwrap_or_default();
    record.count = record.count.max(1);
    if record.time.is_empty() {
        record.time = clock::now_text();
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_counts_what_it_drops() {
        let mut queue = Queue::default();
        let wakes: Vec<usize> =
            (1..=MAX_QUEUED_RECORDS + 3).filter(|_| queue.push(NodeId(1), Record::default())).collect();
        assert_eq!(wakes, [BATCH_SIZE], "a writer that fails is not woken by each record");
        assert_eq!((queue.records.len(), queue.lost_count), (MAX_QUEUED_RECORDS, 3));
    }
}
