//! Runs rsync in a mount namespace that exposes one volume and nothing else of this host.
//!
//! ```text
//!  agent --stdin, stdout--> `basaltd rsync ROOT JOB`, which changes to a new root --exec--> rsync ... /volume/
//!                             /volume   directories of the volume, as the other server expects them
//!                             /usr ...  the host's programs and libraries, including rsync, read-only
//! ```
//! A receiving rsync writes whatever the other server (LXD or Incus) sends, so it must not be able to read or write
//! anything outside the volume. All mounts disappear with the process, even if the agent is killed.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::{CommandRunner, ExecError, Invocation, StreamingCommand};
use nix::fcntl::{FcntlArg, fcntl};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, dup2_stdin, dup2_stdout, execvp, pivot_root};
use serde::{Deserialize, Serialize};

use crate::protocol::files;

/// The first argument that makes `basaltd` run a confined rsync.
pub const COMMAND: &str = files::PROGRAM;
/// Where rsync finds the volume.
pub(super) const VOLUME_PATH: &str = "/volume/";
/// Top-level directories with the host's programs and libraries.
const SYSTEM_DIRECTORIES: [&str; 7] = ["bin", "lib", "lib32", "lib64", "libx32", "sbin", "usr"];
/// Time limit of one rsync process. A lost connection ends the process much earlier.
const TIME_LIMIT: Duration = Duration::from_secs(14 * 24 * 3600);
/// An omitted argument of mount(2).
const NONE: Option<&str> = None;

/// Runs rsync on this host.
#[derive(Debug, Clone)]
pub struct Rsync {
    runner: Arc<dyn CommandRunner>,
    /// Path of `basaltd`.
    program: PathBuf,
    /// An empty directory for the confined root. The mounts there are visible only to the rsync processes.
    root_directory: PathBuf,
}

/// Mounts and arguments of one rsync process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Job {
    /// The directories and files of the volume: the name in `/volume`, and the path on the host. An empty name stands
    /// for `/volume` itself.
    pub(super) parts: Vec<(String, PathBuf)>,
    /// Whether this rsync is the sender.
    #[serde(rename = "sends")]
    pub(super) is_sender: bool,
    pub(super) arguments: Vec<String>,
}

impl Rsync {
    /// Uses the running executable, even if an upgrade has replaced its file.
    pub fn new(runner: Arc<dyn CommandRunner>, root_directory: PathBuf) -> Self {
        Rsync { runner, program: format!("/proc/{}/exe", std::process::id()).into(), root_directory }
    }

    /// Uses another `basaltd` binary. For tests, whose own executable is not `basaltd`.
    #[must_use]
    pub fn with_program(self, program: PathBuf) -> Self {
        Rsync { program, ..self }
    }

    /// Starts rsync. Its stdin and stdout carry the connection to the remote rsync.
    pub(super) async fn start(&self, job: &Job) -> Result<StreamingCommand, ExecError> {
        let spawn_error = |source| ExecError::Spawn { program: COMMAND.into(), source };
        tokio::fs::create_dir_all(&self.root_directory).await.map_err(spawn_error)?;
        let job = serde_json::to_string(job).map_err(|error| spawn_error(error.into()))?;
        let invocation = Invocation::new(self.program.to_string_lossy())
            .args([COMMAND.to_owned(), self.root_directory.to_string_lossy().into_owned(), job])
            .directory("/")
            .time_limit(TIME_LIMIT);
        self.runner.stream(invocation).await
    }
}

/// Confines this process and executes rsync. Call it before any thread is started: other threads would stay outside the
/// new namespace.
pub fn run(arguments: &[String]) -> io::Result<Infallible> {
    let [root_directory, job] = arguments else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "rsync: the agent starts this itself"));
    };
    let job: Job = serde_json::from_str(job)?;
    // Close the file descriptors inherited from the agent. rsync must not get them, and they may occupy the numbers 3
    // and 4, which `duplicate_connection` needs.
    basalt_runtime::inherited::close_files()?;
    if job.is_sender {
        duplicate_connection()?;
    }
    confine(Path::new(root_directory), &job)?;
    let to_c_string = |text: &str| CString::new(text).map_err(io::Error::from);
    let argv = std::iter::once(files::PROGRAM).chain(job.arguments.iter().map(String::as_str));
    let argv = argv.map(to_c_string).collect::<io::Result<Vec<CString>>>()?;
    execvp(&argv[0], &argv).map_err(|error| match error {
        nix::errno::Errno::ENOENT => io::Error::other("rsync is not installed on this member"),
        other => other.into(),
    })
}

/// Moves the connection from stdin and stdout to the descriptors 3 and 4, so that rsync's own output cannot corrupt it.
/// The sending rsync reaches these descriptors through its remote shell command, [`files::REMOTE_SHELL`].
fn duplicate_connection() -> io::Result<()> {
    // The duplicates become descriptors 3 and 4, as no others are open.
    fcntl(io::stdin(), FcntlArg::F_DUPFD(3))?;
    fcntl(io::stdout(), FcntlArg::F_DUPFD(3))?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    dup2_stdin(&null)?;
    Ok(dup2_stdout(&null)?)
}

/// Changes to a root that has nothing but the volume and programs.
fn confine(root: &Path, job: &Job) -> io::Result<()> {
    let restricted_flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    mount(Some("tmpfs"), root, Some("tmpfs"), MsFlags::MS_NOSUID, Some("mode=755,size=4m"))?;
    for name in SYSTEM_DIRECTORIES {
        let from = Path::new("/").join(name);
        let to = root.join(name);
        match from.symlink_metadata() {
            Ok(metadata) if metadata.is_symlink() => symlink(std::fs::read_link(&from)?, &to)?,
            Ok(metadata) if metadata.is_dir() => bind(&from, &to, restricted_flags | MsFlags::MS_RDONLY)?,
            Ok(_) | Err(_) => {}
        }
    }
    std::fs::create_dir(root.join("dev"))?;
    bind(Path::new("/dev/null"), &root.join("dev/null"), MsFlags::MS_NOSUID)?;
    let volume = root.join(VOLUME_PATH.trim_matches('/'));
    std::fs::create_dir(&volume)?;
    let access_flags = if job.is_sender { MsFlags::MS_RDONLY } else { MsFlags::empty() };
    for (name, from) in &job.parts {
        bind(from, &volume.join(name), restricted_flags | MsFlags::MS_NOEXEC | access_flags)?;
    }
    chdir(root)?;
    // `pivot_root` stacks the old root on top of the new one, from where it is then unmounted.
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    chdir("/")?;
    Ok(mount(NONE, "/", NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | restricted_flags, NONE)?)
}

/// Bind-mounts a directory or file, and creates the mount point if it is missing.
fn bind(from: &Path, to: &Path, flags: MsFlags) -> io::Result<()> {
    let add_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", from.display()));
    let create_mount_point =
        || if from.metadata()?.is_dir() { std::fs::create_dir(to) } else { File::create_new(to).map(drop) };
    match create_mount_point() {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(add_path(error)),
        Ok(()) | Err(_) => {}
    }
    let result = mount(Some(from), to, NONE, MsFlags::MS_BIND, NONE)
        .and_then(|()| mount(NONE, to, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags, NONE));
    result.map_err(|error| add_path(error.into()))
}
