//! The driver's records of an instance, in its runtime directory. A monitor is the engine's process that supervises a
//! guest. `prepare`, `inspect` and `destroy` are the driver's methods that write an instance's configuration, find the
//! status of its guest (an inspection), and remove it from the host.
//!
//! ```text
//!   runtime.json   Stamp: epoch and generation    synced to disk by `prepare`: the epoch must survive a host crash
//!   run.json       Run: the last start            not synced: a guest without it has not run since the host booted
//!   starting.json  Run: a start in progress       exists from before the engine starts until run.json has the result
//!   reboot.json    Run: a copy of run.json or starting.json, left by a guest that reboots itself. It is renamed to
//!                  starting.json only when it is read, because an earlier start deletes starting.json when it ends
//! ```
//! After a crash during a start, a later driver finds `starting.json` and knows that it must search for the guest.
//! Neither `run.json` nor `starting.json` is renamed over an old file: ext4 would then flush the data to disk, which
//! would delay a start more than everything else here.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_model::{Epoch, Generation, InstanceId, Timestamp};
use basalt_runtime::{block_in_place, fs, ignore_missing, replace_file};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::host::process::Process;

/// The epoch of the instance, and the generation of the spec from which its configuration on this host was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub id: InstanceId,
    pub epoch: Epoch,
    pub generation: Generation,
    /// The host ends of the guest's network interfaces. The guest counts as gone only when these interfaces are gone.
    #[serde(rename = "host_names")]
    pub host_interface_names: Vec<String>,
}

/// Records of the starts of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Run {
    /// The last successful start.
    #[serde(rename = "last")]
    pub last_start: Option<Started>,
    /// A start whose result is not recorded (yet).
    #[serde(rename = "starting")]
    pub start_in_progress: Option<Starting>,
}

impl Run {
    /// Converts the content of `starting.json` to a start in progress. After the guest has rebooted itself, the file is
    /// a copy of the previous start's record.
    fn into_start_in_progress(self) -> Self {
        let Run { last_start: Some(last_start), start_in_progress: None } = self else { return self };
        let starting = Some(Starting { start_number: last_start.start_number, boot_id: last_start.boot_id.clone() });
        Run { last_start: Some(Started { monitor: None, init: None, ..last_start }), start_in_progress: starting }
    }
}

/// A successful start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// The number of the start.
    #[serde(rename = "start")]
    pub start_number: u64,
    /// The host's boot id.
    #[serde(rename = "boot")]
    pub boot_id: String,
    /// The monitor process. `None` if it had already ended when the start returned.
    pub monitor: Option<Process>,
    /// The init process of a container, or the process that runs a VM. `None` in the same case as `monitor`.
    pub init: Option<Process>,
    /// The time of the start.
    #[serde(rename = "at")]
    pub started_at: Timestamp,
}

/// A start in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starting {
    /// The number of the start.
    #[serde(rename = "start")]
    pub start_number: u64,
    /// The host's boot id.
    #[serde(rename = "boot")]
    pub boot_id: String,
}

/// The runtime directory of one instance.
#[derive(Debug, Clone)]
pub struct Directory(PathBuf);

