//! Records when a standby copy on ZFS is rolled back before it is updated.
//!
//! An incremental transfer starts from a base snapshot that both members have. If the owner has not kept the copy's
//! latest snapshot, because this member was offline for a long time, an older snapshot is the base. The copy is then
//! rolled back (rewound) to that base before the changes arrive, and loses all later snapshots. Its recorded age must
//! become that of the base at once, because the transfer may fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{InstanceId, SnapshotId, VolumeId};
use basalt_pools::Pools;
use basalt_pools::standby_copies::{DiskGeneration, Moment};
use basalt_storage::{Error, NativeBuild, NativeStreams, NewVolume, Progress, Store};
use tokio::io::AsyncWrite;

use crate::context::Context;

/// Wraps the native streams of one instance's copy, to record the copy's age when it is rolled back.
#[derive(Debug)]
struct RewindRecorder {
    native: Arc<dyn NativeStreams>,
    pools: Arc<Pools>,
    instance: InstanceId,
    /// For each snapshot of the instance: the generation of the disk that it belongs to, and when it was taken. Each
    /// rebuild, refresh or restore of a disk starts a new generation.
    snapshot_times: BTreeMap<SnapshotId, (DiskGeneration, Moment)>,
}

/// Returns the same store, with native streams that record rollbacks.
pub(super) fn with_rewind_recorder(ctx: &Context, instance: InstanceId, store: &Store) -> Store {
    let view = ctx.cluster.view();
    let now = Moment::now(&ctx.clock);
    let pools = ctx.pools.clone();
    let snapshot_times = view.snapshots_of_instance(instance).filter_map(|snapshot| {
        let disk = DiskGeneration::of_snapshot(view.instances.get(&instance)?, snapshot);
        Some((snapshot.id, (disk, now.at_earlier_time(snapshot.created_at))))
    });
    let snapshot_times = snapshot_times.collect();
    let wrap = |native| Arc::new(RewindRecorder { native, pools, instance, snapshot_times }) as Arc<dyn NativeStreams>;
    Store { native_streams: store.native_streams.clone().map(wrap), ..store.clone() }
}

#[async_trait]
impl NativeStreams for RewindRecorder {
    fn format(&self) -> &'static str {
        self.native.format()
    }

    async fn send(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        point: SnapshotId,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        self.native.send(id, base, point, out, progress).await
    }

    async fn build(&self, new_volume: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
        // The base may be the temporary snapshot of the last update, which is not a snapshot of the instance.
        if let Some(&(disk_generation, taken_at)) = base.and_then(|base| self.snapshot_times.get(&base)) {
            self.pools.standby_copies.record_rollback(self.instance, disk_generation, taken_at).await;
        }
        self.native.build(new_volume, base).await
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::{Epoch, MemberName, NodeId, Timestamp, testing};
    use basalt_runtime::HostRunner;
    use basalt_runtime::clock::Clock;
    use basalt_storage::{Content, StorageHost};
    use uuid::Uuid;

    use super::*;

    /// A pool that fails.
    #[derive(Debug)]
    struct Broken;

    fn broken() -> Error {
        Error::Unsupported { feature: "stream".into(), why: "the pool is broken".into() }
    }

    #[async_trait]
    impl NativeStreams for Broken {
        fn format(&self) -> &'static str {
            "broken"
        }

        async fn send(
            &self,
            _: VolumeId,
            _: Option<SnapshotId>,
            _: SnapshotId,
            _: &mut (dyn AsyncWrite + Send + Unpin),
            _: &Progress,
        ) -> Result<(), Error> {
            Err(broken())
        }

        async fn build(&self, _: &NewVolume, _: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
            Err(broken())
        }
    }

    #[tokio::test]
    async fn a_copy_is_as_old_as_the_snapshot_that_it_goes_back_to() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().to_owned();
        let member = MemberName::new("node1").unwrap();
        let pools = Arc::new(Pools::new(StorageHost {
            state_dir,
            runner: Arc::new(HostRunner),
            member_name: member,
            layer_switcher: None,
        }));
        let web = testing::instance("web");
        let now = Moment::now(&Clock::default());
        let instance = web.id;
        let disk = DiskGeneration::of_root_disk(&web);
        let [instance_snapshot, temporary_snapshot] = [1, 2].map(|id| SnapshotId(Uuid::from_u128(id)));
        let taken = now.at_earlier_time(Timestamp(7));
        pools.standby_copies.record_rollback(instance, disk, now).await;
        let native = RewindRecorder {
            native: Arc::new(Broken),
            pools: pools.clone(),
            instance,
            snapshot_times: [(instance_snapshot, (disk, taken))].into(),
        };
        let to = NewVolume::custom(VolumeId::standby(instance, NodeId(2)), Epoch(1), Content::Files, None);
        for (base, recovery_point) in [(temporary_snapshot, now.wall_time), (instance_snapshot, taken.wall_time)] {
            assert!(native.build(&to, Some(base)).await.is_err());
            assert_eq!(pools.standby_copies.recovery_point(&web), Some(recovery_point));
        }
    }
}
