//! Transfers whose connections break, whose sender is restarted, and whose receiver is killed, at random points.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod link;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, InstanceId, MemberName, PoolName, SnapshotId, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::fake::FakeStore;
use basalt_storage::{
    Attached, Content, ErrorKind, NewVolume, Point, Progress, Selection, StateGuid, StorageHost, Store, open_pool,
};
use basalt_transfer::{
    Connection, DestinationVolume, Error, FetchOptions, Link, StreamFormat, TemporarySnapshots, fetch,
};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use uuid::Uuid;

use link::Faulty;
use volume::{Contents, contents, difference, edit, make};

/// How many transfers run at once.
const AT_ONCE: u64 = 8;

/// A member with one pool.
struct Member {
    store: Store,
    scratch: TemporarySnapshots,
    dir: tempfile::TempDir,
}

impl Member {
    async fn new(kind: PoolKind) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let host = StorageHost {
            state_dir: dir.path().to_owned(),
            runner: Arc::new(HostRunner),
            member_name: MemberName::new("node1").unwrap(),
            layer_switcher: None,
        };
        let store = match kind {
            PoolKind::Dir => open_pool(&host, &PoolName::new("plain").unwrap(), kind, &BTreeMap::new()).await.unwrap(),
            PoolKind::Zfs | PoolKind::Btrfs | PoolKind::Ceph | PoolKind::Shared => {
                Store::new(Arc::new(FakeStore::new(kind, dir.path().join("fake"))))
            }
        };
        Member { store, scratch: TemporarySnapshots::new(dir.path().join("scratch")), dir }
    }

    async fn receive(&self, link: &dyn Link, order: &Order, progress: &Progress) -> Result<Attached, Error> {
        let target = DestinationVolume {
            store: &self.store,
            error_context: "pool far",
            new_volume: &order.to,
            is_refresh: order.refresh,
            temporary_snapshots: &self.scratch,
            format: StreamFormat::Any,
        };
        fetch(link, target, &order.options, progress).await
    }

    /// Number of snapshots that transfers have noted and not removed.
    fn notes(&self) -> usize {
        std::fs::read_dir(self.dir.path().join("scratch")).map_or(0, Iterator::count)
    }
}

/// What to transfer.
struct Order {
    options: FetchOptions,
    to: NewVolume,
    refresh: bool,
}

fn id() -> VolumeId {
    VolumeId(Uuid::new_v4())
}

fn snapshot() -> SnapshotId {
    SnapshotId(Uuid::new_v4())
}

fn files(id: VolumeId) -> NewVolume {
    NewVolume::root(InstanceId(id.0), Epoch(1), Content::Files, None)
}

fn order(source: VolumeId, snapshots: &[(SnapshotId, SnapshotId)], to: NewVolume, refresh: bool) -> Order {
    let selection = Selection { content_point: Point::Now, snapshots: snapshots.to_vec() };
    Order {
        options: FetchOptions {
            source_volume: source,
            epoch: Epoch(1),
            target_epoch: None,
            selection,
            rate_limit: None,
        },
        to,
        refresh,
    }
}

/// The states of a volume: its snapshots, then the present one.
async fn states(store: &Store, id: VolumeId, snapshots: impl Iterator<Item = SnapshotId>) -> Vec<Contents> {
    let mut states = Vec::new();
    for point in snapshots.map(Point::Snapshot).chain([Point::Now]) {
        states.push(contents(&store.snapshots.view(id, point).await.unwrap()));
    }
    states
}

/// One copy and one refresh with random faults.
async fn transfer(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let kinds = [PoolKind::Dir, PoolKind::Zfs];
    let near = Member::new(kinds[random.random_range(0..2)]).await;
    let far = Member::new(kinds[random.random_range(0..2)]).await;
    let source = id();
    let to = files(id());
    let root = make(&near.store, &files(source), &mut random).await;
    let mut snapshots = Vec::new();
    let mut before = Vec::new();
    for refresh in [false, true] {
        let old = snapshots.len();
        for _ in 0..2 {
            let pair = (snapshot(), snapshot());
            near.store.snapshots.take(source, pair.0).await.unwrap();
            snapshots.push(pair);
            edit(&root, &mut random);
        }
        let order = order(source, &snapshots[old..], to, refresh);
        let link = Faulty::new(&near.store, &near.scratch, &mut random);
        if seed.is_multiple_of(4) {
            link.compress();
        }
        let progress = Progress::new();
        let received = tokio::select! {
            received = far.receive(&link, &order, &progress) => received.is_ok(),
            () = link.killed() => false,
        };
        link.repair();
        if !received {
            let found = far.store.volumes.find(to.id).await.unwrap();
            assert_eq!(found.is_some_and(|found| found.is_complete), refresh, "seed {seed}: all or nothing");
            if refresh {
                let kept = snapshots[..old].iter().map(|(_, new)| *new);
                assert!(states(&far.store, to.id, kept).await == before, "seed {seed}: it is as it was");
            }
            let again = far.receive(&link, &order, &progress).await;
            again.unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
        }
        let sent = states(&near.store, source, snapshots.iter().map(|(old, _)| *old)).await;
        before = states(&far.store, to.id, snapshots.iter().map(|(_, new)| *new)).await;
        assert!(sent == before, "seed {seed}, refresh {refresh}: {}", difference(&sent, &before));
        link.stop().await;
        assert_eq!(near.notes(), 0, "seed {seed}: the sender gives everything back");
    }
}

