//! Opening the log after a crash, on a full disk, and on a broken disk.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::Path;
use std::task::{Context, Wake, Waker};

use futures_util::FutureExt;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorageExt;
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;

use super::super::writer::HardState;
use super::*;
use crate::types::{Request, TypeConfig};

const LENGTH: u64 = 64 << 10;

fn metrics() -> Metrics {
    Metrics::register(&prometheus::Registry::new()).unwrap()
}

fn id(term: u64, index: u64) -> LogId {
    let leader = openraft::alias::LeaderIdOf::<TypeConfig>::new(term, 1);
    LogId::new(leader.to_committed(), index)
}

fn entry(index: u64, size: usize) -> Entry {
    // No zero bytes, as in real commands.
    let body: Vec<u8> =
        (0..size).map(|i| u8::try_from(1 + (i * 7 + usize::try_from(index).unwrap()) % 250).unwrap()).collect();
    Entry::new(id(1, index), openraft::EntryPayload::Normal(Request::from_wire(body.into())))
}

fn open(dir: &Path) -> Result<Log, Error> {
    Log::open(dir, LENGTH, metrics())
}

async fn closed_with(dir: &Path, sizes: &[usize]) {
    Log::create(dir, LENGTH).unwrap();
    let mut log = open(dir).unwrap();
    log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    for (index, size) in (0u64..).zip(sizes) {
        log.blocking_append([entry(index, *size)]).await.unwrap();
    }
    log.close().await.unwrap();
}

fn all_entries(log: &Log) -> Vec<Entry> {
    log.0.content.lock().range(&..)
}

/// Start offsets of the frames of a segment, then the end of the last frame without its padding.
fn frames(path: &Path) -> Vec<usize> {
    let bytes = fs::read(path).unwrap();
    let found = segment::scan(path, &bytes, true).unwrap();
    let mut at = segment::HEAD_BYTES;
    let mut starts = Vec::new();
    for payload in &found.payloads {
        starts.push(at);
        at += segment::frame_size(payload.len());
    }
    starts.push(starts.last().unwrap() + 32 + found.payloads.last().unwrap().len() + 4);
    starts
}

#[tokio::test]
async fn reopens_as_it_was() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10, 2000, 1]).await;
    let mut log = open(dir.path()).unwrap();
    assert_eq!(all_entries(&log), [entry(0, 10), entry(1, 2000), entry(2, 1)]);
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(1, 1)));
    log.truncate_after(Some(id(1, 1))).await.unwrap();
    log.blocking_append([entry(2, 5)]).await.unwrap();
    log.save_committed(Some(id(1, 1))).await.unwrap();
    log.purge(id(1, 0)).await.unwrap();
    log.close().await.unwrap();
    let mut log = open(dir.path()).unwrap();
    assert_eq!(all_entries(&log), [entry(1, 2000), entry(2, 5)]);
    assert_eq!(log.read_committed().await.unwrap(), Some(id(1, 1)));
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(id(1, 0)));
}

#[tokio::test]
async fn a_committed_index_is_written_when_nothing_else_is() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10]).await;
    let mut log = open(dir.path()).unwrap();
    log.save_committed(Some(id(1, 0))).await.unwrap();
    let path = segment_path(dir.path(), 1);
    let began = std::time::Instant::now();
    while replay(dir.path()).unwrap().content.hard_state.committed.is_none() {
        assert!(began.elapsed().as_secs() < 10, "not written: {}", path.display());
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn segments_follow_each_other_and_old_ones_are_deleted() {
    let dir = TempDir::new().unwrap();
    let sizes: Vec<usize> = (0..400).map(|i| 100 + (i * 37) % 3000).collect();
    closed_with(dir.path(), &sizes).await;
    let many = segment_numbers(dir.path()).unwrap();
    assert!(many.len() > 5, "{many:?}");
    let mut log = open(dir.path()).unwrap();
    assert_eq!(all_entries(&log).len(), 400);
    log.purge(id(1, 390)).await.unwrap();
    log.close().await.unwrap();
    let few = segment_numbers(dir.path()).unwrap();
    assert!(few.len() <= 2 && few.last() == many.last(), "{few:?}");
    let mut log = open(dir.path()).unwrap();
    assert_eq!(all_entries(&log).first().unwrap().log_id, id(1, 391));
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(1, 1)), "each segment repeats the vote");
    // The log continues over several more segments.
    for index in 400..600 {
        log.blocking_append([entry(index, 900)]).await.unwrap();
    }
    log.close().await.unwrap();
    assert_eq!(all_entries(&open(dir.path()).unwrap()).last().unwrap(), &entry(599, 900));
}

