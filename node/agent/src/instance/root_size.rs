//! Resizes the root volumes of stopped containers, whose files can still be written through the API.
//!
//! A running or starting container gets its size with the rest of its configuration. So the next start makes up for a
//! resize that failed here, or that was missed while the agent was down. A VM's disk grows only when the VM starts,
//! because the growth of a disk cannot be undone.

use std::collections::BTreeMap;

use basalt_driver::State;
use basalt_model::instance::{Instance, Kind};
use basalt_model::{InstanceId, StateView};
use basalt_pools::layout;
use basalt_step::StepError;
use parking_lot::Mutex;

use super::plan::{Actual, Desired};
use crate::Context;

/// The root sizes of each container.
#[derive(Debug, Default)]
pub(crate) struct RootSizes(Mutex<BTreeMap<InstanceId, SizeHistory>>);

#[derive(Debug, Clone, Copy)]
struct SizeHistory {
    /// Configured size at the instance's last pass.
    last_configured_size: Option<u64>,
    /// Last size that the running guest accepted or was started with. The volume's content may exceed it.
    last_accepted_size: Option<u64>,
}

impl RootSizes {
    /// Resizes the volume of a stopped container whose root size has changed since its last pass.
    pub(super) async fn resize_if_stopped(
        &self,
        ctx: &Context,
        view: &StateView,
        instance: &Instance,
        desired: &Desired,
        actual: &Actual,
    ) {
        if instance.spec.kind != Kind::Container {
            return;
        }
        let Ok(root) = layout::root_disk(view, instance) else { return };
        let is_stopped = actual.guest.as_ref().is_none_or(|guest| guest.state == State::Stopped);
        let has_changed = {
            let mut histories = self.0.lock();
            let history = histories
                .entry(instance.id)
                .or_insert(SizeHistory { last_configured_size: root.size, last_accepted_size: root.size });
            if is_stopped || desired.job.is_some() {
                history.last_accepted_size = root.size;
            }
            // A job (restore or refresh) may replace the volume, so leave the resize to the pass after it.
            desired.job.is_none() && std::mem::replace(&mut history.last_configured_size, root.size) != root.size
        };
        if !has_changed || !is_stopped || !instance.has_root_volume() {
            return;
        }
        let Some(store) = ctx.pools.get(&root.pool).ok().filter(|store| store.volumes.can_limit_files()) else {
            return;
        };
        // The accounting says whether snapshots count towards the size, and whether the space is reserved.
        let accounting = layout::root_size_accounting(view, &root.pool);
        if let Err(error) = store.volumes.resize(instance.id.into(), root.size, accounting).await {
            tracing::warn!(instance = %instance.name, %error, "its root disk keeps the old size");
        }
    }

    /// Records the result of resizing a running container. A refusal is ignored if the size has not changed, so that it
    /// does not block other configuration changes.
    pub(super) fn record_resize_result(
        &self,
        instance: &Instance,
        size: Option<u64>,
        resize_result: Result<(), StepError>,
    ) -> Result<(), StepError> {
        let mut histories = self.0.lock();
        let Some(history) = histories.get_mut(&instance.id) else { return resize_result };
        match resize_result {
            Ok(()) => history.last_accepted_size = size,
            Err(StepError::Refused(reason)) if history.last_accepted_size == size => {
                tracing::warn!(instance = %instance.name, why = reason, "its root disk keeps the old size");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn forget(&self, id: InstanceId) {
        self.0.lock().remove(&id);
    }
}
