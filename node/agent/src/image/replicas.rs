//! Replicates each image to enough members that the loss of one member loses no image. Every member decides by itself
//! whether it must fetch a missing copy. The decision depends only on the cluster state, so all members agree on it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::command::ImageCommand;
use basalt_model::image::Image;
use basalt_model::{Cluster, Command, Fingerprint, NodeId, StateView};
use basalt_pools::image_cache::ImageCache;
use basalt_runtime::Shutdown;
use sha2::{Digest, Sha256};

/// Delay before copying. A new image is often fetched at once to create an instance, and replication must not slow
/// down that transfer.
const REPLICATION_DELAY: Duration = Duration::from_secs(3);
/// Shortest interval between two checks of the cluster state.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Fetches the copies that this member must hold, until shutdown.
pub async fn run(local_member: NodeId, cluster: Arc<dyn Cluster>, image_cache: Arc<ImageCache>, shutdown: Shutdown) {
    let mut view = cluster.view();
    loop {
        let mut all_fetched = true;
        for image in images_to_fetch(&view, local_member) {
            tokio::select! {
                () = shutdown.cancelled() => return,
                result = image_cache.ensure_files(local_member, &image, |node| view.is_online(node)) => match result {
                    Ok(_) => register_as_holder(&*cluster, &image.fingerprint, local_member).await,
                    Err(error) => {
                        tracing::debug!(image = %image.fingerprint, %error, "cannot fetch a copy of the image yet");
                        all_fetched = false;
                    }
                }
            }
        }
        let retry_delay = if all_fetched { Duration::MAX } else { RETRY_INTERVAL };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(retry_delay) => {}
            () = wait_for_relevant_change(&*cluster, &view) => {}
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(REPLICATION_DELAY) => view = cluster.view(),
        }
    }
}

/// Waits for a change that affects which members hold copies.
async fn wait_for_relevant_change(cluster: &dyn Cluster, old_view: &StateView) {
    let replication_inputs = |view: &StateView| {
        let images: Vec<_> = view.images.values().map(|i| (i.fingerprint.clone(), i.holders.clone())).collect();
        let members: Vec<_> = view.members.keys().filter(|node| view.is_online(**node)).copied().collect();
        (images, members, view.wanted_image_copies())
    };
    let old_inputs = replication_inputs(old_view);
    let mut version = old_view.version;
    loop {
        // This wait may ignore commands about single instances, which do not affect replication.
        let view = cluster.settings_changed_since(version).await;
        if replication_inputs(&view) != old_inputs {
            return;
        }
        version = view.version;
        // Replication is not urgent, and there may be many commits per second.
        tokio::time::sleep(MIN_CHECK_INTERVAL).await;
    }
}

/// Returns the images that `member` must get a copy of.
fn images_to_fetch(view: &StateView, member: NodeId) -> Vec<Image> {
    let online_members: Vec<NodeId> = view.members.keys().copied().filter(|node| view.is_online(*node)).collect();
    let replica_count = view.wanted_image_copies().min(online_members.len());
    let must_fetch = |image: &&Image| {
        let holder_count = online_members.iter().filter(|node| image.holders.contains(node)).count();
        let mut candidates: Vec<NodeId> =
            online_members.iter().copied().filter(|node| !image.holders.contains(node)).collect();
        candidates.sort_by_key(|node| rank(&image.fingerprint, *node));
        candidates.iter().take(replica_count.saturating_sub(holder_count)).any(|node| *node == member)
    };
    // Images in different projects may have the same fingerprint, and so the same files. Fetch those only once.
    let mut seen_fingerprints = BTreeSet::new();
    view.images
        .values()
        .filter(must_fetch)
        .filter(|image| seen_fingerprints.insert(&image.fingerprint))
        .cloned()
        .collect()
}

/// Ranks a member for an image. The order is the same on every member and differs per image, so that copies spread.
fn rank(image: &Fingerprint, node: NodeId) -> Vec<u8> {
    Sha256::digest(format!("{image}/{node}")).to_vec()
}

async fn register_as_holder(cluster: &dyn Cluster, image: &Fingerprint, member: NodeId) {
    let command = ImageCommand::AddHolder { fingerprint: image.clone(), node: member };
    if let Err(error) = cluster.propose(Command::Image(command)).await {
        tracing::debug!(%image, %error, "the new copy of the image was not announced");
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::member::Health;
    use basalt_model::{ClusterState, ProjectName, Timestamp, Version, testing};

    use super::*;

    /// Returns a state with one image, which the members in `holders` store. `replicas` is the number of copies that
    /// the cluster is configured to keep: -1 means one on every member, and the default is 3.
    fn state(members: u64, holders: &[u64], replicas: Option<&str>) -> ClusterState {
        let mut state = ClusterState::default();
        for id in 1..=members {
            state.members.insert(NodeId(id), testing::member(NodeId(id), &format!("node{id}")));
        }
        let image = Image { holders: holders.iter().copied().map(NodeId).collect(), ..testing::image("a") };
        state.images.insert(image.id(), image);
        if let Some(replicas) = replicas {
            state.config.insert("cluster.images_minimal_replica".into(), replicas.into());
        }
        state
    }

    /// Returns how many members would fetch a copy now.
    fn count_fetching_members(state: &ClusterState) -> usize {
        let view = StateView::new(Version(1), Arc::new(state.clone()));
        state.members.keys().filter(|member| !images_to_fetch(&view, **member).is_empty()).count()
    }

    #[test]
    fn one_member_fetches_each_missing_copy() {
        assert_eq!(count_fetching_members(&state(5, &[2], None)), 2);
        assert_eq!(count_fetching_members(&state(5, &[1, 2, 3], None)), 0);
        assert_eq!(count_fetching_members(&state(5, &[2], Some("-1"))), 4);
        assert_eq!(count_fetching_members(&state(5, &[2], Some("1"))), 0);
        assert_eq!(count_fetching_members(&state(2, &[2], None)), 1, "no more than there are members");
    }

    #[test]
    fn files_of_several_images_are_fetched_once() {
        let mut state = state(2, &[2], None);
        let shared = state.images.values().next().unwrap().clone();
        let own = Image { project: ProjectName::new("own").unwrap(), ..shared };
        state.images.insert(own.id(), own);
        let view = StateView::new(Version(1), Arc::new(state));
        assert_eq!(images_to_fetch(&view, NodeId(1)).len(), 1);
    }

    #[test]
    fn an_offline_holder_is_not_counted() {
        let mut state = state(4, &[1, 2, 3], None);
        let mut lost = state.members.get(&NodeId(1)).unwrap().clone();
        lost.health = Health::Offline { since: Timestamp(1) };
        state.members.insert(NodeId(1), lost);
        assert_eq!(count_fetching_members(&state), 1);
    }
}
