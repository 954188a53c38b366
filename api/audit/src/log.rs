//! The in-memory queue of audit records, and the tasks that fill it from events and write it to disk.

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
/// Period after which repeated refusals of requests are written as summary records.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of records in the queue. The writer can hold the same number again.
const MAX_QUEUED_RECORDS: usize = 16_384;
/// Number of queued records that triggers a write before `WRITE_INTERVAL` has passed. A burst would otherwise fill the
/// queue between two writes.
const BATCH_SIZE: usize = 1024;
/// Maximum number of concurrent scans of the log files. Each scan occupies a thread.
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
    /// The record of an operation's end is joined with the record of the request that started the operation. Either can
    /// arrive first, and waits here for the other.
    unpaired_operations: Mutex<Operations>,
    /// Counts repeated refusals, for summary records.
    refusals: Mutex<Refusals>,
    rate_limiter: Mutex<RateLimiter>,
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
            unpaired_operations: Mutex::default(),
            refusals: Mutex::default(),
            rate_limiter: Mutex::default(),
            queue: Mutex::default(),
            batch_ready: Notify::new(),
        });
        let (health, health_receiver) = watch::channel(LogHealth::default());
        tasks.spawner.spawn_to_end("audit log", log.clone().run(health));
        // With the argument `false`, `subscribe` delivers only the events of this member.
        tasks.spawner.spawn("audit events", record_events(log.clone(), tasks.events.subscribe(false)));
        tasks.spawner.spawn("audit traces", record_traces(log.clone(), tasks.events.subscribe_to_audit_traces()));
        tasks.spawner.spawn("audit warnings", warnings::run(tasks.clone(), health_receiver));
        log
    }

    /// Records a request or a login. `is_trusted` says whether the caller is a trusted client. Repeated refusals are
    /// counted in a summary record instead of being recorded individually.
    pub fn record_request(&self, record: Record, is_trusted: bool) {
        let individual_record = self.refusals.lock().add(record, is_trusted);
        individual_record.into_iter().for_each(|record| self.append(record));
    }

    /// Attributes an operation to the request that started it, if the operation runs on this member.
    pub fn track_operation(&self, request: &Record) {
        if request.operation.parse().is_ok_and(|id| self.tasks.operations.get(id).is_some()) {
            let end_record = self.unpaired_operations.lock().add_request(request.clone());
            end_record.into_iter().for_each(|end_record| self.append(end_record));
        }
    }

    /// Counts a request against the rate limit of `tenant`, which is a project or an identity. The result says whether
    /// and when the request may run; this call does not wait.
    pub fn admit(&self, tenant: &str) -> Admission {
        self.rate_limiter.lock().admit(tenant, std::time::Instant::now())
    }

    /// Queues a record.
    fn append(&self, record: Record) {
        let view = self.tasks.view();
        let this_member = self.tasks.cluster.raft_status().local_id;
        // A request that failed at a project limit gets a second record.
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
        let mut last_summary_at = Instant::now();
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
            let mut due_records = self.unpaired_operations.lock().take_expired(std::time::Instant::now(), is_known);
            if last_summary_at.elapsed() >= SUMMARY_INTERVAL {
                last_summary_at = Instant::now();
                due_records.extend(self.refusals.lock().take_summaries());
            }
            let raft_status = self.tasks.cluster.raft_status();
            if !raft_status.is_view_stale {
                // Only the leader records that a project has exceeded its traffic limit. But every member tracks these
                // projects, so that a new leader does not record the same excess again.
                let quota_records = traffic.newly_exceeded(&self.tasks.view());
                if raft_status.leader == Some(raft_status.local_id) {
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

    /// Writes all records that are still in memory. The log calls this at the shutdown signal. Call it again once the
    /// requests that were still running at that signal have finished.
    pub async fn close(self: &Arc<Self>) {
        let mut due_records = self.unpaired_operations.lock().take_all();
        due_records.extend(self.refusals.lock().take_summaries());
        if let Some(error) = self.write_and_sync(due_records).await.failure {
            tracing::error!(error, "cannot write the last records of the audit log");
        }
    }

    async fn write_and_sync(self: &Arc<Self>, due_records: Vec<Record>) -> LogHealth {
        due_records.into_iter().for_each(|record| self.append(record));
        let log = self.clone();
        let write_task = tokio::task::spawn_blocking(move || {
            let write_result = log.write();
            let mut writer = log.writer.lock();
            let failure = write_result.and(writer.sync()).err().map(|error| error.to_string());
            LogHealth { failure, oldest_record_if_full: writer.oldest_record_if_full }
        });
        write_task
            .await
            .unwrap_or_else(|error| LogHealth { failure: Some(error.to_string()), oldest_record_if_full: None })
    }

    /// Writes the queued records to the log files. This call blocks on disk I/O.
    pub(crate) fn write(&self) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let raft_status = self.tasks.cluster.raft_status();
        let view = self.tasks.view();
        let is_state_current = view.is_initialised()
            && !raft_status.is_view_stale
            && raft_status.applied_index.0 >= raft_status.last_log_index;
        // A size limit from an outdated state must not cause records to be deleted, so the writer is told whether the
        // state is current.
        writer.set_size_limit(keys::cluster::AUDIT_SIZE.of(&view.config), is_state_current)?;
        // First write the records that remain from a failed write.
        writer.write()?;
        let Queue { records, lost_count } = std::mem::take(&mut *self.queue.lock());
        writer.unwritten_records = records;
        if lost_count > 0 {
            let loss_record =
                Record { kind: Kind::Cluster, action: "records-lost".into(), count: lost_count, ..Record::default() };
            writer
                .unwritten_records
                .push_back((raft_status.local_id, with_common_fields(loss_record, &view, raft_status.local_id)));
        }
        writer.write()
    }
}

/// Records the events of this member.
async fn record_events(log: Arc<Log>, mut receiver: Receiver<Arc<SerializedEvent>>) {
    loop {
        let event = match receiver.recv().await {
            Ok(event) => event,
            Err(RecvError::Lagged(missed_count)) => {
                tracing::warn!(missed = missed_count, "the audit log has missed events");
                continue;
            }
            Err(RecvError::Closed) => return,
        };
        let record = match event.kind {
            event::Kind::Operation => events::operation_end_record(&event)
                .and_then(|end_record| log.unpaired_operations.lock().add_end(end_record, std::time::Instant::now())),
            event::Kind::Lifecycle => events::automatic_action_record(&event),
            event::Kind::Logging | event::Kind::NetworkAcl => None,
        };
        record.into_iter().for_each(|record| log.append(record));
    }
}

/// Records audit traces. A trace describes a side effect of a request on an object other than the one in its URL.
async fn record_traces(log: Arc<Log>, mut receiver: Receiver<Arc<AuditTrace>>) {
    loop {
        match receiver.recv().await {
            Ok(trace) => log.append(events::side_effect_record(&trace, &log.tasks.view())),
            Err(RecvError::Lagged(missed_count)) => log.queue.lock().lost_count += missed_count,
            Err(RecvError::Closed) => return,
        }
    }
}

/// Adds the fields that all records have.
fn with_common_fields(mut record: Record, state: &ClusterState, this_member: NodeId) -> Record {
    let project = ProjectName::new(record.project.as_str()).ok().and_then(|name| state.projects.get(&name));
    if record.project_created_at.is_empty() {
        record.project_created_at = project.map(|project| clock::to_rfc3339(project.created_at)).unwrap_or_default();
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
