//! An immutable in-memory copy of `lxc-attach`.
//!
//! A process that enters a guest exposes its executable there, as `/proc/PID/exe`. So that the guest cannot overwrite
//! the host's file, `lxc-attach` copies itself into a sealed memfd and re-executes, unless it already runs from one.
//! Copying takes a third of the run time of `lxc-attach`, which a cached copy saves. The agent only holds the
//! descriptor of the copy, and never maps it into its own memory.
//!
//! Seals protect the content of the file, but not its mode or its owner. A guest in which a user maps to the host's
//! root could change those, and so make a shared copy useless for all other guests. Such guests therefore do not use
//! the shared copy: LXC makes a new copy for each of their commands.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_runtime::{BoxError, CommandRunner, Invocation, block_in_place, fs};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::io::Errno;

/// Delay before a copy is retried: the cause of a failure may be transient, such as descriptor exhaustion.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The copy of one program, made when it is first needed.
#[derive(Debug, Default)]
pub(crate) struct SealedCopyCache(Mutex<Option<CopyAttempt>>);

#[derive(Debug)]
struct CopyAttempt {
    source: FileIdentity,
    attempted_at: Instant,
    /// `None` if the attempt has failed.
    copy: Option<Arc<SealedCopy>>,
}

impl CopyAttempt {
    fn is_valid_for(&self, program: FileIdentity) -> bool {
        self.source == program && (self.copy.is_some() || self.attempted_at.elapsed() < RETRY_INTERVAL)
    }
}

/// Changes when a file is replaced or written: device, inode, and ctime in seconds and nanoseconds.
type FileIdentity = (u64, u64, i64, i64);

fn file_identity(file: &Metadata) -> FileIdentity {
    (file.dev(), file.ino(), file.ctime(), file.ctime_nsec())
}

/// A sealed copy.
#[derive(Debug)]
pub(crate) struct SealedCopy {
    /// Valid only while this value lives. The path is below the agent's `/proc/PID`, so that no child has to inherit
    /// the descriptor.
    pub(crate) path: PathBuf,
    _file: File,
}

impl SealedCopyCache {
    /// Returns a copy of `program` as it is now, or `None` if the program itself has to be run.
    pub(crate) async fn get_or_create(&self, program: &Path, runner: &dyn CommandRunner) -> Option<Arc<SealedCopy>> {
        let source = file_identity(&fs::metadata(program).ok()?);
        if let Some(attempt) = self.0.lock().as_ref().filter(|attempt| attempt.is_valid_for(source)) {
            return attempt.copy.clone();
        }
        let result = create_and_test_copy(program, runner).await.map(Arc::new);
        let copy = result.inspect_err(|error| tracing::debug!(%error, "cannot keep a sealed copy of lxc-attach")).ok();
        *self.0.lock() = Some(CopyAttempt { source, attempted_at: Instant::now(), copy: copy.clone() });
        copy
    }
}

/// Makes a copy and runs it once: a security module may allow creating it, but refuse to execute it.
async fn create_and_test_copy(program: &Path, runner: &dyn CommandRunner) -> Result<SealedCopy, BoxError> {
    let copy = copy_to_sealed_memfd(program)?;
    runner.run(Invocation::new(copy.path.to_string_lossy()).arg("--version")).await?;
    Ok(copy)
}

fn copy_to_sealed_memfd(program: &Path) -> io::Result<SealedCopy> {
    block_in_place(|| {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        // `vm.memfd_noexec` = 1 requires this flag, 2 refuses it, and kernels before 6.3 do not know it.
        let mut file = File::from(match memfd_create("lxc-attach", flags | MemfdFlags::EXEC) {
            Err(Errno::INVAL) => memfd_create("lxc-attach", flags)?,
            result => result?,
        });
        io::copy(&mut File::open(program)?, &mut file)?;
        // Remove the write permission: a process that opened the file for writing would prevent its execution.
        file.set_permissions(Permissions::from_mode(0o500))?;
        // LXC re-executes itself unless all of these seals are set.
        fcntl_add_seals(&file, SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE)?;
        let path = std::fs::canonicalize("/proc/self")?.join(format!("fd/{}", file.as_raw_fd()));
        Ok(SealedCopy { path, _file: file })
    })
}

/// Whether the LXC configuration file `config` has an id map in which no user of the guest is the host's root. A line
/// of the map has the form `lxc.idmap = u FIRST_GUEST_ID FIRST_HOST_ID COUNT`.
pub(crate) fn lacks_host_root(config: &str) -> bool {
    let maps = config.lines().filter_map(|line| line.strip_prefix("lxc.idmap = u "));
    let mut first_host_ids =
        maps.map(|map| map.split(' ').nth(1).and_then(|first_id| first_id.parse::<u32>().ok())).peekable();
    first_host_ids.peek().is_some() && first_host_ids.all(|first_id| first_id.is_some_and(|first_id| first_id > 0))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use basalt_runtime::HostRunner;

    use super::*;

    #[tokio::test]
    async fn a_copy_cannot_be_changed_and_follows_upgrades() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("program");
        let next = directory.path().join("next");
        let cache = SealedCopyCache::default();
        let install = async |text: &str| {
            std::fs::write(&next, text).unwrap();
            std::fs::rename(&next, &program).unwrap();
            cache.get_or_create(&program, &HostRunner).await
        };
        let texts = ["#!/bin/sh\n# old\n", "#!/bin/sh\n# new\n"];
        let old = install(texts[0]).await.unwrap();
        assert!(Arc::ptr_eq(&old, &cache.get_or_create(&program, &HostRunner).await.unwrap()));
        assert!(File::options().write(true).open(&old.path).and_then(|mut file| file.write_all(b"x")).is_err());
        assert!(install("#!/bin/sh\nexit 126\n").await.is_none(), "a copy that does not run is not used");
        let new = install(texts[1]).await.unwrap();
        assert_eq!([&old, &new].map(|copy| std::fs::read_to_string(&copy.path).unwrap()), texts);
    }

    #[test]
    fn guests_with_the_root_of_the_host_are_recognised() {
        assert!(lacks_host_root("lxc.idmap = u 0 1000000 65536\nlxc.idmap = g 0 1000000 65536\n"));
        assert!(!lacks_host_root("lxc.idmap = u 0 1000000 5\nlxc.idmap = u 5 0 1\n"));
        assert!(!lacks_host_root("lxc.uts.name = privileged\n"));
    }
}
