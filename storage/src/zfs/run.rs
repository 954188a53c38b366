//! Runs the ZFS driver's commands, retries them while a dataset is busy, and classifies their failures. A `step`
//! argument names the failed work in error messages, such as "create volume".

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_runtime::{CommandRunner, ExecError, Invocation, fs, ignore_missing, spawn_blocking};

use super::argv::{self, Scope};
use super::names::{self, Dataset, Names};
use super::parse::{self, Properties};
use super::{Flavour, daemon};
use crate::{Error, ErrorKind, filesystem};

/// How long a dataset may stay busy after it was unmounted.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);

/// Where the kernel lists the imported zpools.
const ZPOOL_STATS_DIRECTORY: &str = "/proc/spl/kstat/zfs";

/// How often `wake_daemon` is called while zfs-fuse still holds an unmounted dataset.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the `zfs` and `zpool` commands of one pool.
#[derive(Debug, Clone)]
pub(super) struct Zfs {
    /// The implementation of ZFS: the kernel module, or the zfs-fuse daemon.
    pub(super) flavour: Flavour,
    pub(super) runner: Arc<dyn CommandRunner>,
    /// The names of the pool's datasets.
    pub(super) dataset_names: Names,
    /// `pool NAME`, for errors.
    pub(super) error_context: String,
}

impl Zfs {
    pub(super) async fn run(&self, step: &str, command: Invocation) -> Result<(), Error> {
        self.try_run(command).await.map_err(|error| self.command_error(step, error))
    }

    pub(super) async fn try_run(&self, command: Invocation) -> Result<(), ExecError> {
        self.output(command).await.map(|_| ())
    }

    async fn output(&self, command: Invocation) -> Result<String, ExecError> {
        let _lock = match self.flavour {
            // zfs-fuse cannot safely mount or remove a dataset during other commands. Commands that may do so take this
            // host-wide lock exclusively; all others share it.
            Flavour::Fuse => {
                let lock_error = |source| ExecError::Io { program: command.program.clone(), source };
                Some(daemon::lock(argv::must_run_alone(&command)).await.map_err(lock_error)?)
            }
            Flavour::Kernel => None,
        };
        Ok(self.runner.run(command).await?.stdout_text())
    }

    pub(super) fn command_error(&self, step: &str, error: ExecError) -> Error {
        if error.stderr().contains("no such pool") {
            self.pool_gone_error()
        } else {
            Error::exec(&self.error_context, step, error)
        }
    }

    /// The error for a pool whose zpool has been exported or destroyed.
    pub(super) fn pool_gone_error(&self) -> Error {
        Error::Host {
            location: self.error_context.clone(),
            step: format!("{} is gone", self.dataset_names.root_dataset),
            source: "another program has exported or destroyed it; basaltd imports it again at startup".into(),
        }
    }

    /// Checks that the pool still exists. Call it after a dataset in the pool was not found.
    pub(super) async fn check_pool(&self) -> Result<(), Error> {
        let zpool = self.dataset_names.root_dataset.split('/').next().unwrap_or_default();
        let is_imported = self.flavour == Flavour::Kernel && fs::exists(Path::new(ZPOOL_STATS_DIRECTORY).join(zpool));
        if is_imported || self.exists(&self.dataset_names.root_dataset).await? {
            Ok(())
        } else {
            Err(self.pool_gone_error())
        }
    }

