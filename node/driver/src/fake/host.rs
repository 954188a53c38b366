//! The host that fake guests run on. It outlives drivers and, when stored in a directory, the agent's process too. Its
//! boot number counts simulated reboots. A slot is all that the host stores about one instance. A test scripts a
//! failure by storing it in the slot, and the next matching call of the driver (an `Op`) then returns it.
//!
//! ```text
//!   DIR/<instance id>.json   a slot: the guest, scripted failures, call counts        replaced by rename
//!   DIR/boot                 how often the host was booted
//!   DIR/lock                 flock around each change: the agent and a test are two processes
//!   DIR/wake                 FIFO of instance ids (16 bytes each) that the listening driver must inspect again
//! ```

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use basalt_model::InstanceId;
use basalt_runtime::fs::replace_file_without_sync;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::directory::{directory_error, load_slot, open_wake_fifo, slot_path};
use super::slot::{Failure, Guest, InstanceSlot, Op};
use crate::{Error, Event, GuestStatus, State};

#[derive(Debug, Default)]
struct HostState {
    slots: BTreeMap<InstanceId, InstanceSlot>,
    boot: u64,
    delays: BTreeMap<Op, Duration>,
    listener: Option<mpsc::Sender<Event>>,
}

/// A fake host. To simulate a restart of the agent, create a new driver on the same host.
#[derive(Debug)]
pub struct FakeHost {
    in_memory: Mutex<HostState>,
    directory: Option<PathBuf>,
    next_pid_counter: AtomicU32,
    changes: watch::Sender<u64>,
}

impl FakeHost {
    /// A host in memory.
    pub fn new() -> Arc<Self> {
        Arc::new(Self::with_storage(None))
    }

    /// A host stored in a directory, which is created if missing. It survives the process, and a second process that
    /// opens the same directory can script it while the first one runs.
    pub fn in_directory(path: impl Into<PathBuf>) -> io::Result<Arc<Self>> {
        let path = path.into();
        std::fs::create_dir_all(&path)?;
        match nix::unistd::mkfifo(&path.join("wake"), nix::sys::stat::Mode::S_IRUSR | nix::sys::stat::Mode::S_IWUSR) {
            Ok(()) | Err(nix::errno::Errno::EEXIST) => {}
            Err(errno) => return Err(errno.into()),
        }
        Ok(Arc::new(Self::with_storage(Some(path))))
    }

    fn with_storage(directory: Option<PathBuf>) -> Self {
        // The pids of fake guests differ between the agents of a testbed. They are never real pids, which end at
        // 4194304.
        let first_pid = 5_000_000 + (std::process::id() % 1000) * 1_000_000;
        let changes = watch::channel(0).0;
        FakeHost { in_memory: Mutex::default(), directory, next_pid_counter: AtomicU32::new(first_pid), changes }
    }

    /// The next `op` on `id` fails with `text` and has no effect.
    pub fn fail_next(&self, id: InstanceId, op: Op, text: &str) -> Result<(), Error> {
        self.add_failure(id, Failure { op, text: text.to_owned(), takes_effect: false })
    }

    /// The next `op` on `id` takes effect, but is reported as failed with `text`.
    pub fn fail_next_after_effect(&self, id: InstanceId, op: Op, text: &str) -> Result<(), Error> {
        self.add_failure(id, Failure { op, text: text.to_owned(), takes_effect: true })
    }

    fn add_failure(&self, id: InstanceId, failure: Failure) -> Result<(), Error> {
        self.edit_slot(id, |slot| slot.failures.push(failure))
    }

    /// Makes each `op` take this long from now on. Not stored in the directory.
    pub fn set_delay(&self, op: Op, delay: Duration) {
        self.in_memory.lock().delays.insert(op, delay);
    }

    /// Sets whether the guest ignores a clean stop.
    pub fn ignore_stop(&self, id: InstanceId, ignores_stop: bool) -> Result<(), Error> {
        self.edit_slot(id, |slot| {
            if let Some(guest) = &mut slot.guest {
                guest.ignores_stop = ignores_stop;
            }
        })
    }

    /// Ends the guest as if it had shut down by itself; the listening driver gets an event. Returns whether it was
    /// running.
    pub fn kill(&self, id: InstanceId) -> Result<bool, Error> {
        let was_running = self.edit_slot(id, |slot| match &mut slot.guest {
            Some(guest) if guest.state != State::Stopped => {
                guest.mark_stopped();
                true
            }
            Some(_) | None => false,
        })?;
        self.wake_driver(id)?;
        Ok(was_running)
    }

