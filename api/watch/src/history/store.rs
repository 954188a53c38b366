//! Stores the usage history of the objects on one member: the last hour in memory, older points in one archive file per
//! object. Times are seconds since 1970.
//!
//! A `Point` has eight values for one interval: CPU, peak CPU, memory, disk space, and the bytes per second read,
//! written, received and sent. A `Ring` is a ring buffer of points at a fixed interval, in which slot `n` is the `n`th
//! interval since 1970. An `Archive` has three rings, with intervals of 5 minutes, one hour and one day.
//!
//! All methods may block on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use basalt_model::{InstanceId, PoolName};
use basalt_types::history::History;
use parking_lot::Mutex;

use super::Range;
use super::archive::{self, Archive};
use super::ring::{Point, Ring};

/// Seconds between two samples.
pub(super) const SAMPLE_STEP_SECS: u64 = 10;
/// Number of samples per object that are kept in memory.
const SAMPLES_IN_MEMORY: usize = 360;

/// An object whose usage is recorded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Object {
    Member,
    Instance(InstanceId),
    Pool(PoolName),
}

impl Object {
    fn file_name(&self) -> String {
        match self {
            Object::Member => "member".into(),
            Object::Instance(id) => format!("instance-{id}"),
            Object::Pool(name) => format!("pool-{name}"),
        }
    }

    fn from_file_name(name: &str) -> Option<Self> {
        match name.split_once('-') {
            Some(("instance", id)) => id.parse().ok().map(Object::Instance),
            Some(("pool", name)) => PoolName::new(name).ok().map(Object::Pool),
            Some(_) | None => (name == "member").then_some(Object::Member),
        }
    }
}

#[derive(Debug, Clone)]
struct RecentSamples {
    ring: Ring,
    /// Time of the last sample, if the file does not have it yet.
    unsaved_sample_time: Option<u64>,
}

impl Default for RecentSamples {
    fn default() -> Self {
        RecentSamples { ring: Ring::new(SAMPLE_STEP_SECS, SAMPLES_IN_MEMORY), unsaved_sample_time: None }
    }
}

/// The history of one member.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    recent_samples: Mutex<BTreeMap<Object, RecentSamples>>,
}

impl Store {
    /// Creates a store in `directory`. The directory is created when the first file is written.
    pub fn new(directory: PathBuf) -> Self {
        Store { directory, recent_samples: Mutex::default() }
    }

    fn path(&self, object: &Object) -> PathBuf {
        self.directory.join(object.file_name())
    }

    /// Adds samples, and writes each completed 5-minute interval to its archive file. After an error, the other files
    /// are still written.
    pub(super) fn record(&self, now: u64, samples: Vec<(Object, Point)>) -> io::Result<()> {
        let mut due_points = Vec::new();
        let mut samples_by_object = self.recent_samples.lock();
        samples_by_object.retain(|object, object_samples| {
            if let Some(time) = object_samples
                .unsaved_sample_time
                .take_if(|time| *time / archive::STEP_SECS != now / archive::STEP_SECS)
            {
                due_points.push((
                    self.path(object),
                    time,
                    object_samples.ring.combine_interval(time, archive::STEP_SECS),
                ));
            }
            !object_samples.ring.has_expired(now)
        });
        for (object, point) in samples {
            let object_samples = samples_by_object.entry(object).or_default();
            object_samples.ring.put(now, point);
            object_samples.unsaved_sample_time = Some(now);
        }
        drop(samples_by_object);
        let mut outcome = Ok(());
        for (path, time, point) in due_points {
            outcome = outcome.and(Archive::update(&path, |archive| archive.put(time, point)));
        }
        outcome
    }

    /// Returns the recent samples of an object and its archive, to which the samples that are not saved yet have been
    /// added.
    fn load(&self, object: &Object) -> (Ring, Archive) {
        let RecentSamples { ring, unsaved_sample_time } =
            self.recent_samples.lock().get(object).cloned().unwrap_or_default();
        let mut archive = Archive::read(&self.path(object));
        if let Some(time) = unsaved_sample_time {
            archive.put(time, ring.combine_interval(time, archive::STEP_SECS));
        }
        (ring, archive)
    }

    /// Returns the history of an object in a time range, from the ring whose interval suits that range.
    pub(super) fn read(&self, object: &Object, range: Range, now: u64) -> History {
        let (samples, Archive { rings: [five_minutes, hours, days] }) = self.load(object);
        // `count` is the number of the ring's intervals in the range.
        let (ring, count) = match range {
            Range::Hour => (samples, 360),
            Range::Day => (five_minutes, 288),
            Range::Month => (hours, 720),
            Range::Year => (days, 365),
        };
        let first_slot = (now / ring.step_secs + 1).saturating_sub(count);
        let read_column = |column: usize| {
            let values = (first_slot..first_slot + count).map(|slot| ring.get(slot)[column]);
            values.map(|value| (value.is_finite() && value >= 0.0).then_some(value)).collect()
        };
        let [cpu, cpu_peak, memory, disk, read, written, received, sent] = std::array::from_fn(read_column);
        History {
            start: first_slot * ring.step_secs,
            step: ring.step_secs,
            cpu,
            cpu_peak,
            memory,
            disk,
            read,
            written,
            received,
            sent,
        }
    }

