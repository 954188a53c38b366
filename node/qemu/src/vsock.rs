//! vsock(7) for guests: through the host kernel or, if the kernel does not support it, through a helper program for
//! each QEMU.
//!
//! ```text
//!   <id>/vsock/        belongs to the guest's user
//!     control          QEMU connects here
//!     guest            agent --> guest: "CONNECT port"
//!     guest_<port>     guest --> agent, if anything listens here
//! ```
//! The program runs in the guest's control group, and ends with it.

mod listener;

use std::io;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;
use basalt_runtime::{CommandRunner, ExecError, block_in_place, fs, ignore_missing};
use basalt_vm::launch::{Launch, wait_for_socket};

pub(crate) use listener::Listener;

/// How to get the program. Cargo's usual directory is none of those in which programs are looked for.
pub(crate) const INSTALL: &str = "cargo install --root /usr/local vhost-device-vsock";
/// The directory of the sockets, in the guest's runtime directory.
const SOCKETS: &str = "vsock";

/// Provider of vsock on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Vsock {
    Kernel,
    Program(PathBuf),
    Absent,
}

impl Vsock {
    pub(crate) fn of_host() -> Self {
        if fs::exists("/dev/vhost-vsock") {
            return Vsock::Kernel;
        }
        find_program("vhost-device-vsock").map_or(Vsock::Absent, Vsock::Program)
    }
}

/// Whether a helper program provides vsock for the guest with this runtime directory, even if it has exited.
pub(crate) fn has_program(directory: &Path) -> bool {
    fs::exists(directory.join(SOCKETS))
}

/// Socket on which QEMU connects to the program.
pub(crate) fn control(directory: &Path) -> PathBuf {
    directory.join(SOCKETS).join("control")
}

/// Socket through which the agent inside the guest is reached.
pub(crate) fn guest(directory: &Path) -> PathBuf {
    directory.join(SOCKETS).join("guest")
}

/// Socket to which the guest's connections to this port of its host go.
pub(crate) fn host(directory: &Path, port: u32) -> PathBuf {
    directory.join(SOCKETS).join(format!("guest_{port}"))
}

/// The vsock program of one guest.
#[derive(Debug)]
pub(crate) struct Backend<'a> {
    pub(crate) program: &'a Path,
    /// The guest's runtime directory.
    pub(crate) directory: &'a Path,
    pub(crate) groups: &'a [PathBuf],
    pub(crate) user: u32,
    pub(crate) id: u32,
}

impl Backend<'_> {
    /// Starts the program, or one in place of another that has ended, and waits until QEMU can connect.
    pub(crate) async fn start(self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let program = self.program.to_string_lossy().into_owned();
        let failed = |source: io::Error| ExecError::Io { program: program.clone(), source };
        let log = self.directory.join("vsock.log");
        make_directory(&self.directory.join(SOCKETS), self.user).map_err(failed)?;
        ignore_missing(fs::remove_file(control(self.directory))).map_err(failed)?;
        let user = self.user;
        let command = vec![
            "setpriv".to_owned(),
            format!("--reuid={user}"),
            format!("--regid={user}"),
            "--clear-groups".to_owned(),
            "--no-new-privs".to_owned(),
            program.clone(),
            format!("--guest-cid={}", self.id),
            format!("--socket={}", control(self.directory).display()),
            format!("--uds-path={}", guest(self.directory).display()),
        ];
        let null = fs::open("/dev/null").map_err(failed)?.into();
        Launch { groups: self.groups, log: &log, socket: null, command }.run(runner).await?;
        wait_for_socket(&program, &control(self.directory), &log).await
    }
}

fn make_directory(path: &Path, user: u32) -> io::Result<()> {
    block_in_place(|| match std::fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Ok(()) | Err(_) => chown(path, Some(user), Some(user)),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;

    #[tokio::test]
    async fn a_program_takes_the_place_of_one_that_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let runner = ScriptedRunner::new();
        runner.on_prefix(&["setsid"], Answer::ok(""));
        std::fs::create_dir(directory.join(SOCKETS)).unwrap();
        for left in [control(directory), host(directory, 8445)] {
            std::fs::write(left, "").unwrap();
        }
        let listen = async {
            while control(directory).exists() {
                tokio::task::yield_now().await;
            }
            std::fs::write(control(directory), "").unwrap();
        };
        let user = nix::unistd::getuid().as_raw();
        let backend = Backend { program: Path::new("/vsock"), directory, groups: &[], user, id: 5 };
        let both = async { tokio::join!(backend.start(&runner), listen).0 };
        tokio::time::timeout(Duration::from_secs(60), both).await.unwrap().unwrap();
        assert!(runner.argvs()[0].contains(&"--guest-cid=5".to_owned()));
        assert!(host(directory, 8445).exists(), "the guest's calls arrive there");
    }
}
