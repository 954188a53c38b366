//! vsock(7) for guests: through the host kernel or, if the kernel does not support it, through a helper program for
//! each QEMU.
//!
//! ```text
//!   <id>/vsock/        the helper's unix sockets; the directory belongs to the user that runs this guest's QEMU
//!     control          QEMU connects here
//!     guest            basaltd connects here, and sends "CONNECT port" to reach a vsock port of the guest
//!     guest_<port>     receives the guest's connections to this vsock port of the host, if basaltd listens here
//! ```
//! The helper runs in the guest's control group, and ends with the guest.

mod listener;

use std::io;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;
use basalt_runtime::{CommandRunner, ExecError, block_in_place, fs, ignore_missing};
use basalt_vm::launch::{Launch, wait_for_socket};

pub(crate) use listener::Listener;

/// The command that installs the helper. `--root` is needed because Cargo's default directory is not searched for
/// programs.
pub(crate) const INSTALL_COMMAND: &str = "cargo install --root /usr/local vhost-device-vsock";
/// The directory of the sockets, in the guest's runtime directory.
const SOCKET_DIRECTORY: &str = "vsock";

/// Provider of vsock on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Vsock {
    Kernel,
    Helper(PathBuf),
    Absent,
}

impl Vsock {
    pub(crate) fn of_host() -> Self {
        if fs::exists("/dev/vhost-vsock") {
            return Vsock::Kernel;
        }
        find_program("vhost-device-vsock").map_or(Vsock::Absent, Vsock::Helper)
    }
}

/// Whether a helper program provides vsock for the guest with this runtime directory, even if it has exited.
pub(crate) fn uses_helper(directory: &Path) -> bool {
    fs::exists(directory.join(SOCKET_DIRECTORY))
}

/// Socket on which QEMU connects to the helper.
pub(crate) fn control_socket(directory: &Path) -> PathBuf {
    directory.join(SOCKET_DIRECTORY).join("control")
}

/// Socket through which the host connects to the guest agent.
pub(crate) fn guest_socket(directory: &Path) -> PathBuf {
    directory.join(SOCKET_DIRECTORY).join("guest")
}

/// Socket to which the helper forwards the guest's connections to this vsock port of the host.
pub(crate) fn host_port_socket(directory: &Path, port: u32) -> PathBuf {
    directory.join(SOCKET_DIRECTORY).join(format!("guest_{port}"))
}

/// The vsock helper of one guest.
#[derive(Debug)]
pub(crate) struct VsockHelper<'a> {
    pub(crate) program: &'a Path,
    /// The guest's runtime directory.
    pub(crate) runtime_directory: &'a Path,
    pub(crate) cgroup_procs_files: &'a [PathBuf],
    pub(crate) qemu_uid: u32,
    pub(crate) guest_cid: u32,
}

impl VsockHelper<'_> {
    /// Starts the helper, or restarts it after it has exited, and waits until QEMU can connect.
    pub(crate) async fn start(self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let program = self.program.to_string_lossy().into_owned();
        let io_error = |source: io::Error| ExecError::Io { program: program.clone(), source };
        let log = self.runtime_directory.join("vsock.log");
        ensure_user_directory(&self.runtime_directory.join(SOCKET_DIRECTORY), self.qemu_uid).map_err(io_error)?;
        ignore_missing(fs::remove_file(control_socket(self.runtime_directory))).map_err(io_error)?;
        let user = self.qemu_uid;
        let command = vec![
            "setpriv".to_owned(),
            format!("--reuid={user}"),
            format!("--regid={user}"),
            "--clear-groups".to_owned(),
            "--no-new-privs".to_owned(),
            program.clone(),
            format!("--guest-cid={}", self.guest_cid),
            format!("--socket={}", control_socket(self.runtime_directory).display()),
            format!("--uds-path={}", guest_socket(self.runtime_directory).display()),
        ];
        let dev_null = fs::open("/dev/null").map_err(io_error)?.into();
        // `Launch` passes `socket` as descriptor 3, which this program does not need.
        Launch { cgroup_procs_files: self.cgroup_procs_files, log_path: &log, socket: dev_null, command }
            .run(runner)
            .await?;
        wait_for_socket(&program, &control_socket(self.runtime_directory), &log).await
    }
}

fn ensure_user_directory(path: &Path, user: u32) -> io::Result<()> {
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
    async fn a_new_helper_replaces_one_that_has_exited() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let runner = ScriptedRunner::new();
        runner.on_prefix(&["setsid"], Answer::ok(""));
        std::fs::create_dir(directory.join(SOCKET_DIRECTORY)).unwrap();
        let host_port = 8445;
        for leftover_socket in [control_socket(directory), host_port_socket(directory, host_port)] {
            std::fs::write(leftover_socket, "").unwrap();
        }
        let listen = async {
            while control_socket(directory).exists() {
                tokio::task::yield_now().await;
            }
            std::fs::write(control_socket(directory), "").unwrap();
        };
        let user = nix::unistd::getuid().as_raw();
        let helper = VsockHelper {
            program: Path::new("/vsock"),
            runtime_directory: directory,
            cgroup_procs_files: &[],
            qemu_uid: user,
            guest_cid: 5,
        };
        let start_and_listen = async { tokio::join!(helper.start(&runner), listen).0 };
        tokio::time::timeout(Duration::from_secs(60), start_and_listen).await.unwrap().unwrap();
        assert!(runner.argvs()[0].contains(&"--guest-cid=5".to_owned()));
        assert!(host_port_socket(directory, host_port).exists(), "the guest's calls arrive there");
    }
}
