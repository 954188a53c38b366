//! The files in which the fake instance driver, used in tests, stores the state of its simulated host. The host has one
//! directory, with a JSON file for each instance. That file, the instance's slot, holds all of the instance's state.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use basalt_model::InstanceId;

use super::slot::InstanceSlot;
use crate::Error;

pub(super) fn directory_error(directory: &Path, action: &str, error: &io::Error) -> Error {
    Error::Host(format!("fake host in {}: {action}: {error}", directory.display()))
}

/// Opens the wake-up FIFO, through which the driver is notified of changed instances. The listener also opens it for
/// writing, so that it never sees an end of file.
pub(super) fn open_wake_fifo(directory: &Path, is_listener: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).read(is_listener);
    if !is_listener {
        options.custom_flags(nix::libc::O_NONBLOCK);
    }
    options.open(directory.join("wake"))
}

pub(super) fn slot_path(directory: &Path, id: InstanceId) -> PathBuf {
    directory.join(format!("{id}.json"))
}

pub(super) fn load_slot(directory: &Path, id: InstanceId) -> io::Result<InstanceSlot> {
    match std::fs::read(slot_path(directory, id)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(InstanceSlot::default()),
        Err(error) => Err(error),
    }
}