#[tokio::test]
async fn a_record_larger_than_a_segment_gets_its_own() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10, 200_000, 10]).await;
    assert_eq!(all_entries(&open(dir.path()).unwrap()).len(), 3);
}

/// The file ends at any byte of the last record: that record was never acknowledged, and those before it are intact.
#[tokio::test]
async fn a_last_record_cut_off_anywhere_is_dropped() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10, 20, 1500]).await;
    let path = segment_path(dir.path(), 1);
    let whole = fs::read(&path).unwrap();
    let frames = frames(&path);
    let [.., last, end] = frames[..] else { panic!("{frames:?}") };
    for cut in last..end {
        fs::write(&path, &whole[..cut]).unwrap();
        let replayed = replay(dir.path()).unwrap_or_else(|e| panic!("cut at {cut}: {e}"));
        assert_eq!(replayed.content.entries().len(), 2, "cut at {cut}");
        assert_eq!(replayed.current.offset as usize, last);
    }
    // The log is usable after the repair.
    fs::write(&path, &whole[..last + 700]).unwrap();
    let mut log = open(dir.path()).unwrap();
    log.blocking_append([entry(2, 40)]).await.unwrap();
    log.close().await.unwrap();
    assert_eq!(all_entries(&open(dir.path()).unwrap()), [entry(0, 10), entry(1, 20), entry(2, 40)]);
}

/// Any subset of the last record's sectors was not written.
#[tokio::test]
async fn a_last_record_with_unwritten_sectors_is_dropped() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10, 20, 2500]).await;
    let path = segment_path(dir.path(), 1);
    let whole = fs::read(&path).unwrap();
    let frames = frames(&path);
    let [.., last, end] = frames[..] else { panic!("{frames:?}") };
    let sectors: Vec<(usize, usize)> =
        (last / 512..end.div_ceil(512)).map(|s| ((s * 512).max(last), ((s + 1) * 512).min(end))).collect();
    for missing in 1u32..1 << sectors.len() {
        let mut torn = whole.clone();
        for (at, (from, to)) in sectors.iter().enumerate() {
            if missing & (1 << at) != 0 {
                torn[*from..*to].fill(0);
            }
        }
        if torn == whole {
            continue;
        }
        fs::write(&path, &torn).unwrap();
        let replayed = replay(dir.path()).unwrap_or_else(|e| panic!("without {missing:b}: {e}"));
        assert_eq!(replayed.content.entries().len(), 2, "without {missing:b}");
    }
}

/// Any byte of any record is changed: acknowledged data is lost, and the error says so.
#[tokio::test]
async fn a_changed_byte_is_damage() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10, 300, 900]).await;
    let path = segment_path(dir.path(), 1);
    let whole = fs::read(&path).unwrap();
    let starts = frames(&path);
    let found = segment::scan(&path, &whole, true).unwrap();
    let used: Vec<usize> = found
        .payloads
        .iter()
        .zip(&starts)
        .flat_map(|(payload, start)| *start..start + 32 + payload.len() + 4)
        .chain(0..40)
        .collect();
    for at in used {
        let mut bad = whole.clone();
        bad[at] ^= 0x40;
        fs::write(&path, &bad).unwrap();
        match replay(dir.path()) {
            Err(error @ Error::Damaged { .. }) => {
                assert!(error.to_string().contains("basalt cluster remove --force"), "{error}");
            }
            Err(other) => panic!("byte {at}: {other}"),
            Ok(_) => panic!("the change of byte {at} was not detected"),
        }
    }
}

#[tokio::test]
async fn missing_and_erased_segments_are_damage() {
    let dir = TempDir::new().unwrap();
    let sizes = vec![1000; 300];
    closed_with(dir.path(), &sizes).await;
    let numbers = segment_numbers(dir.path()).unwrap();
    assert!(numbers.len() > 4);
    for number in &numbers {
        let path = segment_path(dir.path(), *number);
        let whole = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let last = number == numbers.last().unwrap();
        // Nothing else records that the last segment existed.
        assert!(last || matches!(replay(dir.path()), Err(Error::Damaged { .. })), "without {number}");
        for (from, to) in [(0, 512), (segment::HEAD_BYTES, segment::HEAD_BYTES + 2048), (8192, 8192 + 4096)] {
            let mut erased = whole.clone();
            erased[from..to].fill(0);
            fs::write(&path, &erased).unwrap();
            assert!(matches!(replay(dir.path()), Err(Error::Damaged { .. })), "{number} without {from}..{to}");
        }
        fs::write(&path, &whole).unwrap();
    }
    for number in numbers {
        fs::remove_file(segment_path(dir.path(), number)).unwrap();
    }
    assert!(matches!(replay(dir.path()), Err(Error::Damaged { .. })));
}

