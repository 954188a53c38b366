//! Each proxy device is served by a separate process. Before that process forwards any traffic, it writes a record, so
//! that a restarted agent can find it. The record is a file below the agent's state directory:
//!
//! ```text
//!   STATE/lxc/<instance id>/proxies/<pid>
//! ```

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use basalt_driver::host::boot_id;
use basalt_model::device::Side;
use basalt_runtime::{fs, ignore_missing};
use serde::{Deserialize, Serialize};

use super::listen::{remove_in_guest, remove_on_host};
use super::{PROCESS_TIMEOUT, Proxy};
use crate::process::Process;

/// Name of the directory with the records, in the guest's runtime directory.
pub(super) const RECORDS_DIRECTORY: &str = "proxies";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// The host's boot id.
    #[serde(rename = "boot")]
    boot_id: String,
    /// The process that serves the proxy device.
    process: Process,
    /// The init process of the guest that the proxy serves.
    pub(super) init: Process,
    pub(super) proxy: Proxy,
    /// Device and inode of the socket file, if the proxy listens on a Unix socket in the guest.
    #[serde(rename = "file")]
    pub(super) socket_device_and_inode: Option<(u64, u64)>,
}

impl Record {
    pub(super) fn new(process: Process, init: Process, proxy: Proxy) -> io::Result<Self> {
        let socket_device_and_inode = proxy.socket_inode_in_guest(init);
        Ok(Record { boot_id: boot_id().map_err(io::Error::other)?, process, init, proxy, socket_device_and_inode })
    }

    /// Writes the record below `directory`, the guest's runtime directory.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let directory = directory.join(RECORDS_DIRECTORY);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(self.process.pid.to_string()), serde_json::to_vec(self)?)
    }

    pub(super) fn is_process_alive(&self) -> bool {
        boot_id().is_ok_and(|boot| boot == self.boot_id) && self.process.is_alive()
    }

    /// Kills the process, and removes its socket file and this record, which is at `path`.
    pub(super) async fn kill_and_remove(&self, path: &Path) -> io::Result<()> {
        if self.is_process_alive() {
            self.process.kill()?;
            if !self.process.wait_for_exit_within(PROCESS_TIMEOUT).await? {
                return Err(io::Error::new(ErrorKind::TimedOut, format!("process {} does not end", self.process.pid)));
            }
        }
        match self.proxy.socket_file() {
            Some((Side::Member, path)) => remove_on_host(&path)?,
            Some((Side::Instance, path)) => {
                let result = remove_in_guest(self.init, path).await;
                // Ignore a failure if the guest has stopped: the next proxy that listens on that path removes the file.
                if self.init.is_alive() {
                    result?;
                }
            }
            None => {}
        }
        ignore_missing(fs::remove_file(path))
    }
}

/// Returns the records of a guest's proxies, each with its path. `directory` is the guest's runtime directory.
pub(super) fn read_records(directory: &Path) -> io::Result<Vec<(PathBuf, Record)>> {
    let entries = match fs::read_dir(directory.join(RECORDS_DIRECTORY)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut records = Vec::new();
    for entry in entries {
        let path = entry?.path();
        // Skip incomplete records. A process that ran out of space while writing its record never forwards traffic.
        let record = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
        records.extend(record.map(|record| (path, record)));
    }
    Ok(records)
}
