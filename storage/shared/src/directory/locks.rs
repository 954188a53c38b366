//! Fencing through file locks: QEMU and its storage daemon hold a byte-range lock on each file that they may write to.
//!
//! The file server releases the lock when the process exits, or when the host fails to renew its NFS lease. On that
//! host, all writes through the descriptor that had the lock then fail. Basalt never breaks a lock. An image, in this
//! module, is the file that holds a volume's disk.
//!
//! This protection requires that the host's kernel still holds the lock when it sends a write. If a process is killed
//! during a write, the kernel resends the write without a lock when the server is back, and the server accepts it. QEMU
//! therefore uses io_uring, whose requests keep the file and its lock until they are complete.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_runtime::{Backoff, error_chain};
use basalt_storage::Error;
use serde_json::json;

use super::{Directory, image_path};
use crate::backend::FileLocks;

/// How long a member that takes over a volume waits for the lock. The default lease of a Linux NFS server is 90
/// seconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for opening a file. If a lost host has an NFS delegation for the file, the open blocks until that host's
/// NFS lease has expired.
const OPEN_TIMEOUT: Duration = Duration::from_secs(200);

impl Directory {
    /// Whether a process on any host has an image open for writing.
    pub(super) async fn is_locked(&self, image: &str) -> Result<bool, Error> {
        // `qemu-img convert` serves as a probe, because it refuses a source that another process has open for writing.
        // With these options, it reads one sector and writes nothing.
        let script = r#"qemu-img convert -n --target-image-opts "json:$1" driver=null-co,size=512"#;
        let snapshot = None;
        let file = json!({ "driver": "file", "filename": image_path(image, snapshot), "locking": "on" });
        let node = json!({ "driver": "raw", "size": 512, "file": file }).to_string();
        match self.run("test lock", self.pool_command(script, &[&node]).time_limit(OPEN_TIMEOUT)).await {
            Err(error) if error_chain(&error).contains("Is another process using the image") => Ok(true),
            result => result.map(|_| false),
        }
    }
}

#[async_trait]
impl FileLocks for Directory {
    async fn await_writers(&self, image: &str) -> Result<(), Error> {
        // With unsafe mount options, a free lock would not prove that the former holder has stopped writing.
        self.check_mount().await?;
        let started_at = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        loop {
            match self.is_locked(image).await {
                // A missing image is not an error, so that its volume can still be restored or deleted.
                Ok(false) | Err(Error::NotFound { .. }) => return Ok(()),
                Ok(true) if started_at.elapsed() < LOCK_TIMEOUT => tokio::time::sleep(backoff.next_delay()).await,
                Ok(true) => {
                    let reason = "its former holder still has a lock on it: turn that host off, or disconnect it from the \
                               file server";
                    return Err(Error::Busy {
                        object: format!("{}: image {image}", self.link.error_context),
                        why: reason.into(),
                    });
                }
                Err(error) => return Err(error),
            }
        }
    }
}
