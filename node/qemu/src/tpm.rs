//! Starts swtpm, which emulates the TPM of one VM in a process beside QEMU.
//!
//! ```text
//!   <runtime directory>/tpm/control    the socket to which QEMU connects
//!   <state directory>/tpm/             the TPM's persistent state, on the VM's own volume
//! ```
//! swtpm runs in the guest's control group, and ends when QEMU does. It runs as the guest's user, which is the host uid
//! under which the VM's QEMU runs.

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;
use basalt_model::instance::VM_TPM_DIRECTORY;
use basalt_runtime::{CommandRunner, ExecError, block_in_place, fs};
use basalt_vm::launch::{Launch, wait_for_socket};

const PROGRAM: &str = "swtpm";
/// Script that enters the state directory while still root: the guest's user cannot traverse its parents.
const CHDIR_AND_EXEC_SCRIPT: &str = r#"cd "$1"; shift; exec "$@""#;
/// The loaded AppArmor profiles, as lines of `NAME (MODE)`.
const APPARMOR_PROFILES_PATH: &str = "/sys/kernel/security/apparmor/profiles";

/// Returns the path of swtpm. The error says what to install.
pub(crate) fn find_swtpm() -> Result<PathBuf, String> {
    let missing_message = || format!("this member has no {PROGRAM}, which emulates TPMs: apt-get install {PROGRAM}");
    find_program(PROGRAM).ok_or_else(missing_message)
}

/// Socket on which QEMU connects to the program.
pub(crate) fn control_socket(directory: &Path) -> PathBuf {
    directory.join("tpm/control")
}

/// The TPM of one guest.
#[derive(Debug)]
pub(crate) struct Tpm<'a> {
    /// The guest's runtime directory.
    pub(crate) runtime_directory: &'a Path,
    /// The directory for the VM's state.
    pub(crate) state_directory: &'a Path,
    pub(crate) cgroup_procs_files: &'a [PathBuf],
    /// The user that QEMU runs as.
    pub(crate) qemu_uid: u32,
}

impl Tpm<'_> {
    /// Starts the program, and waits until QEMU can connect.
    pub(crate) async fn start(self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let io_error = |source: io::Error| ExecError::Io { program: PROGRAM.to_owned(), source };
        let program = find_swtpm().map_err(|_| ExecError::NotFound { program: PROGRAM.to_owned() })?;
        let tpm_state_directory = self.state_directory.join(VM_TPM_DIRECTORY);
        chown_state_directory(&tpm_state_directory, self.qemu_uid).map_err(io_error)?;
        let socket = control_socket(self.runtime_directory);
        create_user_directory(&self.runtime_directory.join("tpm"), self.qemu_uid).map_err(io_error)?;
        let log = self.runtime_directory.join("tpm.log");
        let dev_null = fs::open("/dev/null").map_err(io_error)?.into();
        let apparmor_profiles = fs::read_to_string(APPARMOR_PROFILES_PATH).unwrap_or_default();
        let command = swtpm_command(&program, &tpm_state_directory, &socket, self.qemu_uid, &apparmor_profiles);
        // swtpm opens its own socket, so the descriptor that `Launch` passes to a program is a placeholder.
        Launch { cgroup_procs_files: self.cgroup_procs_files, log_path: &log, socket: dev_null, command }
            .run(runner)
            .await?;
        wait_for_socket(PROGRAM, &socket, &log).await
    }
}

fn swtpm_command(
    program: &Path,
    state_directory: &Path,
    control_socket: &Path,
    user: u32,
    apparmor_profiles: &str,
) -> Vec<String> {
    let program = program.to_string_lossy();
    let state_directory = state_directory.to_string_lossy();
    let uid = format!("--reuid={user}");
    let gid = format!("--regid={user}");
    let control_socket = format!("type=unixio,path={}", control_socket.display());
    let chdir_command = ["/bin/sh", "-ec", CHDIR_AND_EXEC_SCRIPT, "sh", &*state_directory];
    let setpriv_command = ["setpriv", &*uid, &*gid, "--clear-groups", "--no-new-privs"];
    let server_command =
        [&*program, "socket", "--tpm2", "--tpmstate", "dir=.", "--terminate", "--ctrl", &*control_socket];
    // Ubuntu's AppArmor profile for swtpm allows only libvirt's directories, so swtpm must run without that profile. It
    // is then restricted only by its unprivileged user, as on Debian.
    let mut profile_names = apparmor_profiles.lines().filter_map(|line| line.rsplit_once(" (")).map(|(name, _)| name);
    let profile_option =
        profile_names.any(|name| name == PROGRAM || name == program).then_some("--apparmor-profile=unconfined");
    chdir_command
        .into_iter()
        .chain(setpriv_command)
        .chain(profile_option)
        .chain(server_command)
        .map(str::to_owned)
        .collect()
}

