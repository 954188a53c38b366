//! Excludes standby copies that are too old for a failover without an operator's consent: the owner may come back with
//! all the writes that they lack.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::instance::Instance;
use basalt_model::{ClusterState, InstanceId, NodeId};

/// Removes from `copies` the copies of `instance` that were already too old at the last heartbeat of its lost owner.
/// `silence` is the time since that heartbeat. `copies` lists, for each instance, the members with a copy and the
/// copy's age in seconds. Returns a warning message if the last copy was removed.
///
/// Nothing is removed if the owner is fenced: by fencing it, an operator consents to a failover from a copy of any age.
pub(super) fn remove_outdated(
    view: &ClusterState,
    instance: &Instance,
    silence: Duration,
    copies: &mut BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
) -> Option<String> {
    if view.is_owner_fenced(instance) {
        return None;
    }
    let max_age = view.max_standby_copy_age(instance);
    let candidates = copies.get_mut(&instance.id)?;
    let had_copy = !candidates.is_empty();
    candidates.retain(|(_, age_secs)| Duration::from_secs(*age_secs).saturating_sub(silence) <= max_age);
    let (owner, _) = instance.placement.owner()?;
    let owner_name = &view.members.get(&owner)?.name;
    (had_copy && candidates.is_empty()).then(|| {
        format!(
            "Its member is lost, and its newest standby copy lacks more than {} s of writes. Bring {owner_name} back online, \
             or accept the loss with `basalt cluster fence {owner_name}`",
            max_age.as_secs()
        )
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::Placement;
    use basalt_model::{Epoch, Timestamp, testing};

    use super::*;

    #[test]
    fn an_old_copy_waits_for_the_fence() {
        let mut state = ClusterState::default();
        state.members.insert(NodeId(1), testing::member(NodeId(1), "node1"));
        let mut web = testing::instance("web");
        web.spec.config = testing::map(&[("replication.interval", "10s")]);
        web.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        // Returns the number of copies that remain, and whether there is a warning.
        let usable = |state: &ClusterState, ages: &[u64]| {
            let mut copies = BTreeMap::from([(web.id, ages.iter().map(|age| (NodeId(2), *age)).collect())]);
            let reason = remove_outdated(state, &web, Duration::from_secs(600), &mut copies);
            (copies[&web.id].len(), reason.is_some_and(|reason| reason.contains("`basalt cluster fence node1`")))
        };
        assert_eq!(usable(&state, &[690, 691]), (1, false), "nothing was written during the silence");
        assert_eq!(usable(&state, &[691]), (0, true));
        assert_eq!(usable(&state, &[]), (0, false));
        state.failover.fenced_members.insert(NodeId(1), Timestamp(1));
        assert_eq!(usable(&state, &[9000]), (1, false));
    }
}