    /// Reboots the host: all guests stop, and the driver gets no event.
    pub fn reboot(&self) -> Result<(), Error> {
        for status in self.guests()? {
            self.edit_slot(status.id, |slot| {
                if let Some(guest) = &mut slot.guest {
                    guest.mark_stopped();
                }
            })?;
        }
        let next_boot = self.boot_number()? + 1;
        self.in_memory.lock().boot = next_boot;
        self.with_directory("boot", |directory| {
            replace_file_without_sync(&directory.join("boot"), next_boot.to_string().as_bytes(), 0o644)
        })?;
        Ok(())
    }

    /// Number of calls of `op` for `id`, including failed ones.
    pub fn call_count(&self, id: InstanceId, op: Op) -> Result<u64, Error> {
        Ok(self.slot(id)?.call_counts.get(&op).copied().unwrap_or(0))
    }

    /// All guests.
    pub fn guests(&self) -> Result<Vec<GuestStatus>, Error> {
        let boot = self.boot_number()?;
        let mut statuses = Vec::new();
        for id in self.ids()? {
            statuses.extend(self.slot(id)?.guest.map(|guest| guest.status(id, boot)));
        }
        Ok(statuses)
    }

    /// Returns the source of each of a guest's disks, by device.
    pub fn disks(&self, id: InstanceId) -> Result<BTreeMap<String, PathBuf>, Error> {
        Ok(self.slot(id)?.guest.map(|guest| guest.disks).unwrap_or_default())
    }

    /// Makes a guest fail to release one of its disks when that disk is detached.
    pub fn keep_disk(&self, id: InstanceId, device: &str) -> Result<(), Error> {
        self.edit_slot(id, |slot| {
            let guest = slot.guest.as_mut().ok_or(Error::NotFound { id })?;
            guest.unreleased_disk = guest.disks.get(device).cloned();
            Ok(())
        })?
    }

    /// Number of guests that run or are frozen.
    pub fn running_count(&self) -> Result<usize, Error> {
        Ok(self.guests()?.iter().filter(|status| status.state != State::Stopped).count())
    }

    /// Counts a call of `op`, and fails if it is scripted to fail without effect.
    pub(super) fn begin_operation(&self, id: InstanceId, op: Op) -> Result<(), Error> {
        self.edit_slot(id, |slot| {
            *slot.call_counts.entry(op).or_default() += 1;
            let takes_effect = false;
            slot.take_failure(id, op, takes_effect)
        })?
    }

