mod groups;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, Timestamp};
use basalt_storage::delta::{self, State};
use basalt_storage::fake::FakeStore;
use basalt_storage::{Content, NewVolume, Progress, Store, TreeView, copy};
use bytes::Bytes;
use serde_json::json;
use uuid::Uuid;

use super::*;
use crate::store::dir::Directory;

const SERIES: VolumeId = VolumeId(Uuid::from_u128(7));
const DAY: u64 = 86_400_000_000;
/// 2024-01-01, a Monday.
const MONDAY: u64 = 1_704_067_200_000_000;

fn key(digit: &str) -> Key {
    Key::parse(&digit.repeat(64)).unwrap()
}

fn guid(day: usize) -> StateGuid {
    StateGuid(Uuid::from_u128(day as u128 + 1))
}

fn state(volume: &Path) -> State {
    State { view: Arc::new(TreeView::new(volume.to_owned(), None, None)), is_live: false }
}

/// What cannot be compressed.
fn noise(size: usize) -> Vec<u8> {
    let mut state = 1u64;
    let mut next = || {
        for shift in [13, 7, 17] {
            state ^= if shift == 7 { state >> shift } else { state << shift };
        }
        state.to_le_bytes()[0]
    };
    (0..size).map(|_| next()).collect()
}

/// The states of a volume on some days, and a place for its backups.
struct Bed {
    dir: tempfile::TempDir,
    days: Vec<PathBuf>,
    store: Store,
}

impl Bed {
    /// A file of this size stays as it is, and others come and go.
    fn new(days: usize, size: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut made: Vec<PathBuf> = Vec::new();
        for day in 0..days {
            let volume = dir.path().join(format!("day{day}"));
            std::fs::create_dir(&volume).unwrap();
            match made.last() {
                Some(before) => copy::copy_volume(before, &volume, &[], &mut |_| {}).unwrap(),
                None => {
                    std::fs::create_dir(volume.join("rootfs")).unwrap();
                    std::fs::write(volume.join("rootfs/large"), noise(size)).unwrap();
                }
            }
            let root = volume.join("rootfs");
            let _ = std::fs::remove_file(root.join(format!("of-day{}", day.wrapping_sub(1))));
            std::fs::write(root.join(format!("of-day{day}")), format!("it is day {day}")).unwrap();
            made.push(volume);
        }
        let store = Store::new(Arc::new(FakeStore::new(PoolKind::Zfs, dir.path().join("pool"))));
        std::fs::create_dir(dir.path().join("target")).unwrap();
        Bed { dir, days: made, store }
    }

    fn target(&self) -> PathBuf {
        self.dir.path().join("target")
    }

    fn store(&self) -> Arc<dyn ObjectStore> {
        Arc::new(Directory::new(self.target()))
    }

    async fn repository(&self) -> Repository {
        Repository::open_or_initialise(self.store(), key("a")).await.unwrap()
    }

    fn source(&self, day: usize) -> Source {
        let at = Timestamp(MONDAY + day as u64 * DAY);
        let state = state(&self.days[day]);
        let subject = json!({"day": day});
        Source { series: SERIES, guid: guid(day), taken_at: at, state, subject_description: subject }
    }

    async fn save(&self, repository: &Repository, day: usize) -> Result<(), Error> {
        match repository.save(&self.source(day), &Progress::new()).await? {
            Some(draft) => repository.complete(draft).await.map(drop),
            None => Ok(()),
        }
    }

    /// Restores the backup of a day, and says whether all is as it was.
    async fn restored(&self, repository: &Repository, day: usize) -> Result<bool, Error> {
        let volume = self.made(repository, day).await?;
        delta::is_same(state(&self.days[day]), state(&volume)).await
    }

