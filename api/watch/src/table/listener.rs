//! Turns the frames (versions) of the live instance table into the messages for one connection, limited to what its
//! caller may see. One feed task produces the frames for all listeners. The first message of a connection, the
//! snapshot, has the whole table; later messages have the changes, or are empty heartbeats.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::{Cluster, InstanceId, ProjectName};
use basalt_port::clock;
use basalt_service::Call;
use basalt_service::identity::Identity;
use basalt_service::protection::is_cut_off_from_quorum;
use basalt_types::watch::{Message, Row};
use tokio::time::{Instant, timeout};

use super::feed::Frame;
use super::{Frames, difference};

/// Longest time without a message.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the member's contact with the leader is checked. Polling is needed because losing contact does not
/// change the state.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Produces the messages for one connection.
#[derive(Debug)]
pub struct Listener {
    cluster: Arc<dyn Cluster>,
    caller: Identity,
    /// `None` for all projects that the caller sees.
    project: Option<ProjectName>,
    /// Receives the table's latest frame.
    frames: Frames,
    /// Keeps the table's weak reference to the frames valid, so that later listeners share the same feed task.
    _shared: Arc<Frames>,
    /// The frame that the caller has received; `None` before the snapshot.
    sent_frame: Option<Frame>,
    last_message_at: Instant,
    /// The fields `stale` (this member's state may be out of date) and `quorum` (this member knows a leader that has a
    /// quorum) of the last message.
    last_stale_and_quorum: [bool; 2],
}

impl Listener {
    pub(super) fn new(call: &Call, project: Option<ProjectName>, frames: Arc<Frames>) -> Self {
        Listener {
            cluster: call.tasks.cluster.clone(),
            caller: call.caller.clone(),
            project,
            frames: Frames::clone(&frames),
            _shared: frames,
            sent_frame: None,
            last_message_at: Instant::now(),
            last_stale_and_quorum: [false; 2],
        }
    }

    /// Waits for the next message; `None` when the member stops. Cancel-safe.
    pub async fn next(&mut self) -> Option<Message> {
        self.frames.wait_for(Option::is_some).await.ok()?;
        loop {
            let frame = self.frames.borrow_and_update().clone()?;
            let message = self.build_message(&frame);
            self.sent_frame = Some(frame);
            let contact_flags = [message.stale, message.quorum];
            // A frame that changes only rows that the caller cannot see yields a heartbeat. Such a frame must not cause
            // a message, so a heartbeat is sent only if it is due or the contact flags have changed.
            if message.kind != "heartbeat"
                || contact_flags != self.last_stale_and_quorum
                || self.last_message_at.elapsed() >= HEARTBEAT_INTERVAL
            {
                self.last_message_at = Instant::now();
                self.last_stale_and_quorum = contact_flags;
                return Some(message);
            }
            if let Ok(Err(_)) = timeout(CONTACT_CHECK_INTERVAL, self.frames.changed()).await {
                return None;
            }
        }
    }

    fn visible_row<'a>(&self, frame: &'a Frame, id: &InstanceId) -> Option<&'a Row> {
        let (project, row) = &**frame.rows.get(id)?;
        (self.project.as_ref().is_none_or(|selected_project| selected_project == project)
            && self.caller.is_allowed_in(project))
        .then_some(row)
    }

    /// Returns the message with the differences between `frame` and the frame that the caller has received.
    fn build_message(&self, frame: &Frame) -> Message {
        let sent_frame = self.sent_frame.clone().unwrap_or_default();
        let mut rows = Vec::new();
        let mut removed_ids = Vec::new();
        for id in difference::changed_keys(&sent_frame.rows, &frame.rows, Arc::ptr_eq) {
            match (self.visible_row(frame, id), self.visible_row(&sent_frame, id)) {
                (Some(row), _) => rows.push(self.redact_backup_errors(row.clone())),
                (None, Some(row)) => removed_ids.push(row.id.clone()),
                (None, None) => {}
            }
        }
        let usage = (!Arc::ptr_eq(&sent_frame.usage, &frame.usage)).then(|| {
            let visible_usage = frame.usage.iter().filter(|(id, _)| self.visible_row(frame, id).is_some());
            visible_usage.map(|(_, usage)| usage.clone()).collect()
        });
        let kind = match self.sent_frame {
            None => "snapshot",
            Some(_) if rows.is_empty() && removed_ids.is_empty() && usage.is_none() => "heartbeat",
            Some(_) => "changes",
        };
        let raft_status = self.cluster.raft_status();
        Message {
            kind: kind.into(),
            time: clock::now_text(),
            stale: raft_status.is_view_stale,
            quorum: raft_status.leader.is_some() && !is_cut_off_from_quorum(&raft_status),
            contact_age: raft_status.since_leader_contact.map(|elapsed| elapsed.as_secs()),
            rows,
            removed: removed_ids,
            usage,
        }
    }

    /// Hides from tenants why a backup has failed: the reason may name paths and servers of the cluster's operator.
    fn redact_backup_errors(&self, mut row: Row) -> Row {
        let backup = if self.caller.has_full_access() { None } else { row.backup.as_mut() };
        // `trial_error` is the error of the last trial restore, which tests that a backup can be restored.
        let errors = backup.into_iter().flat_map(|backup| [&mut backup.error, &mut backup.trial_error]);
        for error in errors.filter(|error| !error.is_empty()) {
            *error = "it has failed: contact the cluster administrators".into();
        }
        row
    }
}
