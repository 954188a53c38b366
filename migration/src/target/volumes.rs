//! Storage volumes that come with an instance. They are fetched like its root volume, under the epoch of its move.
//!
//! **Failure.** Received data is kept while the move is in progress. After that, the volumes' own tasks remove it: see
//! `custom` in the agent.

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Move};
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ClusterState, InstanceId, PoolName};
use basalt_pools::layout;
use basalt_port::speed::size;
use basalt_step::StepError;
use basalt_storage::{NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::volume::{Source, copy_or_fetch};

use crate::context::{Agent, Context};
use crate::failover::preserve;
use crate::standby;

/// The volumes of one move.
pub(super) struct MovingVolumes<'a> {
    ctx: &'a Context,
    instance: InstanceId,
    volumes: Vec<MovingVolume<'a>>,
}

struct MovingVolume<'a> {
    record: &'a CustomVolume,
    store: Store,
    source: Source,
    to: NewVolume,
    /// Whether this member has a complete copy, which may be missing later changes.
    has_copy: bool,
}

impl<'a> MovingVolumes<'a> {
    /// Finds this member's existing copies of the volumes, and removes the unusable ones.
    pub(super) async fn find(
        agent: &'a dyn Agent,
        view: &'a ClusterState,
        instance: &Instance,
        moving: &Move,
    ) -> Result<Self, StepError> {
        let ctx = agent.migration_context();
        let mut volumes = Vec::new();
        for record in view.volumes_moving_with(instance.id) {
            if let Some(pool) = view.pools.get(&record.pool) {
                agent.wait_for_pool(pool).await;
            }
            if view.is_shared_pool(&record.pool) {
                ctx.pools.get(&record.pool)?.volumes.space().await?;
                continue;
            }
            let found = MovingVolume::find(ctx, view, record, moving).await;
            volumes.push(found.map_err(|why| why.of_volume(&record.name))?);
        }
        Ok(MovingVolumes { ctx, instance: instance.id, volumes })
    }

    /// Makes the missing volumes from this member's standby copies, as far as it has any.
    pub(super) async fn seed(&mut self, view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
        for MovingVolume { record, store, to, has_copy, .. } in &mut self.volumes {
            if !*has_copy {
                let _held = self.ctx.pools.lock(record.id).write().await;
                let seeded = standby::seed_from_copy(self.ctx, view, instance, store, &record.pool, to).await;
                *has_copy = seeded.map_err(|why| why.of_volume(&record.name))?;
            }
        }
        Ok(())
    }

    /// Whether only changes are left to fetch.
    pub(super) fn have_copies(&self) -> bool {
        self.volumes.iter().all(|volume| volume.has_copy)
    }

    /// Refuses volumes that hold more than their pools here have free. Their sizes say nothing about that: those are limits.
    pub(super) async fn check_space(&self) -> Result<(), StepError> {
        let mut needed: BTreeMap<&PoolName, u64> = BTreeMap::new();
        for MovingVolume { record, store, .. } in self.volumes.iter().filter(|volume| !volume.has_copy) {
            let CustomVolume { id, name, pool, owner, .. } = *record;
            // The transfer itself fails if the pool gets full.
            let Some(bytes) = self.ctx.transfers.transport.usage(*owner, *id).await else {
                tracing::warn!(volume = %name, "cannot query the usage of a storage volume");
                continue;
            };
            let space = store.volumes.space().await?;
            let reserved = needed.entry(pool).or_default();
            let free = space.total.saturating_sub(space.used).saturating_sub(*reserved);
            if bytes > free {
                let bytes = size(bytes as f64);
                let free = size(free as f64);
                let why = format!("storage volume {name} holds {bytes}, and storage pool {pool} has room for {free}");
                return Err(StepError::NoSpace(why));
            }
            *reserved += bytes;
        }
        Ok(())
    }

    /// Fetches the volumes, or what they are missing. More changes follow if the guest `is_guest_running`.
    pub(super) async fn fetch(&mut self, is_guest_running: bool) -> Result<(), StepError> {
        let ctx = self.ctx;
        for MovingVolume { record, store, source, to, has_copy } in &mut self.volumes {
            // An ISO image never changes.
            if *has_copy && record.content == Content::Iso {
                continue;
            }
            let source = Source { is_guest_running, ..source.clone() };
            let progress = Progress::new();
            // Users query the progress of the instance, not of the volume.
            let _shown = ctx.pools.transfers.publish_progress(self.instance.into(), &progress);
            let _held = ctx.pools.lock(record.id).write().await;
            let brought = copy_or_fetch(&ctx.transfers, &source, store, &record.pool, to, *has_copy, &progress).await;
            brought.map_err(|why| why.of_volume(&record.name))?;
            *has_copy = true;
        }
        Ok(())
    }
}

impl<'a> MovingVolume<'a> {
    async fn find(
        ctx: &Context,
        view: &ClusterState,
        record: &'a CustomVolume,
        moving: &Move,
    ) -> Result<Self, StepError> {
        let id = record.id;
        let epoch = moving.target_epoch;
        let store = ctx.pools.get(&record.pool)?;
        // Its own task may be removing what an earlier move has left.
        let _held = ctx.pools.lock(id).write().await;
        let has_copy = match store.volumes.find(id).await? {
            Some(found) if found.complete && found.epoch == epoch => true,
            Some(found) if found.epoch > epoch => return Err("this member has a newer copy and keeps it".into()),
            Some(found) => {
                preserve::preserve_volume(ctx, view, &store, &record.pool, &found).await?;
                store.volumes.destroy(id).await?;
                false
            }
            None => false,
        };
        let snapshots = basalt_transfer::volume::snapshots_to_copy(view, id);
        // An interrupted in-place update loses the volume and orphans its snapshots, so it is allowed only without
        // snapshots.
        let to = NewVolume { epoch, is_idle: snapshots.is_empty(), ..layout::custom_volume(&store, record) };
        let source = Source {
            node: record.owner,
            pool: record.pool.clone(),
            volume: id,
            epoch: record.epoch,
            selection: Selection { point: Point::Now, snapshots },
            is_guest_running: false,
        };
        Ok(MovingVolume { record, store, source, to, has_copy })
    }
}
