//! Versions of the replicated state that members exchange, so that clients read their own writes: a change that another
//! member made for a client must be visible on the member that the client is connected to.
//!
//! ```text
//!  client -- PATCH --> this member -- PATCH, asks for the version --> leader, or owner of the instance
//!  client <-- 200 ---- has applied version 7 <-- 200, version 7 ----- has applied version 7
//! ```
//! Events of other members are preceded by a version in the same way. A forwarded request has the version of its sender,
//! so that the response is not older than what the client has seen there. Clients never see these versions.

use std::time::Duration;

use basalt_model::{Cluster, Version};
use http::{HeaderMap, HeaderValue};

/// Header with which a member asks for the version that another has applied, and receives it.
pub(crate) const APPLIED: &str = "x-basalt-applied";
/// Header of a forwarded request, with the version that its sender has applied.
pub(crate) const SEEN: &str = "x-basalt-seen";
/// Time that a forwarded request waits for the version in `SEEN`. It is short, because guests must stay accessible on a
/// member that cannot write its log.
const SEEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that this member may take to apply a version. The change is made in any case, so the client is answered even if
/// this member takes longer.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);

/// Returns the version in the headers of a response, and removes it.
pub(crate) fn take(headers: &mut HeaderMap) -> Option<Version> {
    parse(&headers.remove(APPLIED)?)
}

fn parse(value: &HeaderValue) -> Option<Version> {
    value.to_str().ok()?.parse().ok().map(Version)
}

/// Waits until this member has applied the version in the `SEEN` header. Does not wait without a quorum.
pub(crate) async fn catch_up_with_sender(cluster: &dyn Cluster, headers: &HeaderMap) {
    if let Some(version) = headers.get(SEEN).and_then(parse)
        && !cluster.standing().stale
    {
        reached(cluster, version, SEEN_TIMEOUT).await;
    }
}

/// Waits until this member has applied `version`. Returns false if that takes longer than `limit`.
pub(crate) async fn reached(cluster: &dyn Cluster, version: Version, limit: Duration) -> bool {
    let caught_up = async {
        let mut view = cluster.view();
        while view.version < version {
            view = cluster.changed_since(view.version).await;
        }
    };
    tokio::time::timeout(limit, caught_up).await.is_ok()
}

/// Waits until this member has applied `version`, which another member reported with its response.
pub(crate) async fn catch_up(cluster: &dyn Cluster, version: Version) {
    if !reached(cluster, version, LIMIT).await {
        tracing::warn!("a change made through another member is not visible here yet");
    }
}
