//! Tracks the versions of the replicated state for which this host has set up its networks, tunnels and DNS zones, so
//! that responses to clients can wait for them. "Applied" refers to this setup, not to Raft applying a log entry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::{InstanceId, NetworkName, StateView, Version};
use tokio::sync::watch;

/// Last versions that this host has applied.
#[derive(Debug, Default)]
pub struct AppliedVersions {
    networks: watch::Sender<(Version, NetworkErrors)>,
    /// The tunnels between members, for bridges that span the cluster.
    tunnels: watch::Sender<Version>,
    /// The DNS zones.
    zones: watch::Sender<Version>,
}

/// Networks that could not be set up, each with the reason.
type NetworkErrors = BTreeMap<NetworkName, String>;

impl AppliedVersions {
    /// Records a complete pass over the networks.
    pub(super) fn record_networks_pass(&self, version: Version, errors: NetworkErrors) {
        self.networks.send_replace((version, errors));
        self.record_tunnels_updated(version);
    }

    /// Records that this host has tried to set up the tunnels to the members of `version`.
    pub(super) fn record_tunnels_updated(&self, version: Version) {
        // Two tasks update the tunnels, and the one with the older state may end later.
        self.tunnels.send_modify(|latest_version| *latest_version = version.max(*latest_version));
    }

    /// Records that the DNS zones of `version` are served.
    pub fn record_zones_written(&self, version: Version) {
        self.zones.send_replace(version);
    }

    /// Waits for a pass over the networks that has seen `version`, and returns its errors.
    pub async fn wait_for_networks(&self, version: Version) -> BTreeMap<NetworkName, String> {
        let mut last_pass = self.networks.subscribe();
        // The sender lives as long as this value, so this cannot fail.
        last_pass
            .wait_for(|(pass_version, _)| *pass_version >= version)
            .await
            .map(|pass| pass.1.clone())
            .unwrap_or_default()
    }

    /// Waits until this host has tried to set up the tunnels to the members of `version`.
    pub async fn wait_for_tunnels(&self, version: Version) {
        let _ = self.tunnels.subscribe().wait_for(|latest_version| *latest_version >= version).await;
    }

    /// Waits until the zones of `version` are served.
    pub async fn wait_for_zones(&self, version: Version) {
        let _ = self.zones.subscribe().wait_for(|latest_version| *latest_version >= version).await;
    }
}

/// Running guests to which a configuration change may not have been applied yet.
#[derive(Debug, Default)]
pub(super) struct PendingGuestUpdates(watch::Sender<PendingChanges>);

#[derive(Debug, Default)]
struct PendingChanges {
    /// The last state version that has been searched for changed instances.
    scanned_version: Version,
    /// For each guest, the state versions whose changes may not have been applied to it yet.
    unapplied_versions: BTreeMap<InstanceId, RangeInclusive<Version>>,
}

impl PendingGuestUpdates {
    /// Records which instances have changed between two versions of the state. Each instance has a task that applies
    /// its changes; call this function before those tasks are woken.
    pub(super) fn record_changes(&self, old_view: &StateView, new_view: &StateView, instances: &[InstanceId]) {
        self.0.send_modify(|pending| {
            for id in instances {
                if !new_view.instances.get(id).is_some_and(accepts_live_changes) {
                    // The guest is stopped or stopping, so its pending changes need not be applied.
                    pending.unapplied_versions.remove(id);
                    continue;
                }
                let first_version = pending
                    .unapplied_versions
                    .get(id)
                    .map_or(old_view.version.next(), |earlier_range| *earlier_range.start());
                pending.unapplied_versions.insert(*id, first_version..=new_view.version);
            }
            pending.scanned_version = new_view.version;
        });
    }

    /// Records that the instance's task has applied the changes up to `version` to the guest, as far as it can.
    pub(super) fn mark_applied(&self, id: InstanceId, version: Version) {
        self.0.send_if_modified(|pending| {
            let is_applied = pending.unapplied_versions.get(&id).is_some_and(|versions| *versions.end() <= version);
            is_applied && pending.unapplied_versions.remove(&id).is_some()
        });
    }

    /// Waits until [`Self::mark_applied`] has been called for every guest that `version` changed.
    pub(super) async fn wait_until_applied(&self, version: Version) {
        let is_applied = |pending: &PendingChanges| {
            pending.scanned_version >= version
                && !pending.unapplied_versions.values().any(|versions| versions.contains(&version))
        };
        // The sender lives as long as this value, so this cannot fail.
        let _ = self.0.subscribe().wait_for(is_applied).await;
    }
}