    /// Returns the history of an instance for its next owner; empty if there is none.
    pub fn export(&self, id: InstanceId) -> Vec<u8> {
        let object = Object::Instance(id);
        let has_recent_samples = self.recent_samples.lock().contains_key(&object);
        if !has_recent_samples && !self.path(&object).exists() {
            return Vec::new();
        }
        let (samples, archive) = self.load(&object);
        let mut bytes = archive.encode();
        samples.encode(&mut bytes);
        bytes
    }

    /// Fills the gaps in the history of an instance with the data that [`Store::export`] has returned on another
    /// member. Importing the same data again is harmless.
    pub(super) fn import(&self, id: InstanceId, bytes: &[u8], now: u64) -> io::Result<()> {
        let object = Object::Instance(id);
        let mut samples = RecentSamples::default().ring;
        let Some((imported_archive, rest)) = Archive::decode(bytes) else { return Ok(()) };
        if samples.decode(rest).is_some() {
            self.recent_samples.lock().entry(object.clone()).or_default().ring.fill_gaps_from(&samples, now);
        }
        let fill_gaps = |local_archive: &mut Archive| {
            local_archive
                .rings
                .iter_mut()
                .zip(&imported_archive.rings)
                .for_each(|(local, imported)| local.fill_gaps_from(imported, now))
        };
        Archive::update(&self.path(&object), fill_gaps)
    }

    /// Returns the objects that have a file or samples.
    pub(super) fn objects(&self) -> BTreeSet<Object> {
        let files = std::fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut objects: BTreeSet<_> =
            files.filter_map(|file| Object::from_file_name(file.file_name().to_str()?)).collect();
        objects.extend(self.recent_samples.lock().keys().cloned());
        objects
    }

    pub(super) fn remove(&self, object: &Object) -> io::Result<()> {
        self.recent_samples.lock().remove(object);
        match std::fs::remove_file(self.path(object)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIDNIGHT: u64 = 20_000 * 86_400;
    /// The fixed size of an archive file.
    const ARCHIVE_BYTES: usize = 58_144;

    fn known(values: &[Option<f32>]) -> Vec<f32> {
        values.iter().flatten().copied().collect()
    }

    #[test]
    fn samples_are_aggregated_and_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(directory.path().join("history"));
        // The CPU usage is 1 for an hour, and then 3 for 10 minutes, with a single peak of 33.
        for time in (0..4200).step_by(10) {
            let cpu = if time < 3600 {
                1.0
            } else if time == 3700 {
                33.0
            } else {
                3.0
            };
            store.record(MIDNIGHT + time, vec![(Object::Member, [cpu; 8])]).unwrap();
        }
        let now = MIDNIGHT + 4200;
        assert_eq!(known(&store.read(&Object::Member, Range::Day, now).cpu)[11..], [1.0, 4.0, 3.0]);
        store.record(now, Vec::new()).unwrap();
        assert_eq!(std::fs::metadata(store.path(&Object::Member)).unwrap().len(), ARCHIVE_BYTES as u64);
        let restarted = Store::new(store.directory.clone());
        let month = restarted.read(&Object::Member, Range::Month, now);
        assert_eq!((month.start + 719 * month.step, known(&month.cpu)), (MIDNIGHT + 3600, vec![1.0, 3.5]));
        let year = restarted.read(&Object::Member, Range::Year, now);
        assert_eq!((known(&year.cpu), known(&year.cpu_peak)), (vec![2.25], vec![33.0]));
        store.record(now + 3600, Vec::new()).unwrap();
        assert!(store.recent_samples.lock().is_empty(), "what is no longer sampled takes no memory");
    }

    #[test]
    fn a_damaged_file_starts_empty() {
        let directory = tempfile::tempdir().unwrap();
        for damage in [b"BASALTH1 cut short".to_vec(), vec![0; ARCHIVE_BYTES], vec![7; 100_000]] {
            let store = Store::new(directory.path().into());
            std::fs::write(store.path(&Object::Member), damage).unwrap();
            assert!(known(&store.read(&Object::Member, Range::Year, MIDNIGHT).cpu).is_empty());
            store.record(MIDNIGHT, vec![(Object::Member, [2.0; 8])]).unwrap();
            store.record(MIDNIGHT + 300, Vec::new()).unwrap();
            assert_eq!(known(&store.read(&Object::Member, Range::Year, MIDNIGHT).cpu), [2.0]);
        }
    }
}
