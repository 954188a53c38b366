//! Allocates the next segment (file) of the Raft log in advance, and tracks the space that is left in the log. The
//! allocated segment is called the spare.
//!
//! A thread fills the spare with zeros and syncs it, so that using it takes only a rename, and writing to it cannot
//! fail on a full disk. While the spare cannot be created, commands are refused (`check_space`) long before the current
//! segment is full. The rest of that segment is reserved: first for commands that free space, then for votes, for the
//! entries that a new leader must write, and for entries already in flight.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::{info, warn};

use crate::Error;
use crate::identity::sync_dir;

/// How often the creation of a spare is retried while there is no space.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const ZERO_BLOCK_BYTES: usize = 256 << 10;

#[derive(Debug)]
enum State {
    Creating,
    /// The spare exists, with this length in bytes.
    Ready(u64),
    /// The spare cannot be created, usually for lack of space. The text is the error that users see.
    Failed(io::ErrorKind, String),
    Stopped,
}

#[derive(Debug)]
pub(crate) struct SpareSegment {
    dir: PathBuf,
    /// Length of each spare, in bytes.
    length: u64,
    state: Mutex<State>,
    /// Signals a change of `state`.
    changed: Condvar,
    /// Bytes that are left in the current segment.
    free_bytes: AtomicU64,
    /// Set permanently when a write fails: whether the disk was full, and the error.
    write_failure: Mutex<Option<(bool, String)>>,
}

impl SpareSegment {
    /// Starts the thread that creates spares.
    pub(crate) fn start(dir: &Path, length: u64, free_bytes: u64) -> io::Result<(Arc<Self>, JoinHandle<()>)> {
        let spare = Arc::new(SpareSegment {
            dir: dir.to_owned(),
            length,
            state: Mutex::new(State::Creating),
            changed: Condvar::new(),
            free_bytes: AtomicU64::new(free_bytes),
            write_failure: Mutex::new(None),
        });
        let creator = Arc::clone(&spare);
        let thread = std::thread::Builder::new().name("raft-spare".into()).spawn(move || creator.create_spares());
        Ok((spare, thread?))
    }

    fn create_spares(&self) {
        let path = self.dir.join("spare");
        loop {
            let result = create_zeroed_file(&self.dir, &path, self.length);
            let mut state = self.state.lock();
            if matches!(*state, State::Stopped) {
                return;
            }
            let retry_delay = match result {
                Ok(()) => {
                    if matches!(*state, State::Failed(..)) {
                        info!("space is available for the replicated log again");
                    }
                    *state = State::Ready(self.length);
                    None
                }
                Err(error) => {
                    if !matches!(*state, State::Failed(..)) {
                        warn!(%error, path = %path.display(), "no space for the next segment of the replicated log");
                    }
                    *state = State::Failed(error.kind(), error.to_string());
                    Some(RETRY_INTERVAL)
                }
            };
            self.changed.notify_all();
            match retry_delay {
                Some(delay) => {
                    self.changed.wait_for(&mut state, delay);
                }
                None => {
                    while matches!(*state, State::Ready(_)) {
                        self.changed.wait(&mut state);
                    }
                    if matches!(*state, State::Stopped) {
                        return;
                    }
                }
            }
        }
    }

    /// Turns the spare into the segment at `path`, of at least `needed_bytes` bytes; returns its length.
    pub(crate) fn take(&self, path: &Path, needed_bytes: u64) -> io::Result<u64> {
        let mut state = self.state.lock();
        while matches!(*state, State::Creating) {
            self.changed.wait(&mut state);
        }
        match &*state {
            State::Ready(length) if *length >= needed_bytes => {
                let length = *length;
                // Release the lock during disk I/O. The space check of each proposed command takes this lock, and must
                // not block its thread while the disk hangs.
                drop(state);
                fs::rename(self.dir.join("spare"), path)?;
                sync_dir(&self.dir).map_err(into_io)?;
                let mut state = self.state.lock();
                if !matches!(*state, State::Stopped) {
                    *state = State::Creating;
                }
                self.changed.notify_all();
                Ok(length)
            }
            // A single write that is larger than the spare is rare. Its segment is created synchronously.
            State::Ready(_) => {
                drop(state);
                create_zeroed_file(&self.dir, path, needed_bytes)?;
                Ok(needed_bytes)
            }
            State::Failed(kind, reason) => Err(io::Error::new(*kind, reason.clone())),
            State::Stopped | State::Creating => Err(io::Error::other("the log is closed")),
        }
    }

    pub(crate) fn set_free_bytes(&self, free_bytes: u64) {
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
    }

    pub(crate) fn record_write_failure(&self, error: &io::Error) {
        *self.write_failure.lock() = Some((Error::is_full(error), error.to_string()));
    }

    /// Returns the error of a failed write, after which the log cannot be written any more.
    pub(crate) fn write_failure(&self) -> Option<String> {
        self.write_failure.lock().as_ref().map(|(_, reason)| reason.clone())
    }

    /// Whether a write has failed because the disk is full.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.write_failure.lock().as_ref().is_some_and(|(is_disk_full, _)| *is_disk_full)
    }

    /// Checks whether there is space for users' commands in the log. Without a spare, they are refused once less than
    /// half of a segment is free.
    pub(crate) fn check_space(&self) -> Result<(), String> {
        self.check_free_bytes(self.length / 2)
    }

    /// Like `check_space`, for commands that free space and for all entries that a leader sends. Without a spare, they
    /// are refused only once less than a quarter of a segment is free.
    pub(crate) fn check_reserved_space(&self) -> Result<(), String> {
        self.check_free_bytes(self.length / 4)
    }

    fn check_free_bytes(&self, reserved_bytes: u64) -> Result<(), String> {
        if let Some(reason) = self.write_failure() {
            return Err(reason);
        }
        match &*self.state.lock() {
            State::Failed(_, reason) if self.free_bytes.load(Ordering::Relaxed) < reserved_bytes => Err(reason.clone()),
            State::Failed(..) | State::Creating | State::Ready(_) => Ok(()),
            State::Stopped => Err("the log is closed".into()),
        }
    }

    /// Stops the thread.
    pub(crate) fn stop(&self) {
        *self.state.lock() = State::Stopped;
        self.changed.notify_all();
    }
}

fn into_io(error: Error) -> io::Error {
    match error {
        Error::Io { source, .. } => source,
        other => io::Error::other(other),
    }
}

/// Creates a file of zeros atomically and syncs it.
pub(crate) fn create_zeroed_file(dir: &Path, path: &Path, length: u64) -> io::Result<()> {
    let temporary_path = dir.join("spare.new");
    let result = (|| {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary_path)?;
        let zeros = vec![0; ZERO_BLOCK_BYTES];
        let mut remaining_bytes = length;
        while remaining_bytes > 0 {
            let block_bytes = remaining_bytes.min(ZERO_BLOCK_BYTES as u64);
            file.write_all(&zeros[..usize::try_from(block_bytes).expect("a block is small")])?;
            remaining_bytes -= block_bytes;
        }
        file.sync_all()?;
        fs::rename(&temporary_path, path)?;
        sync_dir(dir).map_err(into_io)
    })();
    if result.is_err() {
        // A partial file would waste space on a disk that is already full.
        let _ = fs::remove_file(&temporary_path);
    }
    result
}
