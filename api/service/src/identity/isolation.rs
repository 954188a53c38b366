//! Detects that this member is isolated from the leader. An isolated member does not learn that a caller's rights were
//! revoked, so after `MAX_TIME_WITHOUT_LEADER` it denies remote callers access to guests.

use std::time::Duration;

use basalt_model::Cluster;
use tokio::time::{sleep, timeout};

use crate::error::Error;

/// How long the member keeps relying on its copy of the callers' rights without contact with a leader.
const MAX_TIME_WITHOUT_LEADER: Duration = Duration::from_secs(30);
/// Additional time to wait for an election, because a member that has just started, or was the leader, has no recent
/// contact with a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

async fn is_isolated(cluster: &dyn Cluster) -> bool {
    let raft_status = cluster.raft_status();
    // The view is stale if there is no leader, or the leader has been silent for longer than an election timeout.
    if !raft_status.is_view_stale
        || raft_status.since_leader_contact.is_some_and(|silence| silence < MAX_TIME_WITHOUT_LEADER)
    {
        return false;
    }
    let quorum_read = async {
        while cluster.linearizable().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    };
    timeout(ELECTION_TIMEOUT, quorum_read).await.is_err()
}

/// Checks that this member's knowledge of a remote caller's rights is recent enough.
///
/// # Errors
/// The member has had no leader for too long.
pub async fn check_rights_are_recent(cluster: &dyn Cluster) -> Result<(), Error> {
    if is_isolated(cluster).await {
        return Err(Error::NoQuorum(
            "this member has no contact with a leader, so it cannot check your rights: use another member, or the Unix \
             socket of this one"
                .into(),
        ));
    }
    Ok(())
}

/// Waits until [`check_rights_are_recent`] fails.
pub(super) async fn wait_until_isolated(cluster: &dyn Cluster) {
    while !is_isolated(cluster).await {
        sleep(POLL_INTERVAL).await;
    }
}
