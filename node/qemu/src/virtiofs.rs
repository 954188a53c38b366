//! Starts virtiofsd, the server that exports one directory of the host to a VM. It runs in a process beside QEMU, and
//! has these files in the VM's runtime directory:
//!
//! ```text
//!   <id>/fs5.sock    QEMU connects here, for the device at PCIe port 5
//!   <id>/fs5         where virtiofsd sees the exported directory, in a mount namespace of its own
//! ```
//! File owners are not mapped: root in the guest is root in the directory. virtiofsd runs in the guest's control group,
//! and exits when QEMU disconnects.

use std::io;
use std::os::unix::fs::chown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;
use basalt_runtime::{CommandRunner, ExecError, block_in_place, fs, ignore_missing};
use basalt_vm::launch::{Launch, wait_for_socket};

/// Where packages install virtiofsd, outside the search path.
const PROGRAM_PATHS: [&str; 3] = ["/usr/libexec/virtiofsd", "/usr/lib/qemu/virtiofsd", "/usr/lib/virtiofsd"];

/// Script that bind-mounts the exported directory, then runs the server. Its arguments are the directory, the mount
/// point, the mount options and the server's command. Other guests may write to the directory's parents, so the script
/// enters the directory and checks that its path has no symbolic link. It then mounts the working directory, which
/// cannot be swapped after the check.
const MOUNT_SCRIPT: &str = r#"source=$1 place=$2 options=$3; shift 3
cd -P "$source"; [ "$(pwd -P)" = "$source" ] || { echo "a part of its path is a link" >&2; exit 1; }
mkdir -p "$place"; mount -c --bind . "$place"; mount -c --make-private "$place"
mount -c -o "remount,bind,$options" "$place"; cd /; exec "$@""#;

/// Returns the path of virtiofsd.
pub(crate) fn find_virtiofsd() -> Option<PathBuf> {
    PROGRAM_PATHS.iter().map(PathBuf::from).find(|path| fs::is_file(path)).or_else(|| find_program("virtiofsd"))
}

/// Returns the socket for the device at PCIe port `port`. `directory` is the VM's runtime directory.
pub(crate) fn socket_path(directory: &Path, port: usize) -> PathBuf {
    directory.join(format!("fs{port}.sock"))
}

/// Stops a server to which QEMU never connected, as after a crash of the agent. virtiofsd exits after its first client,
/// so connecting is enough.
pub(crate) fn stop_unconnected_server(directory: &Path, port: usize) {
    drop(UnixStream::connect(socket_path(directory, port)));
}

/// The server of one directory.
#[derive(Debug)]
pub(crate) struct Server<'a> {
    /// The guest's runtime directory.
    pub(crate) runtime_directory: &'a Path,
    pub(crate) cgroup_procs_files: &'a [PathBuf],
    /// The user that QEMU runs as.
    pub(crate) qemu_uid: u32,
    /// The PCIe port of the device.
    pub(crate) pcie_port: usize,
    /// The host directory to serve: an absolute path without symbolic links.
    pub(crate) source: &'a Path,
    pub(crate) readonly: bool,
}

impl Server<'_> {
    /// Starts virtiofsd, and waits until QEMU can connect.
    pub(crate) async fn start(self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let program = find_virtiofsd().ok_or_else(|| ExecError::NotFound { program: "virtiofsd".into() })?;
        let program = program.to_string_lossy().into_owned();
        let io_error = |source: io::Error| ExecError::Io { program: program.clone(), source };
        let socket = socket_path(self.runtime_directory, self.pcie_port);
        let name = format!("fs{}", self.pcie_port);
        let mount_point = self.runtime_directory.join(&name);
        let log = self.runtime_directory.join(format!("{name}.log"));
        for stale_file in [&socket, &log] {
            ignore_missing(fs::remove_file(stale_file)).map_err(io_error)?;
        }
        let to_text = |path: &Path| path.to_string_lossy().into_owned();
        // With slave propagation, the host's unmounts reach the new mount namespace. A private namespace would keep the
        // volumes of other instances mounted, and ZFS could not delete them.
        let mount_command =
            ["unshare", "--mount", "--propagation=slave", "/bin/sh", "-ec", MOUNT_SCRIPT, "sh"].map(str::to_owned);
        let options = if self.readonly { "ro" } else { "rw" };
        let script_arguments = [to_text(self.source), to_text(&mount_point), options.to_owned()];
        let server_command = [
            program.clone(),
            format!("--socket-path={}", socket.display()),
            "-o".to_owned(),
            format!("source={},xattr", mount_point.display()),
        ];
        let command = mount_command.into_iter().chain(script_arguments).chain(server_command).collect();
        let dev_null = fs::open("/dev/null").map_err(io_error)?.into();
        // `Launch` passes `socket` to the program as descriptor 3. virtiofsd creates its own socket, so it gets
        // `/dev/null`.
        Launch { cgroup_procs_files: self.cgroup_procs_files, log_path: &log, socket: dev_null, command }
            .run(runner)
            .await?;
        wait_for_socket(&program, &socket, &log).await?;
        block_in_place(|| chown(&socket, Some(self.qemu_uid), Some(self.qemu_uid))).map_err(io_error)
    }
}
