//! The fence: QEMU and its storage daemon hold a byte-range lock on each file that they may write to.
//!
//! The file server releases it when the process ends, or when its host has not renewed its lease. That host then fails all
//! writes through the descriptor that had the lock. A lock is never broken.
//!
//! That holds only while the host still has the lock itself. If a process is killed during a write, the kernel sends the
//! write again when the server is back, and without a lock, the server accepts it. QEMU therefore uses io_uring, whose
//! requests keep the file and its lock until they are complete.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_runtime::{Backoff, chain};
use basalt_storage::Error;
use serde_json::json;

use super::{Directory, file};
use crate::backend::Locks;

/// How long a claim waits for the lock. The default lease of a Linux NFS server is 90 seconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
/// Opening a file can take a whole lease too, if the server has delegated it to a host that is lost.
const OPEN_TIMEOUT: Duration = Duration::from_secs(200);

impl Directory {
    /// Whether a process on any host has an image open for writing.
    pub(super) async fn is_locked(&self, image: &str) -> Result<bool, Error> {
        // `convert` refuses a source that has a writer. It reads one sector, and writes nothing.
        let script = r#"qemu-img convert -n --target-image-opts "json:$1" driver=null-co,size=512"#;
        let file = json!({ "driver": "file", "filename": file(image, None), "locking": "on" });
        let node = json!({ "driver": "raw", "size": 512, "file": file }).to_string();
        match self.run("test lock", self.script(script, &[&node]).deadline(OPEN_TIMEOUT)).await {
            Err(error) if chain(&error).contains("Is another process using the image") => Ok(true),
            tested => tested.map(|_| false),
        }
    }
}

#[async_trait]
impl Locks for Directory {
    async fn await_writers(&self, image: &str) -> Result<(), Error> {
        // With other options, locks prove nothing.
        self.check_mount().await?;
        let begun = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        loop {
            match self.is_locked(image).await {
                // A volume without its image can still be restored or deleted.
                Ok(false) | Err(Error::NotFound { .. }) => return Ok(()),
                Ok(true) if begun.elapsed() < LOCK_TIMEOUT => tokio::time::sleep(backoff.next_delay()).await,
                Ok(true) => {
                    let why = "its former holder still has a lock on it: turn that host off, or disconnect it from the \
                               file server";
                    return Err(Error::Busy { what: format!("{}: image {image}", self.link.place), why: why.into() });
                }
                Err(error) => return Err(error),
            }
        }
    }
}
