//! A fake pool with native streams. Like ZFS, it gives each snapshot a number, which only these streams preserve.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::pool::PoolKind;
use basalt_model::{SnapshotId, VolumeId};
use basalt_storage::delta::{ReceiverContent, State, receive_changes, send_changes};
use basalt_storage::fake::FakeStore;
use basalt_storage::{
    Attached, Build, BuildStart, Error, NativeBuild, NativeStreams, NewVolume, Point, Progress, StateGuid, Store,
};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use uuid::Uuid;

pub(crate) fn pool(base: PathBuf) -> Store {
    let store = Store::new(Arc::new(FakeStore::new(PoolKind::Zfs, base)));
    let native = Numbered { store: store.clone(), numbers: Numbers::default() };
    Store { native_streams: Some(Arc::new(native)), ..store }
}

#[derive(Debug, Clone, Default)]
struct Numbers(Arc<Mutex<BTreeMap<(VolumeId, SnapshotId), Uuid>>>);

impl Numbers {
    fn of(&self, volume: VolumeId, snapshot: SnapshotId) -> Uuid {
        *self.0.lock().entry((volume, snapshot)).or_insert_with(Uuid::new_v4)
    }
}

#[derive(Debug)]
struct Numbered {
    store: Store,
    numbers: Numbers,
}

fn failed(error: io::Error) -> Error {
    Error::Host { location: "numbered pool".into(), step: "use stream".into(), source: error.into() }
}

fn refused(why: &str) -> Error {
    Error::Invalid { object: "stream".into(), why: why.into() }
}

#[async_trait]
impl NativeStreams for Numbered {
    fn format(&self) -> &'static str {
        "numbered"
    }

    async fn send(
        &self,
        id: VolumeId,
        base: Option<SnapshotId>,
        point: SnapshotId,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        _: &Progress,
    ) -> Result<(), Error> {
        let base = base.map_or(Uuid::nil(), |base| self.numbers.of(id, base));
        for number in [base, self.numbers.of(id, point)] {
            out.write_all(number.as_bytes()).await.map_err(failed)?;
        }
        let view = Arc::new(self.store.snapshots.view(id, Point::Snapshot(point)).await?);
        send_changes(ReceiverContent::Nothing, &State { view, is_live: false }, out).await
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
        let present = base.map_or(Uuid::nil(), |base| self.numbers.of(to.id, base));
        match self.store.streams.build(to, base).await? {
            BuildStart::New(build) => {
                Ok(Box::new(NumberedBuild { build, volume: to.id, present, numbers: self.numbers.clone() }))
            }
            BuildStart::AlreadyComplete(_) => Err(refused("is for a volume that exists")),
        }
    }
}

#[derive(Debug)]
struct NumberedBuild {
    build: Box<dyn Build>,
    volume: VolumeId,
    /// Number of the present state.
    present: Uuid,
    numbers: Numbers,
}

#[async_trait]
impl Build for NumberedBuild {
    async fn begin_state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error> {
        self.build.begin_state(keep, size).await
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        self.build.snapshot(id, guid).await
    }

    async fn finish(self: Box<Self>) -> Result<Attached, Error> {
        let NumberedBuild { build, .. } = *self;
        build.finish().await
    }
}

#[async_trait]
impl NativeBuild for NumberedBuild {
    async fn receive(
        &mut self,
        point: SnapshotId,
        guid: StateGuid,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let mut base = [0; 16];
        let mut state = [0; 16];
        for number in [&mut base, &mut state] {
            input.read_exact(number).await.map_err(failed)?;
        }
        if base != [0; 16] && base != *self.present.as_bytes() {
            return Err(refused("begins with another state"));
        }
        let into = self.build.begin_state(false, None).await?;
        receive_changes("numbered pool", &into, input, progress).await?;
        self.build.snapshot(point, guid).await?;
        self.present = Uuid::from_bytes(state);
        self.numbers.0.lock().insert((self.volume, point), self.present);
        Ok(())
    }
}
