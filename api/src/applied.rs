//! Passes versions of the replicated state between members, so that clients read their own writes: a change that
//! another member made for a client must be visible on the member that the client is connected to.
//!
//! ```text
//!  client -- PATCH --> this member -- PATCH, asks for the version --> leader, or owner of the instance
//!  client <-- 200 ---- has applied version 7 <-- 200, version 7 ----- has applied version 7
//! ```
//! In the same way, another member sends its version before the events that this member relays to a client. A forwarded
//! request carries the version of the forwarding member, so that the response is not older than the state that the
//! client has already seen on the forwarding member. Clients never see these versions.

use std::time::Duration;

use basalt_model::{Cluster, Version};
use http::{HeaderMap, HeaderValue};

/// In a request, this header asks the other member for the version that it has applied. In the response, it holds that
/// version.
pub(crate) const APPLIED_VERSION_HEADER: &str = "x-basalt-applied";
/// Header of a forwarded request, with the version that its sender has applied.
pub(crate) const SENDER_VERSION_HEADER: &str = "x-basalt-seen";
/// Time that a forwarded request waits for the version in `SENDER_VERSION_HEADER`. It is short, because a member that
/// cannot write its Raft log never reaches that version, and its guests must stay accessible.
const SENDER_VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long this member waits until it has applied the version in another member's response. The other member has
/// already made the change, so the client is answered even if this time runs out.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the version in the headers of a response, and removes it.
pub(crate) fn take_version(headers: &mut HeaderMap) -> Option<Version> {
    parse_version(&headers.remove(APPLIED_VERSION_HEADER)?)
}

fn parse_version(value: &HeaderValue) -> Option<Version> {
    value.to_str().ok()?.parse().ok().map(Version)
}

/// Waits until this member has applied the version in `SENDER_VERSION_HEADER`. Does not wait without a quorum.
pub(crate) async fn catch_up_with_sender(cluster: &dyn Cluster, headers: &HeaderMap) {
    if let Some(version) = headers.get(SENDER_VERSION_HEADER).and_then(parse_version)
        // The view is stale if there is no leader, or the leader has been silent for longer than an election timeout.
        && !cluster.raft_status().is_view_stale
    {
        wait_for_version(cluster, version, SENDER_VERSION_TIMEOUT).await;
    }
}

/// Waits until this member has applied `version`. Returns false if that takes longer than `time_limit`.
pub(crate) async fn wait_for_version(cluster: &dyn Cluster, version: Version, time_limit: Duration) -> bool {
    let catch_up = async {
        let mut view = cluster.view();
        while view.version < version {
            view = cluster.changed_since(view.version).await;
        }
    };
    tokio::time::timeout(time_limit, catch_up).await.is_ok()
}

/// Waits until this member has applied `version`, which another member reported with its response.
pub(crate) async fn catch_up(cluster: &dyn Cluster, version: Version) {
    if !wait_for_version(cluster, version, APPLY_TIMEOUT).await {
        tracing::warn!("a change made through another member is not visible here yet");
    }
}