/// A crash between taking a spare segment and writing it.
#[tokio::test]
async fn a_segment_that_was_never_written_is_dropped() {
    let dir = TempDir::new().unwrap();
    closed_with(dir.path(), &[10, 20]).await;
    let unused = segment_path(dir.path(), 2);
    fs::write(&unused, vec![0; 64 << 10]).unwrap();
    let log = open(dir.path()).unwrap();
    assert_eq!(all_entries(&log).len(), 2);
    assert!(!unused.exists());
}

/// Reports the recorded cause of a failure at the moment when a caller is woken, on the writer's own thread.
struct CauseAtWake(Arc<SpareSegment>, std::sync::mpsc::Sender<Option<String>>);

impl Wake for CauseAtWake {
    fn wake(self: Arc<Self>) {
        self.1.send(self.0.write_failure()).unwrap();
    }
}

#[tokio::test]
async fn a_failed_write_is_reported_and_nothing_is_written_after_it() {
    let dir = TempDir::new().unwrap();
    Log::create(dir.path(), LENGTH).unwrap();
    let replayed = replay(dir.path()).unwrap();
    let (spare, maker) = SpareSegment::start(dir.path(), LENGTH, LENGTH).unwrap();
    let mut current = replayed.current;
    // A file that is not writable stands for a broken disk.
    current.file = File::open(segment_path(dir.path(), 1)).unwrap();
    let queue = Arc::<Queue>::default();
    let ops = Arc::clone(&queue);
    let writer = Writer {
        dir: dir.path().to_owned(),
        current,
        full_segments: VecDeque::new(),
        next_sequence: replayed.next_sequence,
        hard_state: HardState::default(),
        spare: Arc::clone(&spare),
        metrics: metrics(),
    };
    let thread = std::thread::spawn(move || writer.run(&ops));
    let (seen, causes) = std::sync::mpsc::channel();
    let waker = Waker::from(Arc::new(CauseAtWake(Arc::clone(&spare), seen)));
    for _ in 0..2 {
        let (reply, mut answer) = oneshot::channel();
        assert!(answer.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        queue.push(Op::Vote(Vote::new(1, 1), reply)).unwrap();
        assert!(causes.recv().unwrap().is_some(), "the cause is recorded before any caller sees the error");
        answer.await.unwrap().unwrap_err();
    }
    assert!(spare.write_failure().is_some() && spare.check_space().is_err() && !spare.is_out_of_space());
    queue.close();
    thread.join().unwrap();
    spare.stop();
    maker.join().unwrap();
}

/// After any sequence of operations, the log on disk equals the log in memory.
#[tokio::test]
async fn random_histories_are_read_back() {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    for seed in 0..12 {
        let mut random = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        Log::create(dir.path(), LENGTH).unwrap();
        let mut log = open(dir.path()).unwrap();
        let mut next = 0u64;
        let mut purged = None::<u64>;
        let mut term = 1;
        for _ in 0..120 {
            let floor = purged.map_or(0, |p| p + 1);
            match random.random_range(0..12) {
                0..6 => {
                    let count = random.random_range(1..5);
                    let entries: Vec<_> =
                        (next..next + count).map(|i| entry(i, random.random_range(1..3000))).collect();
                    log.blocking_append(entries).await.unwrap();
                    next += count;
                }
                6 if next > floor => {
                    next = random.random_range(floor..next);
                    log.truncate_after(next.checked_sub(1).map(|i| id(1, i))).await.unwrap();
                }
                7 if next > floor => {
                    let upto = random.random_range(floor..next);
                    log.purge(id(1, upto)).await.unwrap();
                    purged = Some(upto);
                }
                8 => {
                    // As when a snapshot is installed that extends beyond the log.
                    next += 5;
                    purged = Some(next - 1);
                    log.purge(id(1, next - 1)).await.unwrap();
                }
                9 => {
                    term += 1;
                    log.save_vote(&Vote::new(term, 1)).await.unwrap();
                }
                _ => {
                    let before =
                        (all_entries(&log), log.read_vote().await.unwrap(), log.get_log_state().await.unwrap());
                    log.close().await.unwrap();
                    log = open(dir.path()).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
                    let after = (all_entries(&log), log.read_vote().await.unwrap(), log.get_log_state().await.unwrap());
                    assert_eq!(before, after, "seed {seed}");
                }
            }
        }
        log.close().await.unwrap();
    }
}
