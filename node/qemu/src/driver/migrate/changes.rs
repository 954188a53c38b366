//! Copies the changed blocks of a disk to the migration target: repeatedly while the VM runs, and a last time while it
//! is paused. In this module, a node is always a block node of QEMU.
//!
//! ```text
//!   first block node, which the VM uses     bitmap `changes`: all writes since the last copy
//!      | dirty bits move in one transaction
//!      v
//!   second block node of the same disk      bitmap `changes`: the blocks of this copy == blockdev-backup ==> target
//! ```
//! The second node is only read. A backup job on the first node would have to read each block before the VM may
//! overwrite it: the VM's writes would wait for the target, and fail if the connection is lost. With the second node, a
//! copy may contain a partial write, but the next copy includes that block again.
//!
//! **Failure.** Blocks that a failed copy did not transfer stay in its bitmap, and the next copy includes them.

use std::fs::File;
use std::path::{Path, PathBuf};

use basalt_driver::Medium;
use serde_json::{Value, json};

use super::{DIRTY_BITMAP_NAME, MIN_POLL_INTERVAL, POLL_INTERVAL, ROOT_DEVICE_NAME};
use crate::driver::CONNECT_TIMEOUT;
use crate::hardware::{Drive, name_in_guest};
use crate::qmp::{
    BlockDirtyBitmapAdd, BlockJobSetSpeed, BlockdevAdd, BlockdevBackup, BlockdevDel, Job, JobCancel, JobDismiss, Qmp,
    QmpError, QueryJobs, Transaction,
};

/// Name of the node for the root disk on the migration target, and of the job that copies to it.
const TARGET_ROOT_NODE: &str = "new-home";
/// Name of the second node of the root disk.
const SECOND_ROOT_NODE: &str = "old-home";

/// Returns the read-only variant of a disk, from which its changes are copied. It is marked as `Medium::SharedDisk`
/// only so that QEMU does not lock the file, which the first node has open too.
pub(super) fn read_only_twin(drive: &Drive) -> Drive {
    Drive { readonly: true, medium: Medium::SharedDisk, ..drive.clone() }
}

/// What the second node of a disk reads.
#[derive(Debug)]
pub(super) enum SecondNodeSource {
    /// The raw disk, opened again.
    File(File),
    /// The name of an existing node: that of the disk's top qcow2 layer, or that of a disk on remote storage. A qcow2
    /// layer cannot be opened again, because the new node would miss the metadata that QEMU has cached.
    Node(String),
}

/// The incremental copy of one disk.
#[derive(Debug)]
pub(super) struct IncrementalCopy {
    /// QEMU's control socket.
    pub(super) qmp_socket: PathBuf,
    /// The disk's device name in the instance's configuration. The target exports the disk under this name.
    pub(super) device: String,
}

impl IncrementalCopy {
    /// Returns the name of the node for the target's disk, and of the job that copies to it.
    fn target_node(&self) -> String {
        self.node_name(TARGET_ROOT_NODE, "there-")
    }

    /// Returns the name of the second node of the disk.
    fn second_node(&self) -> String {
        self.node_name(SECOND_ROOT_NODE, "here-")
    }

    /// Returns the name of an additional node of this disk: `root_name` for the root disk, and otherwise the name of
    /// the first node with `prefix` in place of `incus_`. `name_in_guest` returns the name of the first node,
    /// `incus_DEVICE`. The prefix is replaced instead of added, because that name may already have QEMU's maximum
    /// length.
    fn node_name(&self, root_name: &str, prefix: &str) -> String {
        if self.device == ROOT_DEVICE_NAME {
            root_name.to_owned()
        } else {
            name_in_guest(&self.device).replacen(&name_in_guest(""), prefix, 1)
        }
    }

