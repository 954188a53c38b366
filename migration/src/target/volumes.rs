//! Fetches the storage volumes that move with an instance. They are fetched like its root volume, and are stamped with
//! the move's `target_epoch`, the epoch that the instance will have on the migration target.
//!
//! **Failure.** Received data is kept while the move is in progress. If the move is aborted, the data is removed by the
//! task that the agent runs for each storage volume (`custom_volume` in `node/agent`).

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Move};
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ClusterState, InstanceId, PoolName};
use basalt_pools::layout;
use basalt_port::speed::format_bytes;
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
    /// The volume's entry in the cluster state.
    record: &'a CustomVolume,
    /// The open pool on this member that receives the volume.
    store: Store,
    source: Source,
    new_volume: NewVolume,
    /// Whether this member has a complete copy, which may be missing later changes.
    has_copy: bool,
}

impl<'a> MovingVolumes<'a> {
    /// Finds this member's existing copies of the volumes, and removes the unusable ones.
    pub(super) async fn find(
        agent: &'a dyn Agent,
        view: &'a ClusterState,
        instance: &Instance,
        current_move: &Move,
    ) -> Result<Self, StepError> {
        let ctx = agent.migration_context();
        let mut volumes = Vec::new();
        for record in view.volumes_moving_with(instance.id) {
            if let Some(pool) = view.pools.get(&record.pool) {
                agent.wait_for_pool(pool).await;
            }
            // A volume in a shared pool is not copied. Measuring the pool only checks that this member can reach it.
            if view.is_shared_pool(&record.pool) {
                ctx.pools.get(&record.pool)?.volumes.space().await?;
                continue;
            }
            let result = MovingVolume::find(ctx, view, record, current_move).await;
            volumes.push(result.map_err(|error| error.with_volume_name(&record.name))?);
        }
        Ok(MovingVolumes { ctx, instance: instance.id, volumes })
    }

    /// Creates the missing volumes from this member's standby copies, where it has any.
    pub(super) async fn seed_from_standby_copies(
        &mut self,
        view: &ClusterState,
        instance: &Instance,
    ) -> Result<(), StepError> {
        for MovingVolume { record, store, new_volume, has_copy, .. } in &mut self.volumes {
            if !*has_copy {
                let _lock = self.ctx.pools.volume_lock(record.id).write().await;
                let result = standby::seed_from_copy(self.ctx, view, instance, store, &record.pool, new_volume).await;
                *has_copy = result.map_err(|error| error.with_volume_name(&record.name))?;
            }
        }
        Ok(())
    }

    /// Whether only changes are left to fetch.
    pub(super) fn have_copies(&self) -> bool {
        self.volumes.iter().all(|volume| volume.has_copy)
    }

    /// Refuses volumes whose data exceeds the free space of their pools here. It uses their actual usage, because their
    /// configured sizes are only limits.
    pub(super) async fn check_space(&self) -> Result<(), StepError> {
        let mut reserved_by_pool: BTreeMap<&PoolName, u64> = BTreeMap::new();
        for MovingVolume { record, store, .. } in self.volumes.iter().filter(|volume| !volume.has_copy) {
            let CustomVolume { id, name, pool, owner, .. } = *record;
            // If the usage is unknown, the check is skipped: the transfer itself fails if the pool gets full.
            let Some(bytes) = self.ctx.transfer_context.transport.usage(*owner, *id).await else {
                tracing::warn!(volume = %name, "cannot query the usage of a storage volume");
                continue;
            };
            let space = store.volumes.space().await?;
            let reserved_bytes = reserved_by_pool.entry(pool).or_default();
            let free_bytes = space.total.saturating_sub(space.used).saturating_sub(*reserved_bytes);
            if bytes > free_bytes {
                let bytes = format_bytes(bytes as f64);
                let free_bytes = format_bytes(free_bytes as f64);
                let message =
                    format!("storage volume {name} holds {bytes}, and storage pool {pool} has room for {free_bytes}");
                return Err(StepError::NoSpace(message));
            }
            *reserved_bytes += bytes;
        }
        Ok(())
    }

    /// Fetches the volumes, or the changes that they lack. If `is_guest_running` is set, more changes will follow.
    pub(super) async fn fetch(&mut self, is_guest_running: bool) -> Result<(), StepError> {
        let ctx = self.ctx;
        for MovingVolume { record, store, source, new_volume, has_copy } in &mut self.volumes {
            // An ISO image never changes.
            if *has_copy && record.content == Content::Iso {
                continue;
            }
            let source = Source { is_guest_running, ..source.clone() };
            let progress = Progress::new();
            // The progress is published under the instance's id, because users query the instance, not the volume.
            let _published_progress = ctx.pools.transfers.publish_progress(self.instance.into(), &progress);
            let _lock = ctx.pools.volume_lock(record.id).write().await;
            let result =
                copy_or_fetch(&ctx.transfer_context, &source, store, &record.pool, new_volume, *has_copy, &progress)
                    .await;
            result.map_err(|error| error.with_volume_name(&record.name))?;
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
        current_move: &Move,
    ) -> Result<Self, StepError> {
        let id = record.id;
        let epoch = current_move.target_epoch;
        let store = ctx.pools.get(&record.pool)?;
        // The agent's task for this volume may be removing the leftovers of an earlier move.
        let _lock = ctx.pools.volume_lock(id).write().await;
        let has_copy = match store.volumes.find(id).await? {
            Some(volume) if volume.is_complete && volume.epoch == epoch => true,
            Some(volume) if volume.epoch > epoch => return Err("this member has a newer copy and keeps it".into()),
            Some(volume) => {
                // If a failover has taken the volume from this member, the old copy may hold changes that exist nowhere
                // else. `preserve_volume` then keeps it as a separate storage volume.
                preserve::preserve_volume(ctx, view, &store, &record.pool, &volume).await?;
                store.volumes.destroy(id).await?;
                false
            }
            None => false,
        };
        let snapshots = basalt_transfer::volume::snapshots_to_copy(view, id);
        // An interrupted in-place refresh loses this member's copy and orphans its snapshots, so it is allowed only for
        // a volume without snapshots.
        let new_volume = NewVolume {
            epoch,
            may_refresh_in_place: snapshots.is_empty(),
            ..layout::new_custom_volume(&store, record)
        };
        let source = Source {
            node: record.owner,
            pool: record.pool.clone(),
            volume: id,
            epoch: record.epoch,
            selection: Selection { content_point: Point::Now, snapshots },
            is_guest_running: false,
        };
        Ok(MovingVolume { record, store, source, new_volume, has_copy })
    }
}