    /// Makes a volume of the backup of a day. An error must leave none.
    async fn made(&self, repository: &Repository, day: usize) -> Result<PathBuf, Error> {
        let id = VolumeId(Uuid::new_v4());
        let to = NewVolume::custom(id, Epoch(1), Content::Files, None);
        let progress = Progress::new();
        let done = repository.restore(SERIES, guid(day), &self.store, &to, true, &progress).await;
        let (read, total) = progress.done_and_total();
        assert!(done.is_err() || total > 0 && read == total, "{read} of {total}");
        let made = self.store.volumes.open(id).await.unwrap();
        assert_eq!(made.is_some(), done.is_ok());
        done.map(|()| made.unwrap().volume_directory().to_owned())
    }

    /// All files of the target.
    fn objects(&self) -> Vec<PathBuf> {
        fn below(directory: &Path) -> Vec<PathBuf> {
            let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
            entries.flat_map(|path| if path.is_dir() { below(&path) } else { vec![path] }).collect()
        }
        let mut objects = below(&self.target());
        objects.sort();
        objects
    }
}

#[tokio::test]
async fn directories_are_object_stores() {
    let dir = tempfile::tempdir().unwrap();
    crate::store::conformance::check_store(&Directory::new(dir.path())).await;
    let gone = Directory::new(dir.path().join("gone")).get("a").await.unwrap_err();
    assert!(gone.to_string().contains("there is no directory"), "{gone}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_state_comes_back() {
    let bed = Bed::new(10, 3_000_000);
    let repository = bed.repository().await;
    for day in 0..10 {
        bed.save(&repository, day).await.unwrap();
        bed.save(&repository, day).await.unwrap();
    }
    let saved = repository.list_backups(SERIES).await.unwrap();
    assert_eq!(saved.len(), 10);
    assert!(saved[0].base.is_none() && saved[0].bytes > 1_000_000);
    assert!(saved[1..].iter().all(|saved| saved.base.is_some() && saved.bytes < 100_000), "{saved:?}");
    for (day, saved) in saved.iter().enumerate() {
        assert!(bed.restored(&repository, day).await.unwrap(), "day {day}");
        assert_eq!(repository.read_manifest(SERIES, saved).await.unwrap().subject_description, json!({"day": day}));
    }
    assert_eq!(repository.list_series().await.unwrap(), [SERIES]);
    // What others build on stays until they go.
    assert_eq!(repository.remove(SERIES, guid(0)).await.unwrap_err().kind(), ErrorKind::Busy);
    repository.prune(SERIES, Retention { daily: 2, ..Retention::default() }, Timestamp(MONDAY)).await.unwrap();
    let left: Vec<StateGuid> = repository.list_backups(SERIES).await.unwrap().iter().map(|saved| saved.guid).collect();
    assert_eq!(left, [guid(0), guid(7), guid(8), guid(9)]);
    assert!(bed.restored(&repository, 9).await.unwrap() && bed.restored(&repository, 8).await.unwrap());
    for day in [9, 8, 7, 0, 0] {
        repository.remove(SERIES, guid(day)).await.unwrap();
    }
    assert_eq!(bed.objects(), [bed.target().join(MARKER_OBJECT)]);
}

#[tokio::test]
async fn only_its_key_opens_a_target() {
    let bed = Bed::new(1, 9);
    let empty = Repository::open(bed.store(), key("a")).await.unwrap_err();
    assert!(empty.to_string().contains("not mounted"), "{empty}");
    bed.save(&bed.repository().await, 0).await.unwrap();
    for opened in
        [Repository::open(bed.store(), key("b")).await, Repository::open_or_initialise(bed.store(), key("b")).await]
    {
        let refused = opened.unwrap_err();
        assert!(refused.to_string().contains("another key"), "{refused}");
    }
    let words = ["it is day 0", "rootfs"];
    for object in bed.objects() {
        let bytes = std::fs::read(&object).unwrap();
        let shows = |word: &&str| bytes.windows(word.len()).any(|found| found == word.as_bytes());
        assert_eq!(words.iter().find(|word| shows(word)), None, "{}", object.display());
    }
}

/// As after a disaster: all that a restore needs is there, but not the object that comes first.
#[tokio::test(flavor = "multi_thread")]
async fn the_manifests_prove_the_key_as_well() {
    let bed = Bed::new(1, 9);
    bed.save(&bed.repository().await, 0).await.unwrap();
    let head = bed.target().join(MARKER_OBJECT);
    let whole = std::fs::read(&head).unwrap();
    for content in [None, Some(&whole[..whole.len() - 1])] {
        match content {
            Some(content) => std::fs::write(&head, content).unwrap(),
            None => std::fs::remove_file(&head).unwrap(),
        }
        for opened in
            [Repository::open(bed.store(), key("b")).await, Repository::open_or_initialise(bed.store(), key("b")).await]
        {
            assert!(opened.unwrap_err().to_string().contains("another key"));
        }
        let repository = Repository::open(bed.store(), key("a")).await.unwrap();
        assert!(bed.restored(&repository, 0).await.unwrap());
        assert!(key("a").open(MARKER_OBJECT, std::fs::read(&head).unwrap().into()).await.is_ok(), "it is there again");
    }
}

/// Parts are missing, or a manifest has got another name.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_builds_on_half_a_backup() {
    let bed = Bed::new(4, 50_000);
    let repository = bed.repository().await;
    for day in 0..2 {
        bed.save(&repository, day).await.unwrap();
    }
    let first = bed.target().join(manifest::data_directory(SERIES, guid(0)));
    std::fs::remove_file(first.join("c000000")).unwrap();
    bed.save(&repository, 2).await.unwrap();
    let saved = repository.list_backups(SERIES).await.unwrap();
    assert_eq!(saved[2].base, None);
    assert!(bed.restored(&repository, 2).await.unwrap());
    let manifest = bed.target().join(saved[2].manifest_name(SERIES));
    let renamed = manifest.with_file_name(format!("{} (conflicted copy)", saved[2]));
    std::fs::rename(&manifest, &renamed).unwrap();
    bed.save(&repository, 3).await.unwrap();
    std::fs::rename(&renamed, &manifest).unwrap();
    assert!(bed.restored(&repository, 2).await.unwrap() && bed.restored(&repository, 3).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn altered_and_missing_objects_are_found() {
    let bed = Bed::new(2, 50_000);
    let repository = bed.repository().await;
    for day in 0..2 {
        bed.save(&repository, day).await.unwrap();
    }
    let objects = bed.objects();
    assert!(objects.len() >= 7, "{objects:?}");
    for object in objects.iter().filter(|object| !object.ends_with(MARKER_OBJECT)) {
        let whole = std::fs::read(object).unwrap();
        let name = object.file_name().unwrap().to_string_lossy().into_owned();
        // The first backup need not be described any more.
        let matters = !(name.starts_with('d') && object.to_string_lossy().contains(&guid(0).to_string()));
        let mut altered = whole.clone();
        altered[whole.len() / 2] ^= 1;
        for content in [Some(altered), Some(whole[..whole.len() - 1].to_vec()), None] {
            match &content {
                Some(content) => std::fs::write(object, content).unwrap(),
                None => std::fs::remove_file(object).unwrap(),
            }
            let outcome = bed.restored(&repository, 1).await;
            // Without its description, there is nothing to compare the result with.
            let may_pass = !matters || (name.starts_with('d') && content.is_none());
            assert!(outcome.is_err() || may_pass, "{name} {:?}", content.map(|content| content.len()));
        }
        std::fs::write(object, &whole).unwrap();
    }
    assert!(bed.restored(&repository, 1).await.unwrap());
    // Two objects that have changed places.
    let parts: Vec<&PathBuf> = objects.iter().filter(|object| object.ends_with("c000000")).collect();
    std::fs::copy(parts[0], parts[1]).unwrap();
    assert!(bed.restored(&repository, 1).await.is_err());
}

/// A target with the backups of two days, as the first release writes it. It has to open for ever: backups are needed when
/// nothing else is left. `BASALT_BLESS=1` makes it again, which is right only before that release.
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples/vault");

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_the_first_release_can_be_restored() {
    if !nix::unistd::geteuid().is_root() {
        return basalt_facility::skip(module_path!(), "the files in it belong to root");
    }
    let bed = Bed::new(2, 3_000);
    if std::env::var_os("BASALT_BLESS").is_some() {
        let repository = bed.repository().await;
        for day in 0..2 {
            bed.save(&repository, day).await.unwrap();
        }
        let _ = std::fs::remove_dir_all(SAMPLE);
        for object in bed.objects() {
            let copy = Path::new(SAMPLE).join(object.strip_prefix(bed.target()).unwrap());
            std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
            std::fs::copy(object, copy).unwrap();
        }
    }
    let repository = Repository::open(Arc::new(Directory::new(SAMPLE)), key("a")).await.unwrap();
    for day in 0..2 {
        let root = bed.made(&repository, day).await.unwrap().join("rootfs");
        assert!(std::fs::read(root.join("large")).unwrap() == noise(3_000));
        assert_eq!(std::fs::read_to_string(root.join(format!("of-day{day}"))).unwrap(), format!("it is day {day}"));
        assert_eq!(std::fs::read_dir(root).unwrap().count(), 2);
    }
    let saved = repository.list_backups(SERIES).await.unwrap();
    assert_eq!(repository.read_manifest(SERIES, &saved[1]).await.unwrap().subject_description, json!({"day": 1}));
}

/// A store that becomes unreachable after this many calls. The last call may still have been executed.
#[derive(Debug)]
struct Cut {
    inner: Directory,
    left: AtomicUsize,
    loses_reply: bool,
    /// Whether it is full instead: only uploads count, and fail.
    fills: bool,
}

impl Cut {
    async fn call<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if self.fills { work.await } else { self.counted(work).await }
    }

    async fn counted<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let left = self.left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).unwrap_or(0);
        if left > 1 {
            return work.await;
        }
        if left == 1 && self.loses_reply {
            let _ = work.await;
        }
        let kind = if self.fills { std::io::ErrorKind::StorageFull } else { std::io::ErrorKind::TimedOut };
        Err(Error::io("target", "answer", kind))
    }
}

