//! Corrects the guest states that the API shows on a member without a quorum. Such a member cannot report that its
//! guests have exited, were killed at the end of its failover lease, or were lost in a reboot. It therefore inspects
//! the guests itself, and overrides their last reports in its local view.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use basalt_driver::{Drivers, State};
use basalt_migration::lease::Leases;
use basalt_model::instance::{Instance, Phase, Placement, Report};
use basalt_model::port::RaftStatus;
use basalt_model::{Applied, Cluster, ClusterState, Command, InstanceId, ProposeError, ReadError, StateView, Version};
use basalt_runtime::Shutdown;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The actual phase of a guest. The correction applies only while `outdated_report` is the instance's latest report.
#[derive(Debug)]
struct Correction {
    outdated_report: Report,
    actual_phase: Phase,
}

/// A cluster whose local view shows the actual phase of this member's guests.
#[derive(Debug)]
pub struct CorrectedCluster {
    cluster: Arc<dyn Cluster>,
    corrections: ArcSwap<BTreeMap<InstanceId, Correction>>,
}

impl CorrectedCluster {
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        CorrectedCluster { cluster, corrections: ArcSwap::default() }
    }

    /// Keeps the corrections current until shutdown. The tasks that normally observe guests (`basalt_agent`) cannot do
    /// this, because they do not start without a quorum.
    pub async fn watch(self: Arc<Self>, drivers: Drivers, leases: Arc<Leases>, shutdown: Shutdown) {
        let watch_loop = async {
            let mut was_isolated = false;
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                // The lease check detects a member that still receives the leader's messages, but whose own messages do
                // not arrive: its view is current, but its lease ends.
                let is_isolated = self.cluster.raft_status().is_view_stale || !leases.is_held();
                // Require two consecutive checks, so that a brief election causes no corrections.
                let corrections =
                    if is_isolated && was_isolated { self.inspect(&drivers).await } else { BTreeMap::new() };
                self.corrections.store(Arc::new(corrections));
                was_isolated = is_isolated;
            }
        };
        shutdown.token().run_until_cancelled(watch_loop).await;
    }

    async fn inspect(&self, drivers: &Drivers) -> BTreeMap<InstanceId, Correction> {
        let view = self.cluster.view();
        let instances: Vec<&Instance> = view.undeleted_instances_on(self.cluster.raft_status().local_id).collect();
        let mut corrections = BTreeMap::new();
        for instance in instances {
            if let Some(correction) = find_correction(drivers, instance).await {
                corrections.insert(instance.id, correction);
            }
        }
        corrections
    }

    fn apply_corrections(&self, view: StateView) -> StateView {
        let corrections = self.corrections.load();
        if corrections.is_empty() {
            return view;
        }
        let mut state = ClusterState::clone(&view);
        for (id, correction) in corrections.iter() {
            if let Some(mut instance) = state.instances.get_mut(id)
                && let Some(report) = &mut instance.report
                && *report == correction.outdated_report
            {
                report.phase = correction.actual_phase;
            }
        }
        StateView::new(view.version, Arc::new(state))
    }
}

/// Compares a guest with its last report. A guest that is being moved is skipped.
async fn find_correction(drivers: &Drivers, instance: &Instance) -> Option<Correction> {
    if !matches!(instance.placement, Placement::On { .. }) {
        return None;
    }
    let report = instance.current_report()?;
    let guest = drivers.for_instance(instance)?.inspect(instance.id).await.ok()?;
    let phase = match guest.map(|guest| guest.state) {
        Some(State::Running) => Phase::Running,
        Some(State::Frozen) => Phase::Frozen,
        Some(State::Stopped) | None => Phase::Stopped,
    };
    let is_wrong = phase != report.phase && (phase.is_running_or_frozen() || report.phase.is_running_or_frozen());
    is_wrong.then(|| Correction { outdated_report: report.clone(), actual_phase: phase })
}

#[async_trait]
impl Cluster for CorrectedCluster {
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.cluster.propose(command).await
    }

    fn view(&self) -> StateView {
        self.apply_corrections(self.cluster.view())
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        self.cluster.linearizable().await
    }

    async fn changed_since(&self, version: Version) -> StateView {
        self.apply_corrections(self.cluster.changed_since(version).await)
    }

    async fn settings_changed_since(&self, version: Version) -> StateView {
        self.apply_corrections(self.cluster.settings_changed_since(version).await)
    }

    fn raft_status(&self) -> RaftStatus {
        self.cluster.raft_status()
    }
}