/// Whether an instance has a running guest with no pending stop or restart. Responses wait only for such guests,
/// because a stop or restart could take arbitrarily long.
fn accepts_live_changes(instance: &Instance) -> bool {
    let is_pausing_or_resuming = match instance.phase() {
        Some(Phase::Running) => instance.desired_run.intent == Intent::Frozen,
        Some(Phase::Frozen) => matches!(instance.desired_run.intent, Intent::Running | Intent::Frozen),
        Some(Phase::Stopped | Phase::Failed) | None => return false,
    };
    is_pausing_or_resuming || instance.is_settled()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::instance::{Placement, Report, Run};
    use basalt_model::{ClusterState, Epoch, Generation, NodeId, Timestamp, testing};
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn tunnels_follow_the_latest_of_passes_and_updates() {
        let applied = AppliedVersions::default();
        let is_reached = |version: u64| applied.wait_for_tunnels(Version(version)).now_or_never().is_some();
        assert!(!is_reached(1));
        applied.record_networks_pass(Version(3), NetworkErrors::new());
        assert_eq!([3, 4].map(is_reached), [true, false]);
        applied.record_tunnels_updated(Version(6));
        applied.record_networks_pass(Version(5), NetworkErrors::new());
        assert_eq!([6, 7].map(is_reached), [true, false]);
    }

    #[test]
    fn a_version_waits_only_for_the_guests_that_it_has_changed() {
        let running = |name: &str| {
            let phase = Phase::Running;
            let made = true;
            let epoch = Epoch(1);
            let report = Report {
                epoch,
                generation: Generation(1),
                phase,
                is_root_created: made,
                request_number: 1,
                reason: None,
                at: Timestamp(1),
            };
            let mut instance = testing::instance(name);
            instance.desired_run =
                Run { intent: Intent::Running, request_number: 1, start_number: 1, ..Run::stopped() };
            instance.placement = Placement::On { node: NodeId(1), epoch };
            instance.report = Some(report);
            instance
        };
        let slow = running("slow");
        let quick = running("quick");
        let mut ending = running("ending");
        ending.desired_run = Run { intent: Intent::Stopped, request_number: 2, ..ending.desired_run };
        let [slow_id, quick_id, ending_id] = [&slow, &quick, &ending].map(|instance| instance.id);
        let mut state = ClusterState::default();
        for instance in [slow, quick, ending] {
            state.instances.insert(instance.id, instance);
        }
        let state = Arc::new(state);
        let at = |version: u64| StateView::new(Version(version), Arc::clone(&state));
        let guests = PendingGuestUpdates::default();
        let follow = |version: u64| guests.wait_until_applied(Version(version)).now_or_never().is_some();

        assert!(!follow(3), "nobody has looked at it");
        guests.record_changes(&at(1), &at(3), &[slow_id]);
        guests.record_changes(&at(3), &at(5), &[quick_id, ending_id]);
        assert_eq!([1, 2, 3, 4, 5, 6].map(follow), [true, false, false, false, false, false]);
        guests.mark_applied(quick_id, Version(4));
        assert!(!follow(5), "the task has not seen the last change");
        guests.mark_applied(quick_id, Version(5));
        assert_eq!([2, 3, 4, 5].map(follow), [false, false, true, true]);
        // The instance changes again before the first change has been applied.
        guests.record_changes(&at(5), &at(6), &[slow_id]);
        guests.mark_applied(slow_id, Version(3));
        assert_eq!([2, 6].map(follow), [false, false]);
        guests.mark_applied(slow_id, Version(6));
        assert_eq!([2, 6].map(follow), [true, true]);
        // A stop or restart is requested before the change has been applied.
        for intent in [Intent::Stopped, Intent::Running] {
            guests.record_changes(&at(6), &at(7), &[slow_id]);
            assert!(!follow(7));
            let mut ending = ClusterState::clone(&state);
            ending.instances.get_mut(&slow_id).unwrap().desired_run =
                Run { intent, request_number: 2, ..Run::stopped() };
            guests.record_changes(&at(7), &StateView::new(Version(8), Arc::new(ending)), &[slow_id]);
            assert_eq!([7, 8].map(follow), [true, true], "{intent:?}");
        }
    }
}