impl Directory {
    pub fn for_instance(root: &Path, id: InstanceId) -> Self {
        Directory(root.join(id.to_string()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// `None` if there is no such instance.
    pub fn read_stamp(&self) -> io::Result<Option<Stamp>> {
        read(&self.file("runtime.json"))
    }

    pub fn write_stamp(&self, stamp: &Stamp) -> io::Result<()> {
        replace_file(&self.file("runtime.json"), &serde_json::to_vec_pretty(stamp)?, 0o644)
    }

    /// Reads the records of the instance's starts. `None` if a host crash has damaged the file: the caller must then
    /// search the running processes for the guest.
    pub fn read_run(&self) -> io::Result<Option<Run>> {
        let reboot_file = self.file("reboot.json");
        // This runs at every inspection, and even a failing rename costs more than the existence check.
        if fs::exists(&reboot_file) {
            ignore_missing(fs::rename(reboot_file, self.file("starting.json")))?;
        }
        let result = read(&self.file("starting.json")).and_then(|starting| match starting {
            Some(run) => Ok(Some(Run::into_start_in_progress(run))),
            None => read(&self.file("run.json")),
        });
        match result {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(directory = %self.0.display(), %error, "corrupt run record; searching for the guest");
                Ok(None)
            }
            result => result.map(|run| Some(run.unwrap_or_default())),
        }
    }

    /// Whether a start is in progress, or was interrupted. Costs less than [`Self::read_run`].
    pub fn is_starting(&self) -> io::Result<bool> {
        // Check in this order, because `reboot.json` is renamed to `starting.json`.
        Ok(fs::try_exists(self.file("reboot.json"))? || fs::try_exists(self.file("starting.json"))?)
    }

    /// Records that a start begins.
    pub fn write_starting(&self, last_start: Option<Started>, starting: Starting) -> io::Result<()> {
        let path = self.file("starting.json");
        ignore_missing(fs::remove_file(&path))?;
        fs::write(path, serde_json::to_vec(&Run { last_start, start_in_progress: Some(starting) })?)
    }

    /// Records the result of a start, or the start that an inspection has found.
    pub fn write_last_start(&self, last_start: Option<Started>) -> io::Result<()> {
        block_in_place(|| {
            // A start and an inspection of the same instance may write at once, so each has its own temporary file.
            let temporary_path = self.file(&format!("run.{:?}.next", std::thread::current().id()));
            let path = self.file("run.json");
            ignore_missing(std::fs::remove_file(&temporary_path))?;
            std::fs::write(&temporary_path, serde_json::to_vec(&Run { last_start, start_in_progress: None })?)?;
            // The files are exchanged atomically, because a guest that reboots itself may copy `run.json` at any
            // moment, even after the agent was killed here.
            match renameat_with(CWD, &temporary_path, CWD, &path, RenameFlags::EXCHANGE) {
                Ok(()) => ignore_missing(std::fs::remove_file(temporary_path))?,
                // The first record, or a file system that cannot exchange files.
                Err(_) => std::fs::rename(temporary_path, path)?,
            }
            ignore_missing(std::fs::remove_file(self.file("starting.json")))
        })
    }

    /// Writes a file only if its content changes.
    pub fn write_if_changed(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.file(name);
        match fs::read(&path) {
            // The mode is checked too, because release 0.1.0 wrote these files readable by all.
            Ok(old_content) if old_content == text.as_bytes() && fs::metadata(&path)?.mode() & 0o077 == 0 => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // Mode 0600: every user can traverse the directory, and a container's config includes its environment.
            Ok(_) | Err(_) => fs::replace_file_without_sync(&path, text.as_bytes(), 0o600),
        }
    }

    /// Removes the directory. The stamp is removed last, so that a repeated destroy still finds the instance.
    pub fn remove(&self) -> io::Result<()> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_name() == "runtime.json" {
                continue;
            }
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        ignore_missing(fs::remove_file(self.file("runtime.json")))?;
        ignore_missing(fs::remove_dir(&self.0))
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {error}", path.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writers_replace_the_record_atomically() {
        let root = tempfile::tempdir().unwrap();
        let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        let directory = Directory::for_instance(root.path(), id);
        std::fs::create_dir(directory.path()).unwrap();
        directory.write_last_start(None).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..500).for_each(|_| directory.write_last_start(None).unwrap()));
            }
            for _ in 0..2000 {
                let record = std::fs::read(directory.file("run.json")).unwrap();
                assert_eq!(serde_json::from_slice::<Run>(&record).unwrap(), Run::default());
            }
        });
        let left: Vec<_> =
            std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["run.json"]);
    }

    #[test]
    fn records_are_read_back_until_the_directory_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        let directory = Directory::for_instance(root.path(), id);
        assert_eq!(directory.read_stamp().unwrap(), None);
        std::fs::create_dir(directory.path()).unwrap();
        let stamp = Stamp { id, epoch: Epoch(2), generation: Generation(3), host_interface_names: vec!["v1".into()] };
        directory.write_stamp(&stamp).unwrap();
        assert_eq!(directory.read_stamp().unwrap(), Some(stamp));
        assert_eq!(directory.read_run().unwrap(), Some(Run::default()));
        std::fs::write(directory.file("run.json"), "").unwrap();
        assert_eq!(directory.read_run().unwrap(), None, "damaged is not the same as never");
        directory.remove().unwrap();
        directory.remove().unwrap();
        assert!(!directory.path().exists());
    }

    #[test]
    fn a_start_is_in_progress_until_its_result_is_recorded() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(root.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(directory.path()).unwrap();
        assert!(!directory.is_starting().unwrap());
        directory.write_starting(None, Starting { start_number: 1, boot_id: "a".into() }).unwrap();
        assert!(directory.is_starting().unwrap());
        directory.write_last_start(None).unwrap();
        assert!(!directory.is_starting().unwrap());
        // The guest reboots itself. This counts as a start in progress, before and after `read_run` has consumed
        // `reboot.json`. The reboot scripts of earlier releases write the second of the two records below.
        let me = Process::find(std::process::id());
        let last = Started { start_number: 1, boot_id: "a".into(), monitor: me, init: me, started_at: Timestamp(5) };
        directory.write_last_start(Some(last.clone())).unwrap();
        let starting = Starting { start_number: 1, boot_id: "a".into() };
        for record in [
            std::fs::read_to_string(directory.file("run.json")).unwrap(),
            serde_json::to_string(&Run {
                last_start: Some(Started { monitor: None, init: None, ..last.clone() }),
                start_in_progress: Some(starting.clone()),
            })
            .unwrap(),
        ] {
            std::fs::write(directory.file("reboot.json"), record).unwrap();
            assert!(directory.is_starting().unwrap());
            let run = directory.read_run().unwrap().unwrap();
            assert_eq!(run.start_in_progress, Some(starting.clone()));
            assert!(
                run.last_start
                    .is_some_and(|last| last.start_number == 1 && last.monitor.is_none() && last.init.is_none())
            );
            assert!(directory.is_starting().unwrap());
        }
    }

    #[test]
    fn a_damaged_stamp_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(root.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(directory.path()).unwrap();
        std::fs::write(directory.file("runtime.json"), "{").unwrap();
        assert!(directory.read_stamp().unwrap_err().to_string().contains("runtime.json is damaged"));
    }
}
