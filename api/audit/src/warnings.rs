//! Raises and resolves the cluster warnings about this member's audit log. A separate task does this, so that the task
//! that writes the log never waits for a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::decision::warning;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Command, Timestamp, WarningId, keys};
use basalt_port::clock;
use basalt_service::TaskContext;
use tokio::sync::watch;

/// A warning is raised if the log has reached its size limit and its oldest record is younger than this many days.
const RETENTION_DAYS: u64 = 30;

/// The condition of the audit log after the last attempt to write it.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogHealth {
    pub(crate) failure: Option<String>,
    /// Time of the oldest record, if the log is full.
    pub(crate) oldest_record_if_full: Option<Timestamp>,
}

pub(crate) async fn run(tasks: Arc<TaskContext>, mut health: watch::Receiver<LogHealth>) {
    while health.changed().await.is_ok() {
        let view = tasks.view();
        let local_member = tasks.cluster.raft_status().local_id;
        let now = clock::now();
        let Some(member) = view.members.get(&local_member) else { continue };
        let member_url = format!("/1.0/cluster/members/{}", member.name);
        let with_cause = |(kind, message)| {
            (WarningKey { kind, project: None, entity: member_url.clone(), node: Some(local_member) }, message)
        };
        let current_warnings: BTreeMap<WarningKey, String> =
            warnings_for(&health.borrow(), now).into_iter().map(with_cause).collect();
        let is_own_warning = |cause: &WarningKey| {
            matches!(cause.kind, Kind::AuditFailure | Kind::AuditRetention) && cause.node == Some(local_member)
        };
        for command in
            warning::update_commands(&view, &current_warnings, is_own_warning, now, || WarningId(uuid::Uuid::new_v4()))
        {
            if let Err(error) = tasks.propose(Command::Warning(command)).await {
                tracing::debug!(%error, "cannot record a warning yet");
                break;
            }
        }
    }
}

fn warnings_for(health: &LogHealth, now: Timestamp) -> Vec<(Kind, String)> {
    let failure = health.failure.as_ref().map(|error| {
        let why = format!("The audit log cannot be written: {error}. Check the disk of the state directory");
        (Kind::AuditFailure, why)
    });
    let retention = health
        .oldest_record_if_full
        .filter(|oldest_time| oldest_time.plus_secs(RETENTION_DAYS * 24 * 3600) > now)
        .map(|_| {
            let key = keys::cluster::AUDIT_SIZE.name();
            (
                Kind::AuditRetention,
                format!("The audit log is full, and covers less than {RETENTION_DAYS} days: raise {key}"),
            )
        });
    failure.into_iter().chain(retention).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_must_cover_thirty_days() {
        let full = LogHealth { failure: None, oldest_record_if_full: Some(Timestamp(1)) };
        let after = |days: u64| warnings_for(&full, Timestamp(1).plus_secs(days * 24 * 3600));
        assert_eq!(after(29)[0].0, Kind::AuditRetention);
        assert_eq!(after(31), []);
        assert_eq!(warnings_for(&LogHealth::default(), Timestamp(1)), []);
    }
}