fn is_root() -> bool {
    let root = std::fs::metadata("/proc/self").is_ok_and(|own| std::os::unix::fs::MetadataExt::uid(&own) == 0);
    if !root {
        basalt_facility::skip(module_path!(), "owners can only be set by root");
    }
    root
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn broken_transfers_end_whole_or_absent() {
    transfers(48).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "make deep"]
async fn many_broken_transfers_end_whole_or_absent() {
    transfers(200).await;
}

async fn transfers(count: u64) {
    if !is_root() {
        return;
    }
    for first in (0..count).step_by(usize::try_from(AT_ONCE).unwrap()) {
        let started: Vec<_> =
            (first..first + AT_ONCE).map(|seed| basalt_runtime::spawn("transfer", transfer(seed))).collect();
        for task in started {
            task.join().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_costs_at_most_one_chunk() {
    let near = Member::new(PoolKind::Zfs).await;
    let far = Member::new(PoolKind::Zfs).await;
    let source = id();
    let mut random = StdRng::seed_from_u64(7);
    let root = make(&near.store, &files(source), &mut random).await;
    let mut noise = vec![0; 8 << 20];
    random.fill_bytes(&mut noise);
    std::fs::write(root.join("large"), noise).unwrap();
    let mut bytes = Vec::new();
    for cuts in [0, 5] {
        let link = Faulty::with_cuts(&near.store, &near.scratch, cuts, 1_000_000);
        far.receive(&link, &order(source, &[], files(id()), false), &Progress::new()).await.unwrap();
        assert_eq!(link.opened(), cuts + 1);
        bytes.push(link.received());
    }
    let chunk = 261 << 10;
    assert!(bytes[1] <= bytes[0] + 5 * chunk, "{bytes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_sends_only_what_differs() {
    let near = Member::new(PoolKind::Zfs).await;
    let far = Member::new(PoolKind::Zfs).await;
    let source = id();
    let to = files(id());
    let mut random = StdRng::seed_from_u64(8);
    let root = make(&near.store, &files(source), &mut random).await;
    std::fs::write(root.join("large"), vec![1; 20 << 20]).unwrap();
    let link = Faulty::with_cuts(&near.store, &near.scratch, 0, 0);
    far.receive(&link, &order(source, &[], to, false), &Progress::new()).await.unwrap();
    let whole = link.received();
    assert!(whole > 20 << 20);
    // Neither has a snapshot: the receiver describes its files.
    std::fs::write(root.join("small"), b"new").unwrap();
    for _ in 0..2 {
        far.receive(&link, &order(source, &[], to, true), &Progress::new()).await.unwrap();
        assert!(link.received() - whole < 200_000, "{}", link.received() - whole);
    }
    let sent = states(&near.store, source, std::iter::empty()).await;
    assert!(sent == states(&far.store, to.id, std::iter::empty()).await);
    assert_eq!(far.notes(), 0);
}

/// The link of a receiver that does not ask for compressed chunks.
#[derive(Debug)]
struct Plain<'a>(&'a Faulty);

#[async_trait::async_trait]
impl Link for Plain<'_> {
    async fn open(&self) -> std::io::Result<Box<dyn Connection>> {
        self.0.open().await
    }

    fn may_compress(&self) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_volumes_take_fewer_bytes_and_less_of_their_limit() {
    let near = Member::new(PoolKind::Zfs).await;
    let far = Member::new(PoolKind::Zfs).await;
    let source = id();
    let to = files(id());
    let root = make(&near.store, &files(source), &mut StdRng::seed_from_u64(12)).await;
    std::fs::write(root.join("large"), vec![1; 8 << 20]).unwrap();
    let link = Faulty::with_cuts(&near.store, &near.scratch, 2, 1500);
    link.compress();
    let mut slow = order(source, &[], to, false);
    // Without compression, this would take 40 seconds.
    slow.options.rate_limit = Some(200_000);
    let progress = Progress::new();
    tokio::time::timeout(Duration::from_secs(30), far.receive(&link, &slow, &progress)).await.unwrap().unwrap();
    let packed = link.received();
    assert!(packed < 200_000, "{packed}");
    let sent = states(&near.store, source, std::iter::empty()).await;
    assert!(sent == states(&far.store, to.id, std::iter::empty()).await);

    far.receive(&Plain(&link), &order(source, &[], files(id()), false), &progress).await.unwrap();
    assert!(link.received() - packed > 8 << 20);
}

/// Tools that copy files give them the old time.
#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_finds_files_that_were_replaced_under_their_old_time() {
    for (kind, with_snapshot) in
        [(PoolKind::Dir, false), (PoolKind::Dir, true), (PoolKind::Zfs, false), (PoolKind::Zfs, true)]
    {
        let near = Member::new(kind).await;
        let far = Member::new(kind).await;
        let source = id();
        let to = files(id());
        let pair = (snapshot(), snapshot());
        let root = make(&near.store, &files(source), &mut StdRng::seed_from_u64(10)).await;
        let write = |text: &str| {
            std::fs::write(root.join("library"), text).unwrap();
            let file = std::fs::File::options().write(true).open(root.join("library")).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(1_500_000_000)).unwrap();
        };
        write("one");
        let snapshots: Vec<_> = with_snapshot.then_some(pair).into_iter().collect();
        for (old, _) in &snapshots {
            near.store.snapshots.take(source, *old).await.unwrap();
        }
        let link = Faulty::with_cuts(&near.store, &near.scratch, 0, 0);
        far.receive(&link, &order(source, &snapshots, to, false), &Progress::new()).await.unwrap();
        for text in ["two", "3rd"] {
            write(text);
            far.receive(&link, &order(source, &snapshots, to, true), &Progress::new()).await.unwrap();
            let sent = states(&near.store, source, std::iter::empty()).await;
            let refreshed = states(&far.store, to.id, std::iter::empty()).await;
            assert!(sent == refreshed, "{kind:?}, {with_snapshot}, {text}: {}", difference(&sent, &refreshed));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sender_that_is_away_at_first_is_waited_for() {
    let near = Member::new(PoolKind::Dir).await;
    let far = Member::new(PoolKind::Dir).await;
    let source = id();
    make(&near.store, &files(source), &mut StdRng::seed_from_u64(11)).await;
    let link = Faulty::with_cuts(&near.store, &near.scratch, 3, 0);
    far.receive(&link, &order(source, &[], files(id()), false), &Progress::new()).await.unwrap();
    assert_eq!(link.opened(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_name_the_reason() {
    let near = Member::new(PoolKind::Zfs).await;
    let far = Member::new(PoolKind::Zfs).await;
    let link = Faulty::with_cuts(&near.store, &near.scratch, 0, 0);
    let to = files(id());
    let refused = far.receive(&link, &order(id(), &[], to, false), &Progress::new()).await.unwrap_err();
    assert!(matches!(&refused, Error::Refused(_)) && refused.to_string().contains("not found"), "{refused:?}");
    assert!(far.store.volumes.find(to.id).await.unwrap().is_none());

    // A full pool names itself, and nothing of the volume is left.
    let fake = Arc::new(FakeStore::new(PoolKind::Zfs, far.dir.path().join("full")));
    fake.fail_next("finish", ErrorKind::NoSpace);
    let full = Member { store: Store::new(fake), scratch: far.scratch.clone(), dir: tempfile::tempdir().unwrap() };
    let source = id();
    make(&near.store, &files(source), &mut StdRng::seed_from_u64(9)).await;
    let error = full.receive(&link, &order(source, &[], to, false), &Progress::new()).await.unwrap_err();
    assert!(matches!(&error, Error::Store(error) if error.kind() == ErrorKind::NoSpace), "{error:?}");
    assert!(full.store.volumes.find(to.id).await.unwrap().is_none());
    link.stop().await;
    assert_eq!(near.store.snapshots.guids(source).await.unwrap(), Vec::<(SnapshotId, StateGuid)>::new());
}
