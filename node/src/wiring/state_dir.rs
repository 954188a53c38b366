//! The node's state directory: private, and used by one `basaltd` at a time.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use basalt_runtime::block_in_place;
use nix::fcntl::{Flock, FlockArg};

/// Lock on the state directory, held while the node runs.
#[derive(Debug)]
pub(super) struct Lock(#[allow(dead_code, reason = "the lock is released when this is dropped")] Flock<File>);

/// How long to wait for the lock of a basaltd that has just ended.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates the directory and locks it; `basaltd.pid` contains this process's pid.
pub(super) fn create_and_lock(dir: &Path) -> anyhow::Result<Lock> {
    block_in_place(|| {
        // Other users may traverse the directory, but not list it. Containers with an id map run as other users of the
        // host, and must reach their root file systems below it.
        DirBuilder::new()
            .recursive(true)
            .mode(0o711)
            .create(dir)
            .with_context(|| format!("cannot make {}", dir.display()))?;
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o711))?;
        let path = dir.join("basaltd.pid");
        let mut file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&path)?;
        let started_at = Instant::now();
        let mut lock = loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => break lock,
                // If the previous basaltd was killed while it started a program, the forked child may keep the lock
                // file open, and thus locked, for a moment.
                Err((returned_file, _)) if started_at.elapsed() < LOCK_TIMEOUT => file = returned_file,
                Err((_, _)) => bail!("{} is in use by another basaltd: stop it first", dir.display()),
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        lock.set_len(0)?;
        writeln!(lock, "{}", std::process::id())?;
        Ok(Lock(lock))
    })
}