#[async_trait]
impl ObjectStore for Cut {
    async fn put(&self, name: &str, object: Bytes) -> Result<(), Error> {
        self.counted(self.inner.put(name, object)).await
    }

    async fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.call(self.inner.get(name)).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, Error> {
        self.call(self.inner.list(directory)).await
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        self.call(self.inner.remove(name)).await
    }

    async fn clear(&self, directory: &str) -> Result<(), Error> {
        self.call(self.inner.clear(directory)).await
    }
}

/// As if the member had been killed, or the place had gone, at each step of a backup with its clean-up.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_backup_or_prune_leaves_only_complete_backups() {
    let keep = Retention { daily: 1, ..Retention::default() };
    for loses_reply in [false, true] {
        let mut calls = 2;
        let mut done = false;
        while !done {
            let bed = Bed::new(4, 3_000);
            let repository = bed.repository().await;
            for day in 0..3 {
                bed.save(&repository, day).await.unwrap();
            }
            let cut =
                Cut { inner: Directory::new(bed.target()), left: AtomicUsize::new(calls), loses_reply, fills: false };
            let run = async {
                let repository = Repository::open(Arc::new(cut), key("a")).await?;
                bed.save(&repository, 3).await?;
                repository.prune(SERIES, keep, Timestamp(MONDAY)).await
            };
            done = run.await.is_ok();
            for saved in repository.list_backups(SERIES).await.unwrap() {
                let day = (0..4).find(|day| guid(*day) == saved.guid).unwrap();
                assert!(bed.restored(&repository, day).await.unwrap(), "{calls} calls, day {day}");
            }
            // The next run finishes, and removes what this one has left.
            bed.save(&repository, 3).await.unwrap();
            repository.prune(SERIES, keep, Timestamp(MONDAY)).await.unwrap();
            let left = repository.list_backups(SERIES).await.unwrap();
            assert_eq!(left.iter().map(|saved| saved.guid).collect::<Vec<_>>(), [guid(0), guid(3)], "{calls} calls");
            assert!(bed.restored(&repository, 3).await.unwrap());
            let data = bed.store().list(&manifest::series_data_directory(SERIES)).await.unwrap();
            assert_eq!(data.len(), 2, "{calls} calls: {data:?}");
            assert!(repository.list_damaged(SERIES, &left).await.unwrap().is_empty(), "an outage is no damage");
            calls += 1;
        }
        assert!(calls > 15, "{calls}");
    }
}

