//! TPMs of guests: swtpm emulates each one, beside QEMU.
//!
//! ```text
//!   <id>/tpm/control    QEMU connects here
//!   STATE/tpm/          what the TPM remembers, on the machine's own volume
//! ```
//! The program runs as the guest's user, in the guest's control group, and ends when QEMU does.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;
use basalt_machine::launch::{Launch, wait_for_socket};
use basalt_model::instance::MACHINE_TPM;
use basalt_runtime::{CommandRunner, ExecError};

const PROGRAM: &str = "swtpm";
/// Enters the folder of the state while the command may: the guest's user cannot enter those above.
const ENTER: &str = r#"cd "$1"; shift; exec "$@""#;

/// The host's program; the error says what to install.
pub(crate) fn program() -> Result<PathBuf, String> {
    let missing = || format!("this member has no {PROGRAM}, which emulates TPMs: apt-get install {PROGRAM}");
    find_program(PROGRAM).ok_or_else(missing)
}

/// Socket on which QEMU connects to the program.
pub(crate) fn control(folder: &Path) -> PathBuf {
    folder.join("tpm/control")
}

/// The TPM of one guest.
#[derive(Debug)]
pub(crate) struct Tpm<'a> {
    /// The guest's runtime folder.
    pub(crate) folder: &'a Path,
    /// The folder for the machine's state.
    pub(crate) state: &'a Path,
    pub(crate) groups: &'a [PathBuf],
    /// The user that QEMU runs as.
    pub(crate) user: u32,
}

impl Tpm<'_> {
    /// Starts the program, and waits until QEMU can connect.
    pub(crate) async fn start(self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let failed = |source: io::Error| ExecError::Io { program: PROGRAM.to_owned(), source };
        let program = program().map_err(|_| ExecError::NotFound { program: PROGRAM.to_owned() })?;
        let state = self.state.join(MACHINE_TPM);
        own_state(&state, self.user).map_err(failed)?;
        let control = control(self.folder);
        make_folder(&self.folder.join("tpm"), self.user).map_err(failed)?;
        let log = self.folder.join("tpm.log");
        let null = File::open("/dev/null").map_err(failed)?.into();
        let command = command(&program, &state, &control, self.user);
        Launch { groups: self.groups, log: &log, socket: null, command }.run(runner).await?;
        wait_for_socket(PROGRAM, &control, &log).await
    }
}

fn command(program: &Path, state: &Path, control: &Path, user: u32) -> Vec<String> {
    let (program, state) = (program.to_string_lossy(), state.to_string_lossy());
    let (uid, gid) = (format!("--reuid={user}"), format!("--regid={user}"));
    let control = format!("type=unixio,path={}", control.display());
    let enter = ["/bin/sh", "-ec", ENTER, "sh", &*state];
    let rights = ["setpriv", &*uid, &*gid, "--clear-groups", "--no-new-privs"];
    let serve = [&*program, "socket", "--tpm2", "--tpmstate", "dir=.", "--terminate", "--ctrl", &*control];
    enter.into_iter().chain(rights).chain(serve).map(str::to_owned).collect()
}

/// Gives the folder with the state to the guest's user, whose number is another one in a copy of the machine. A link in it
/// could lead anywhere, so only plain files change hands.
fn own_state(folder: &Path, user: u32) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if found.is_file() && found.nlink() == 1 {
            lchown(entry.path(), Some(user), Some(user))?;
        }
    }
    std::fs::set_permissions(folder, Permissions::from_mode(0o700))?;
    chown(folder, Some(user), Some(user))
}

fn make_folder(path: &Path, user: u32) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)?;
    chown(path, Some(user), Some(user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_belongs_to_the_guest() {
        let volume = tempfile::tempdir().unwrap();
        let (folder, elsewhere) = (volume.path().join(MACHINE_TPM), volume.path().join("hardware.json"));
        let own = elsewhere.parent().unwrap().metadata().unwrap().uid();
        // Only root may give files away: without it, the test does not show that links stay as they are.
        let user = if nix::unistd::geteuid().is_root() { own + 7 } else { own };
        std::fs::write(&elsewhere, "").unwrap();
        own_state(&folder, user).unwrap();
        std::fs::write(folder.join("tpm2-00.permall"), "secret").unwrap();
        std::fs::hard_link(&elsewhere, folder.join("hard")).unwrap();
        std::os::unix::fs::symlink(&elsewhere, folder.join("soft")).unwrap();
        own_state(&folder, user).unwrap();
        let owner = |path: &Path| path.metadata().unwrap().uid();
        assert_eq!([owner(&folder), owner(&folder.join("tpm2-00.permall")), owner(&elsewhere)], [user, user, own]);
        assert_eq!(folder.metadata().unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn the_program_has_no_rights_of_its_own() {
        let [program, state, control] = ["/bin/swtpm", "/pool/v1/state/tpm", "/s/1/tpm/control"].map(Path::new);
        let line = command(program, state, control, 77).join(" ");
        let rights = "setpriv --reuid=77 --regid=77 --clear-groups --no-new-privs";
        let served = "/bin/swtpm socket --tpm2 --tpmstate dir=. --terminate --ctrl type=unixio,path=/s/1/tpm/control";
        assert!(line.ends_with(&format!("sh /pool/v1/state/tpm {rights} {served}")), "{line}");
    }
}