    /// Classifies the failure of a clone. If the clone's size limit (`refquota`) is below the snapshot's size, ZFS only
    /// reports that there is no space, so this returns an error that states the minimum size instead.
    pub(super) async fn clone_error(
        &self,
        error: ExecError,
        snapshot: &str,
        properties: &[argv::Property<'_>],
    ) -> Error {
        let command_error = self.command_error("clone", error);
        let limit = properties.iter().find(|(name, _)| *name == "refquota").and_then(|(_, limit)| limit.parse().ok());
        let (ErrorKind::NoSpace, Some(limit)) = (command_error.kind(), limit) else { return command_error };
        let snapshot_properties = self.get(snapshot, &["referenced"]).await.ok().flatten();
        match snapshot_properties.and_then(|snapshot_properties| snapshot_properties.number("referenced")) {
            Some(content_bytes) if content_bytes > limit => {
                Error::invalid("size", format!("must be at least {content_bytes} bytes, the size of the content"))
            }
            Some(_) | None => command_error,
        }
    }

    /// Properties of one dataset; `None` if it does not exist.
    pub(super) async fn get(&self, dataset: &str, properties: &[&str]) -> Result<Option<Properties>, Error> {
        match self.output(argv::get(dataset, Scope::One, properties)).await {
            Ok(text) => Ok(self.parse(&text)?.remove(dataset)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(self.command_error("read properties", error)),
        }
    }

    /// Properties of a dataset and of all its descendants and snapshots, by name.
    pub(super) async fn get_all(
        &self,
        dataset: &str,
        properties: &[&str],
    ) -> Result<BTreeMap<String, Properties>, Error> {
        self.get_in(dataset, Scope::All, properties).await
    }

    /// Properties of a dataset and its children, without snapshots.
    pub(super) async fn get_children(
        &self,
        dataset: &str,
        properties: &[&str],
    ) -> Result<BTreeMap<String, Properties>, Error> {
        self.get_in(dataset, Scope::Children, properties).await
    }

    async fn get_in(
        &self,
        dataset: &str,
        scope: Scope,
        properties: &[&str],
    ) -> Result<BTreeMap<String, Properties>, Error> {
        match self.output(argv::get(dataset, scope, properties)).await {
            Ok(text) => self.parse(&text),
            Err(error) => {
                if is_missing(&error) {
                    self.check_pool().await?;
                }
                Err(self.command_error("read properties", error))
            }
        }
    }

    fn parse(&self, text: &str) -> Result<BTreeMap<String, Properties>, Error> {
        parse::properties(text).map_err(|reason| Error::invalid(&self.error_context, reason))
    }

    pub(super) async fn exists(&self, dataset: &str) -> Result<bool, Error> {
        Ok(self.get(dataset, &["used"]).await?.is_some())
    }

    /// Destroys a dataset with its snapshots. Succeeds if it does not exist.
    pub(super) async fn destroy(&self, step: &str, dataset: &str) -> Result<(), Error> {
        match self.try_destroy(dataset).await {
            Err(error) if !is_missing(&error) => Err(self.command_error(step, error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub(super) async fn try_destroy(&self, dataset: &str) -> Result<(), ExecError> {
        self.retry_while_busy(|| argv::destroy(dataset)).await
    }

    pub(super) async fn rename(&self, step: &str, from: &str, to: &str) -> Result<(), Error> {
        match self.retry_while_busy(|| argv::rename(from, to)).await {
            // An earlier attempt has succeeded, although it reported a failure.
            Err(error) if is_missing(&error) && self.exists(to).await? => Ok(()),
            result => result.map_err(|error| self.command_error(step, error)),
        }
    }

    /// Rolls an unmounted dataset back to its newest snapshot.
    pub(super) async fn rollback(&self, step: &str, snapshot: &str) -> Result<(), Error> {
        self.retry_while_busy(|| argv::rollback(snapshot)).await.map_err(|error| self.command_error(step, error))
    }

    /// Runs a command that follows an unmount, and retries it while the dataset is busy. zfs-fuse releases a file
    /// system some time after it is unmounted, and a file indexer may hold it briefly. A rollback during that time
    /// reports an I/O error.
    async fn retry_while_busy(&self, command: impl Fn() -> Invocation) -> Result<(), ExecError> {
        let started_at = Instant::now();
        let mut last_woken_at = started_at;
        loop {
            match self.try_run(command()).await {
                Err(error) if self.is_transient(&error) && started_at.elapsed() < BUSY_TIMEOUT => {
                    if self.flavour == Flavour::Fuse && last_woken_at.elapsed() > WAKE_INTERVAL {
                        self.wake_daemon().await;
                        last_woken_at = Instant::now();
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                result => return result,
            }
        }
    }

    /// Makes zfs-fuse mount a temporary dataset. The daemon's threads may all be asleep while one of them still has to
    /// release an unmounted file system, and a new mount wakes them. The dataset is created below `views`, the parent
    /// of all temporary datasets (called views), so that any leftover is removed when the pool is opened.
    async fn wake_daemon(&self) {
        let temporary_dataset = self.dataset_names.new_view();
        for command in [argv::create(&temporary_dataset, &[]), argv::mount(&temporary_dataset.name)] {
            if let Err(error) = self.try_run(command).await {
                tracing::debug!(%error, "zfs-fuse was not woken");
            }
        }
        let remove_result = match self.unmount(&temporary_dataset).await {
            Ok(()) => self.run("destroy", argv::destroy(&temporary_dataset.name)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = remove_result {
            tracing::debug!(%error, dataset = temporary_dataset.name, "cannot remove the dataset that woke zfs-fuse");
        }
    }

    fn is_transient(&self, error: &ExecError) -> bool {
        let stderr = error.stderr();
        stderr.contains("busy") || (self.flavour == Flavour::Fuse && stderr.contains("I/O error"))
    }

    /// Mounts a dataset unless it is mounted. Checks that the mount is visible to this process, because zfs-fuse mounts
    /// in its daemon's mount namespace.
    pub(super) async fn mount(&self, dataset: &Dataset) -> Result<(), Error> {
        if self.is_mounted(&dataset.mount_point).await? {
            return Ok(());
        }
        match self.try_run(argv::mount(&dataset.name)).await {
            Err(error) if !error.stderr().contains("already mounted") => return Err(self.command_error("mount", error)),
            Ok(()) | Err(_) => {}
        }
        if self.is_mounted(&dataset.mount_point).await? {
            return Ok(());
        }
        let reason = format!(
            "{} is mounted, but not visible here: this process is in another mount namespace than {}",
            dataset.name,
            match self.flavour {
                Flavour::Kernel => "the one that mounted it",
                Flavour::Fuse => "the zfs-fuse daemon",
            }
        );
        Err(Error::unsupported(&self.error_context, reason))
    }

    /// Unmounts a dataset if it is mounted, and removes the directory that it was mounted on.
    pub(super) async fn unmount(&self, dataset: &Dataset) -> Result<(), Error> {
        self.unmount_keeping_mount_point(&dataset.name).await?;
        self.remove_directory(&dataset.mount_point).await
    }

    /// Unmounts a dataset if it is mounted.
    pub(super) async fn unmount_keeping_mount_point(&self, dataset: &str) -> Result<(), Error> {
        match self.try_run(argv::unmount(dataset)).await {
            Err(error) if !is_missing(&error) && !error.stderr().contains("not currently mounted") => {
                Err(self.command_error("unmount", error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Removes an empty directory that was a mount point.
    pub(super) async fn remove_directory(&self, directory: &Path) -> Result<(), Error> {
        let path = directory.to_owned();
        ignore_missing(spawn_blocking("remove mount point", move || std::fs::remove_dir(path)).await?)
            .map_err(|error| Error::io(&self.error_context, format!("remove {}", names::path_text(directory)), error))
    }

    /// Checks for a mount point with a timeout, so that an unresponsive file system cannot block the agent.
    async fn is_mounted(&self, path: &Path) -> Result<bool, Error> {
        let owned_path = path.to_owned();
        let check = spawn_blocking("look at mount", move || filesystem::is_mount_point(&owned_path));
        let result = match tokio::time::timeout(BUSY_TIMEOUT, check).await {
            Ok(result) => result?,
            Err(_) => Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "the file system is not responding")),
        };
        result.map_err(|error| Error::io(&self.error_context, format!("look at {}", names::path_text(path)), error))
    }
}

/// Whether the command failed because its object does not exist. OpenZFS uses a different message when destroying a
/// snapshot.
pub(super) fn is_missing(error: &ExecError) -> bool {
    const MESSAGES: [&str; 4] =
        ["does not exist", "no such pool", "no such dataset", "could not find any snapshots to destroy"];
    MESSAGES.iter().any(|message| error.stderr().contains(message))
}

#[cfg(test)]
mod tests {
    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;

    fn zfs(runner: Arc<ScriptedRunner>) -> Zfs {
        let names = Names { root_dataset: "p".into(), mount_directory: "/nonexistent".into() };
        Zfs { flavour: Flavour::Kernel, runner, dataset_names: names, error_context: "pool p".into() }
    }

    #[tokio::test]
    async fn a_rename_that_worked_and_said_busy_is_a_success() {
        let rename = ["zfs", "rename", "p/a", "p/b"];
        let get = ["zfs", "get"];
        let script = |existing_dataset: &str| {
            let runner = ScriptedRunner::new();
            runner.on(&rename, Answer::fail(1, "cannot rename 'p/a': dataset is busy"));
            runner.on(&rename, Answer::fail(1, "cannot open 'p/a': dataset does not exist"));
            match existing_dataset {
                "" => runner.on_prefix(&get, Answer::fail(1, "cannot open 'p/b': dataset does not exist")),
                name => runner.on_prefix(&get, Answer::ok(format!("{name}\tused\t1\t-\n"))),
            };
            zfs(Arc::new(runner))
        };
        assert!(script("p/b").rename("move", "p/a", "p/b").await.is_ok());
        assert!(script("").rename("move", "p/a", "p/b").await.is_err());
    }

    #[tokio::test]
    async fn destroying_a_missing_dataset_succeeds() {
        for stderr in
            ["cannot open 'p/i': dataset does not exist", "could not find any snapshots to destroy; check names"]
        {
            let runner = Arc::new(ScriptedRunner::new());
            runner.on_prefix(&["zfs", "destroy"], Answer::fail(1, stderr));
            zfs(runner).destroy("destroy", "p/i@s").await.unwrap();
        }
    }

    #[tokio::test]
    async fn the_error_says_that_the_pool_is_gone() {
        let runner = Arc::new(ScriptedRunner::new());
        runner.on_prefix(&["zfs", "get"], Answer::fail(1, "cannot open 'p/instances': dataset does not exist"));
        runner.on_prefix(&["zfs", "create"], Answer::fail(1, "cannot create 'p/instances/i': no such pool 'p'"));
        let zfs = zfs(runner);
        let listed = zfs.get_children("p/instances", &["used"]).await.unwrap_err();
        let made = zfs.run("create volume", argv::create_parent_dataset("p/instances/i", &[])).await.unwrap_err();
        for error in [listed, made] {
            assert_eq!(error.to_string(), "pool p: p is gone");
        }
    }

    #[tokio::test]
    async fn a_clone_needs_space_for_its_content() {
        let runner = Arc::new(ScriptedRunner::new());
        runner.on_prefix(&["zfs", "get"], Answer::ok("p/i@s\treferenced\t5000\t-\n"));
        runner.on_prefix(&["zfs", "clone"], Answer::fail(1, "cannot create 'p/v': out of space"));
        let zfs = zfs(runner);
        for (limit, expected_text) in
            [("4000", "size: must be at least 5000 bytes"), ("6000", "no space"), ("none", "no space")]
        {
            let error = zfs.try_run(Invocation::new("zfs").arg("clone")).await.unwrap_err();
            let error = zfs.clone_error(error, "p/i@s", &[("refquota", limit)]).await;
            assert!(error.to_string().contains(expected_text), "{limit}: {error}");
        }
    }

    #[tokio::test]
    async fn zfs_fuse_is_woken_by_a_temporary_view() {
        let runner = Arc::new(ScriptedRunner::new());
        runner.on_prefix(&["zfs"], Answer::ok(""));
        zfs(runner.clone()).wake_daemon().await;
        let commands = runner.argvs();
        assert_eq!(
            commands.iter().map(|argv| argv[1].as_str()).collect::<Vec<_>>(),
            ["create", "mount", "unmount", "destroy"]
        );
        assert!(commands.iter().all(|argv| argv.last().unwrap().starts_with("p/views/")), "{commands:?}");
    }
}