/// Another member, which had lost its connection to the cluster, continues a backup that is no longer awaited.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_manifest_makes_no_backup() {
    let bed = Bed::new(2, 50_000);
    let repository = bed.repository().await;
    let draft = repository.save(&bed.source(0), &Progress::new()).await.unwrap().unwrap();
    bed.save(&repository, 1).await.unwrap();
    assert!(repository.complete(draft).await.unwrap_err().to_string().contains("removed by somebody else"));
    assert_eq!(repository.list_backups(SERIES).await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_stays_of_runs_without_an_end() {
    let bed = Bed::new(3, 50_000);
    let repository = bed.repository().await;
    bed.save(&repository, 0).await.unwrap();
    let before = bed.objects().len();
    let long_after = Timestamp(MONDAY);
    let abandoned = repository.save(&bed.source(1), &Progress::new()).await.unwrap().unwrap();
    assert!(bed.objects().len() > before);
    repository.abandon(abandoned).await.unwrap();
    assert_eq!(bed.objects().len(), before);
    // As of a killed member: nobody comes back to a series whose volume was deleted.
    drop(repository.save(&bed.source(2), &Progress::new()).await.unwrap());
    repository.remove_stale_data(long_after, |_| false).await.unwrap();
    repository.remove_stale_data(Timestamp(1), |_| true).await.unwrap();
    assert!(bed.objects().len() > before);
    repository.remove_stale_data(long_after, |series| series == SERIES).await.unwrap();
    assert_eq!(bed.objects().len(), before);
    assert!(bed.restored(&repository, 0).await.unwrap());
}

/// Files are patched, punched, resized, linked and replaced from day to day.
#[tokio::test]
async fn single_files_are_read_as_they_were_saved() {
    use std::os::unix::fs::{FileExt, symlink};

    use basalt_port::backup_targets::StoredContent;
    use basalt_port::files::FileError;
    use futures_util::TryStreamExt;

    use crate::browse::{Browser, Mount};

    let bed = Bed::new(3, parts::PART_SIZE + 700_001);
    let repository = bed.repository().await;
    for (day, size) in [parts::PART_SIZE as u64 + 700_001, 3_000_001, 12_000_000].into_iter().enumerate() {
        let root = bed.days[day].join("rootfs");
        let large = std::fs::File::options().write(true).open(root.join("large")).unwrap();
        large.write_all_at(&vec![0; day * 600_000], 1_000_000).unwrap();
        large.write_all_at(b"patch", 262_142 * day as u64).unwrap();
        large.set_len(size).unwrap();
        std::fs::create_dir_all(root.join("a/b")).unwrap();
        std::fs::write(root.join("a/b/kept"), "kept").unwrap();
        std::fs::hard_link(root.join(["a/b/kept", "large", "a/b/kept"][day]), root.join("a/link")).unwrap();
        for (target, link) in [("/../a/b", "absolute"), ("../a/./b", "a/relative"), ("loop", "loop")] {
            symlink(target, root.join(link)).unwrap();
        }
        bed.save(&repository, day).await.unwrap();
    }
    for (day, directory) in bed.days.iter().enumerate() {
        let mount = |path: &str, within: &str, backup| Mount { path: path.into(), source_path: within.into(), backup };
        let mounts = [
            mount("/", "", Some((SERIES, guid(day)))),
            mount("/srv/data/", "a", Some((SERIES, guid(0)))),
            mount("/srv/data/cache", "", None),
        ];
        let browser = Browser::new(repository.clone(), mounts);
        let read = async |path: &str| -> Result<Vec<u8>, FileError> {
            Ok(match browser.open(Path::new(path)).await?.content {
                StoredContent::DirectoryEntries(names) => names.join(" ").into(),
                StoredContent::LinkTarget(target) => target,
                StoredContent::Data(data) => data.try_collect::<Vec<_>>().await.unwrap().concat(),
            })
        };
        for path in ["large", "a/link", &format!("of-day{day}")] {
            let saved = std::fs::read(directory.join("rootfs").join(path)).unwrap();
            assert!(read(path).await.unwrap() == saved, "{path} of day {day}");
        }
        for path in ["/absolute/kept", "a/relative/../b/kept", "/absolute/", "/srv/data/link"] {
            assert_eq!(read(path).await.unwrap(), b"kept", "{path}");
        }
        assert_eq!(read("/..").await.unwrap(), format!("a absolute large loop of-day{day}").as_bytes());
        assert_eq!(read("/absolute").await.unwrap(), b"/../a/b");
        for (path, why) in
            [("/loop/x", "levels"), ("/large/x", "Not a dir"), ("/x", "No such"), ("/srv/data/cache/x", "not in this")]
        {
            assert!(read(path).await.unwrap_err().to_string().contains(why), "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_does_not_fit_leaves_nothing() {
    let bed = Bed::new(1, 9);
    std::fs::write(bed.days[0].join("rootfs/large"), vec![1; parts::PART_SIZE]).unwrap();
    bed.repository().await;
    // Two parts of changes, the description and the manifest.
    for upload in 1..=4 {
        let left = AtomicUsize::new(upload);
        let full = Cut { inner: Directory::new(bed.target()), left, loses_reply: false, fills: true };
        let repository = Repository::open(Arc::new(full), key("a")).await.unwrap();
        assert_eq!(bed.save(&repository, 0).await.unwrap_err().kind(), ErrorKind::NoSpace);
        assert_eq!(bed.objects(), [bed.target().join(MARKER_OBJECT)], "upload {upload}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_remembered_and_the_next_backup_is_full() {
    for (day, affected, retained) in [(0, &[0, 1, 2][..], 2), (2, &[2], 3)] {
        let bed = Bed::new(5, 3_000);
        let repository = bed.repository().await;
        for day in 0..3 {
            bed.save(&repository, day).await.unwrap();
        }
        let flip = || {
            let part = bed.target().join(manifest::data_directory(SERIES, guid(day))).join("c000000");
            let mut content = std::fs::read(&part).unwrap();
            content[60] ^= 1;
            std::fs::write(part, content).unwrap();
        };
        let saved = async || repository.list_backups(SERIES).await.unwrap();
        let damaged = async || repository.list_damaged(SERIES, &saved().await).await.unwrap();
        flip();
        bed.restored(&bed.repository().await, 2).await.unwrap_err();
        assert_eq!(damaged().await, affected.iter().copied().map(guid).collect());
        repository.prune(SERIES, Retention::default(), Timestamp(MONDAY)).await.unwrap();
        assert_eq!(saved().await.len(), retained, "the newest good backup stays");
        for (day, base) in [(3, None), (4, Some(guid(3)))] {
            bed.save(&repository, day).await.unwrap();
            assert_eq!(saved().await.last().unwrap().base, base);
            assert!(bed.restored(&repository, day).await.unwrap());
        }
        assert!(
            bed.target().join(manifest::data_directory(SERIES, guid(2))).join("d000000").exists(),
            "it can still be verified"
        );
        flip();
        assert!(bed.restored(&repository, 2).await.unwrap() && damaged().await.is_empty(), "it was repaired");
    }
}