    async fn connect_qmp(&self) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.qmp_socket, CONNECT_TIMEOUT).await
    }

    /// Connects QEMU to the target's disk on the NBD socket `server`, and adds the second node for the local `disk`.
    pub(super) async fn connect(&self, server: &Path, disk: &Drive, source: &SecondNodeSource) -> Result<(), QmpError> {
        let mut qmp = self.connect_qmp().await?;
        self.cancel_and_disconnect(&mut qmp).await?;
        let server = json!({ "type": "unix", "path": server });
        // Also send zeroed blocks as holes: the guest may have written zeros, or the disk may not report its holes.
        let node = json!({
            "driver": "nbd", "node-name": self.target_node(), "server": server, "export": self.device, "discard": "unmap",
            "detect-zeroes": "unmap",
        });
        qmp.run(&BlockdevAdd { node }).await?;
        let with_node_name = |mut node: Value| {
            node["node-name"] = self.second_node().into();
            node
        };
        match source {
            SecondNodeSource::File(file) => {
                qmp.add_block_node(file, |filename| with_node_name(disk.block_node(filename))).await?
            }
            SecondNodeSource::Node(top_node_name) => {
                let mut node = with_node_name(disk.raw_node_over(top_node_name.as_str().into()));
                // Without `force-share`, the backup job would forbid the VM's writes to the layer.
                node["force-share"] = true.into();
                qmp.run(&BlockdevAdd { node }).await?;
            }
        }
        qmp.run(&BlockDirtyBitmapAdd { node: self.second_node(), name: DIRTY_BITMAP_NAME }).await.map(drop)
    }

    /// Copies the changed blocks once, at most `rate_limit` bytes per second. The inner error is that of the backup
    /// job.
    pub(super) async fn copy_dirty_blocks(&self, rate_limit: Option<u64>) -> Result<Result<(), String>, QmpError> {
        let mut job = json!({
            "job-id": self.target_node(), "device": self.second_node(), "target": self.target_node(), "sync": "bitmap", "bitmap": DIRTY_BITMAP_NAME,
            "bitmap-mode": "on-success", "auto-dismiss": false,
        });
        if let Some(rate_limit) = rate_limit {
            job["speed"] = rate_limit.into();
        }
        let mut qmp = self.connect_qmp().await?;
        if self.find_job(&mut qmp).await?.is_some() {
            // The job of an earlier, abandoned call still runs, and must end first. Update its rate limit, because the
            // VM may have been paused since and must not wait for a throttled job. A speed of 0 means no limit.
            let speed = rate_limit.unwrap_or(0);
            match qmp.run(&BlockJobSetSpeed { device: self.target_node(), speed }).await {
                // The job has just ended.
                Ok(_) | Err(QmpError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
            drop(qmp);
            self.wait_and_dismiss_job().await?;
            qmp = self.connect_qmp().await?;
        }
        qmp.run(&Transaction { actions: self.move_dirty_bits_actions() }).await?;
        qmp.run(&BlockdevBackup { job }).await?;
        // QEMU serves only one QMP connection at a time.
        drop(qmp);
        Ok(match self.wait_and_dismiss_job().await? {
            Some(Job { error, .. }) => error.map_or(Ok(()), Err),
            None => Err("the job no longer exists in QEMU".into()),
        })
    }

    /// Waits until the job has ended, and returns it. `None` if there is none.
    async fn wait_and_dismiss_job(&self) -> Result<Option<Job>, QmpError> {
        let mut poll_interval = MIN_POLL_INTERVAL;
        loop {
            let mut qmp = self.connect_qmp().await?;
            let Some(job) = self.find_job(&mut qmp).await? else { return Ok(None) };
            if job.status == "concluded" {
                qmp.run(&JobDismiss { id: self.target_node() }).await?;
                return Ok(Some(job));
            }
            drop(qmp);
            tokio::time::sleep(poll_interval).await;
            poll_interval = (poll_interval * 2).min(POLL_INTERVAL);
        }
    }

    /// Returns the transaction actions that move the disk's dirty bits to the bitmap of the next copy.
    fn move_dirty_bits_actions(&self) -> Value {
        let disk_bitmap = json!({ "node": name_in_guest(&self.device), "name": DIRTY_BITMAP_NAME });
        json!([
            {
                "type": "block-dirty-bitmap-merge",
                "data": { "node": self.second_node(), "target": DIRTY_BITMAP_NAME, "bitmaps": [disk_bitmap] },
            },
            { "type": "block-dirty-bitmap-clear", "data": disk_bitmap },
        ])
    }

    async fn find_job(&self, qmp: &mut Qmp) -> Result<Option<Job>, QmpError> {
        Ok(qmp.run(&QueryJobs {}).await?.into_iter().find(|job| job.id == self.target_node()))
    }

    /// Ends the copy in progress, if any, and disconnects QEMU from the target.
    pub(super) async fn cancel_and_disconnect(&self, qmp: &mut Qmp) -> Result<(), QmpError> {
        while let Some(job) = self.find_job(qmp).await? {
            let result = match job.status.as_str() {
                "concluded" => qmp.run(&JobDismiss { id: self.target_node() }).await,
                _ => qmp.run(&JobCancel { id: self.target_node() }).await,
            };
            match result {
                // The job changes its status asynchronously, so a refusal is retried.
                Ok(_) | Err(QmpError::Refused { .. }) => tokio::time::sleep(MIN_POLL_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
        self.disconnect(qmp).await
    }

    /// Removes the two additional nodes, if they exist. This disconnects QEMU from the target, after all pending writes
    /// to the target's disk have completed.
    pub(super) async fn disconnect(&self, qmp: &mut Qmp) -> Result<(), QmpError> {
        for node_name in [self.target_node(), self.second_node()] {
            qmp.run_removal(&BlockdevDel { node_name }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