    /// Applies `change` to the guest, and then fails if `op` is scripted to fail after taking effect.
    pub(super) fn change_guest<T>(
        &self,
        id: InstanceId,
        op: Op,
        change: impl FnOnce(&mut Option<Guest>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = self.edit_slot(id, |slot| {
            let mut guest = slot.guest.clone();
            let value = change(&mut guest)?;
            slot.guest = guest;
            let takes_effect = true;
            slot.take_failure(id, op, takes_effect).map(|()| value)
        })?;
        self.changes.send_modify(|n| *n += 1);
        result
    }

    pub(super) fn guest(&self, id: InstanceId) -> Result<Option<Guest>, Error> {
        Ok(self.slot(id)?.guest)
    }

    /// Number of the host's present boot.
    pub fn boot_number(&self) -> Result<u64, Error> {
        let stored_boot =
            self.with_directory("boot", |directory| match std::fs::read_to_string(directory.join("boot")) {
                Ok(text) => text.trim().parse().map_err(io::Error::other),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
                Err(error) => Err(error),
            })?;
        Ok(stored_boot.unwrap_or_else(|| self.in_memory.lock().boot))
    }

    pub(super) fn delay(&self, op: Op) -> Duration {
        self.in_memory.lock().delays.get(&op).copied().unwrap_or_default()
    }

    pub(super) fn next_pid(&self) -> u32 {
        self.next_pid_counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Subscribes to a counter that is incremented after every change that this process knows of.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Makes `listener` the only receiver of events.
    pub(super) fn listen(self: &Arc<Self>, listener: mpsc::Sender<Event>) {
        let is_first_listener = self.in_memory.lock().listener.replace(listener).is_none();
        if !is_first_listener {
            return;
        }
        let Some(directory) = self.directory.clone() else { return };
        // Open the FIFO before spawning the thread: until it is open, wake-ups are dropped.
        let is_listener = true;
        let Ok(mut wake_fifo) = open_wake_fifo(&directory, is_listener) else { return };
        let host = Arc::downgrade(self);
        // A thread reads the FIFO, because read(2) blocks. The thread ends at the first wake-up after the host was
        // dropped, which is why `Drop` sends a wake-up.
        std::thread::spawn(move || {
            let mut bytes = [0u8; 16];
            while wake_fifo.read_exact(&mut bytes).is_ok() {
                let Some(host) = host.upgrade() else { return };
                // An id of all zeros is the wake-up that `Drop` sends, possibly in another process. It names no
                // instance.
                if bytes != [0; 16] {
                    host.notify(InstanceId(uuid::Uuid::from_bytes(bytes)));
                }
            }
        });
    }

    /// Notifies the driver of a change to `id`, here or in the process that uses the directory.
    fn wake_driver(&self, id: InstanceId) -> Result<(), Error> {
        let bytes = id.0.into_bytes();
        let is_listener = false;
        let fifo_result = self.with_directory("wake", |directory| match open_wake_fifo(directory, is_listener) {
            Ok(mut wake_fifo) => wake_fifo.write_all(&bytes),
            // No listener: the next driver inspects everything anyway.
            Err(error) if error.raw_os_error() == Some(nix::libc::ENXIO) => Ok(()),
            Err(error) => Err(error),
        })?;
        if fifo_result.is_none() {
            self.notify(id);
        }
        Ok(())
    }

    fn notify(&self, id: InstanceId) {
        self.changes.send_modify(|n| *n += 1);
        let listener = self.in_memory.lock().listener.clone();
        if listener
            .is_some_and(|listener| matches!(listener.try_send(Event { id }), Err(mpsc::error::TrySendError::Full(_))))
        {
            tracing::warn!(instance = %id, "the fake host's event queue is full");
        }
    }

    fn ids(&self) -> Result<Vec<InstanceId>, Error> {
        let stored_ids = self.with_directory("list", |directory| {
            let mut ids = Vec::<InstanceId>::new();
            for entry in std::fs::read_dir(directory)? {
                let name = entry?.file_name();
                ids.extend(name.to_str().and_then(|name| name.strip_suffix(".json")?.parse::<InstanceId>().ok()));
            }
            ids.sort();
            Ok(ids)
        })?;
        Ok(stored_ids.unwrap_or_else(|| self.in_memory.lock().slots.keys().copied().collect()))
    }

    fn slot(&self, id: InstanceId) -> Result<InstanceSlot, Error> {
        let stored_slot = self.with_directory("read", |directory| load_slot(directory, id))?;
        Ok(stored_slot.unwrap_or_else(|| self.in_memory.lock().slots.get(&id).cloned().unwrap_or_default()))
    }

    /// Changes a slot. All changes go through this function, which holds this process's mutex and, for a host in a
    /// directory, the file lock that all processes share.
    pub(super) fn edit_slot<T>(&self, id: InstanceId, edit: impl FnOnce(&mut InstanceSlot) -> T) -> Result<T, Error> {
        let mut in_memory = self.in_memory.lock();
        let Some(directory) = &self.directory else {
            return Ok(edit(in_memory.slots.entry(id).or_default()));
        };
        let edit_under_file_lock = || -> io::Result<T> {
            let file = OpenOptions::new().create(true).truncate(false).write(true).open(directory.join("lock"))?;
            let _lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| io::Error::from(errno))?;
            let mut slot = load_slot(directory, id)?;
            let old_slot = slot.clone();
            let value = edit(&mut slot);
            if slot != old_slot {
                replace_file_without_sync(&slot_path(directory, id), &serde_json::to_vec(&slot)?, 0o644)?;
            }
            Ok(value)
        };
        edit_under_file_lock().map_err(|error| directory_error(directory, "change", &error))
    }

    /// Runs `work` on the host's directory; `None` if the host is in memory. `action` names the work in error messages.
    fn with_directory<T>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<Option<T>, Error> {
        let Some(directory) = &self.directory else { return Ok(None) };
        work(directory).map(Some).map_err(|error| directory_error(directory, action, &error))
    }
}

impl Drop for FakeHost {
    fn drop(&mut self) {
        // Ends the listening thread, if there is one.
        let is_listener = false;
        let _ = self.with_directory("wake", |directory| open_wake_fifo(directory, is_listener)?.write_all(&[0; 16]));
    }
}