/// Makes the guest's user the owner of the state directory, because a copy of a VM has another uid. A link in the
/// directory could lead anywhere, so only regular files with a single hard link are changed.
fn chown_state_directory(directory: &Path, user: u32) -> io::Result<()> {
    block_in_place(|| {
        match DirBuilder::new().mode(0o700).create(directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Ok(()) | Err(_) => {}
        }
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let entry_metadata = entry.metadata()?;
            if entry_metadata.is_file() && entry_metadata.nlink() == 1 {
                lchown(entry.path(), Some(user), Some(user))?;
            }
        }
        std::fs::set_permissions(directory, Permissions::from_mode(0o700))?;
        chown(directory, Some(user), Some(user))
    })
}

fn create_user_directory(path: &Path, user: u32) -> io::Result<()> {
    block_in_place(|| {
        DirBuilder::new().mode(0o700).create(path)?;
        chown(path, Some(user), Some(user))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basalt_driver::host::process::Process;
    use basalt_facility::require;
    use basalt_runtime::HostRunner;
    use tokio::net::UnixStream;

    use super::*;

    fn not_root() -> Option<String> {
        (!nix::unistd::geteuid().is_root()).then(|| "only root can act for another user".to_owned())
    }

    #[test]
    fn swtpm_runs_unconfined_if_the_host_has_an_apparmor_profile_for_it() {
        let before_program = |profiles: &str| {
            let all = swtpm_command(Path::new("/usr/bin/swtpm"), Path::new("/s"), Path::new("/c"), 7, profiles);
            all[all.iter().position(|word| word == "/usr/bin/swtpm").unwrap() - 1].clone()
        };
        for profiles in ["lxc-start (enforce)\nswtpm (enforce)\n", "/usr/bin/swtpm (complain)\n"] {
            assert_eq!(before_program(profiles), "--apparmor-profile=unconfined");
        }
        assert_eq!([before_program(""), before_program("swtpm_setup (enforce)\n")], ["--no-new-privs"; 2]);
    }

    #[test]
    fn the_state_belongs_to_the_guest() {
        require!(not_root());
        let volume = tempfile::tempdir().unwrap();
        let directory = volume.path().join(VM_TPM_DIRECTORY);
        let elsewhere = volume.path().join("hardware.json");
        let original_uid = elsewhere.parent().unwrap().metadata().unwrap().uid();
        let user = original_uid + 7;
        std::fs::write(&elsewhere, "").unwrap();
        chown_state_directory(&directory, user).unwrap();
        std::fs::write(directory.join("tpm2-00.permall"), "secret").unwrap();
        std::fs::hard_link(&elsewhere, directory.join("hard")).unwrap();
        std::os::unix::fs::symlink(&elsewhere, directory.join("soft")).unwrap();
        chown_state_directory(&directory, user).unwrap();
        let owner = |path: &Path| path.metadata().unwrap().uid();
        assert_eq!(
            [owner(&directory), owner(&directory.join("tpm2-00.permall")), owner(&elsewhere)],
            [user, user, original_uid]
        );
        assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o700);
    }

    #[tokio::test]
    async fn swtpm_runs_without_privileges() {
        const USER: u32 = 0x7000_0077;
        require!(not_root().or_else(|| find_swtpm().err()));
        let directory = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), Permissions::from_mode(0o711)).unwrap();
        std::fs::set_permissions(volume.path(), Permissions::from_mode(0o700)).unwrap();
        let tpm = Tpm {
            runtime_directory: directory.path(),
            state_directory: volume.path(),
            cgroup_procs_files: &[],
            qemu_uid: USER,
        };
        tpm.start(&HostRunner).await.unwrap();
        // The socket exists a moment before the program listens.
        let connected = async {
            loop {
                match UnixStream::connect(control_socket(directory.path())).await {
                    Ok(stream) => break stream,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let stream = tokio::time::timeout(Duration::from_secs(30), connected).await.unwrap();
        let pid = u32::try_from(stream.peer_cred().unwrap().pid().unwrap()).unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let working_directory = std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap();
        Process::find(pid).unwrap().kill().unwrap();

        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
        let ids = [USER; 4].map(|id| id.to_string()).join("\t");
        assert_eq!([field("Uid:"), field("Gid:"), field("Groups:"), field("NoNewPrivs:")], [&*ids, &*ids, "", "1"]);
        assert_eq!([field("CapPrm:"), field("CapEff:")], ["0000000000000000"; 2]);
        assert_eq!(working_directory, volume.path().canonicalize().unwrap().join(VM_TPM_DIRECTORY));
    }
}
