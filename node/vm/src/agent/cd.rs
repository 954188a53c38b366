//! Builds a CD image of the `config` share, the host directory from which a VM normally mounts the guest agent and its
//! keys. The CD is for guests whose kernels cannot mount the share, such as those of Red Hat and its derivatives.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use basalt_driver::host::find_program;
use basalt_runtime::{BoxError, CommandRunner, Invocation, block_in_place};

const PROGRAM: &str = "genisoimage";
/// Size of the image in bytes, enough for the largest guest agent. The size must be constant, because a VM keeps the
/// same drive when it reboots or migrates from another host, although the image is then built again.
pub const SIZE: u64 = 64 << 20;

/// Checks that the host can make the CD; the error says what to install.
pub fn check() -> Result<(), String> {
    let missing_program_message =
        || format!("this member has no {PROGRAM}, which builds the agent CD: apt-get install {PROGRAM}");
    find_program(PROGRAM).map(drop).ok_or_else(missing_program_message)
}

/// The path of the image, in the directory for a VM's state.
pub fn image_path(state_directory: &Path) -> PathBuf {
    state_directory.join("agent.iso")
}

/// Rebuilds the image in the same file, because the engine may have that file open.
pub async fn write(runner: &dyn CommandRunner, state_directory: &Path) -> Result<(), BoxError> {
    check()?;
    let image = image_path(state_directory);
    // Mode 0600, because the image contains the key of the guest agent.
    let file = block_in_place(|| File::options().write(true).create(true).truncate(false).mode(0o600).open(&image))?;
    let [image, share] = [image, state_directory.join("config")].map(|path| path.to_string_lossy().into_owned());
    runner.run(Invocation::new(PROGRAM).args(["-quiet", "-R", "-V", "incus-agent", "-o", &image, &share])).await?;
    if block_in_place(|| file.metadata())?.len() > SIZE {
        return Err(io::Error::other(format!("the agent and its files take more than {} MiB", SIZE >> 20)).into());
    }
    Ok(block_in_place(|| file.set_len(SIZE))?)
}
