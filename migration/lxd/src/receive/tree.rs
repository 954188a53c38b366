//! Receives the files of an instance or volume from an LXD or Incus server, with rsync.
//!
//! ```text
//!  path that rsync sees    path on the host      content
//!  /volume/                <volume>/.arriving    the files that are sent beside `rootfs`; most are discarded
//!  /volume/rootfs/         <volume>/rootfs       the root file system
//! ```
//! For a storage volume, rsync sees only `<volume>/rootfs`, as `/volume`.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_model::instance::{VM_TPM_DIRECTORY, is_tpm_directory, is_uefi_variables_file};
use basalt_port::migration::PayloadKind;
use basalt_runtime::spawn_blocking;
use basalt_step::StepError;
use basalt_storage::Attached;
use basalt_storage::confined::{NodeKind, Tree};
use basalt_storage::disk::STATE_DIRECTORY;

use crate::confined::{Job, Rsync, VOLUME_PATH};
use crate::protocol::header::Features;
use crate::protocol::{Socket, files};
use crate::rsync_error_text;

const STAGING_DIRECTORY: &str = ".arriving";
const METADATA: &str = "metadata.yaml";
const TEMPLATES: &str = "templates";
/// Size limit of a metadata file in bytes, and limit on the number of templates. Images have the same limits.
const MAX_FILE_SIZE: u64 = 4 << 20;
const MAX_FILES: usize = 1000;

/// Receives the next directory tree that the other server sends, and stores it in the local volume `attached`.
/// `on_bytes` is called with the size of each chunk that arrives.
pub(super) async fn receive(
    rsync: &Rsync,
    socket: &mut Socket,
    attached: &Attached,
    payload_kind: PayloadKind,
    features: Features,
    on_bytes: &(dyn Fn(u64) + Sync),
) -> Result<(), StepError> {
    let volume = attached.volume_directory().to_owned();
    let root = match attached {
        Attached::Directory(root) => Some(root.path.clone()),
        Attached::Device { .. } => None,
    };
    let staging = volume.join(STAGING_DIRECTORY);
    // The mounts that rsync sees: each name in `/volume`, with its path on the host. The empty name is `/volume`
    // itself.
    let parts = match (payload_kind, root) {
        (PayloadKind::Files | PayloadKind::Disk, Some(root)) => vec![(String::new(), root)],
        (_, root) => {
            with_volume_tree(&volume, remove_staging).await?;
            tokio::fs::create_dir(&staging).await.map_err(|error| store_error(&error))?;
            let root = root.map(|root| ("rootfs".to_owned(), root));
            std::iter::once((String::new(), staging.clone())).chain(root).collect()
        }
    };
    let is_instance = parts.first().is_some_and(|(_, path)| *path == staging);
    // This `Job` describes one rsync process: its mounts and its arguments.
    let job = Job { parts, is_sender: false, arguments: files::receiver_arguments(features, VOLUME_PATH) };
    let mut process = rsync.start(&job).await.map_err(|error| StepError::Host(rsync_error_text(&error)))?;
    let (stdout, stdin) = process.stdout.take().zip(process.stdin.take()).ok_or("rsync has no input or output")?;
    let is_source = false;
    let relay_result = files::relay(socket, stdout, stdin, is_source, on_bytes).await;
    let exit_result = process.wait().await;
    relay_result.map_err(|error| StepError::PeerGone(format!("the other server stopped sending files: {error}")))?;
    if let Err(error) = exit_result {
        let message = rsync_error_text(&error);
        return Err(if message.contains("No space left") {
            StepError::NoSpace(message)
        } else {
            StepError::Host(message)
        });
    }
    if payload_kind == PayloadKind::Vm {
        with_volume_tree(&volume, keep_firmware_state).await?;
    }
    if is_instance { with_volume_tree(&volume, keep_image_metadata).await } else { Ok(()) }
}

/// Runs `work` on a blocking thread, with a `Tree`: a handle that confines all file access to the volume's directory.
async fn with_volume_tree(
    volume: &Path,
    work: impl FnOnce(&Tree) -> io::Result<()> + Send + 'static,
) -> Result<(), StepError> {
    let volume = volume.to_owned();
    let result = spawn_blocking("files beside a root", move || work(&Tree::open(&volume)?)).await;
    result.map_err(|error| StepError::Host(error.to_string()))?.map_err(|error| store_error(&error))
}

fn store_error(error: &io::Error) -> StepError {
    let message = format!("cannot store data that belongs to the instance: {error}");
    if error.kind() == io::ErrorKind::InvalidData { StepError::Refused(message) } else { StepError::Host(message) }
}

fn limit_error(path: &Path, excess: &str) -> io::Error {
    let message = format!("{} has more than {excess}. Reduce it on the other server, and try again", path.display());
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Returns the names in a directory whose files are all kept.
fn names_in(staging: &Tree, directory: &Path) -> io::Result<Vec<OsString>> {
    let entries = staging.read_dir(directory)?;
    if entries.len() > MAX_FILES {
        return Err(limit_error(directory, &format!("{MAX_FILES} files")));
    }
    Ok(entries.into_iter().map(|entry| entry.name).collect())
}

fn remove_staging(volume: &Tree) -> io::Result<()> {
    volume.remove_all(STAGING_DIRECTORY)
}

/// Keeps the metadata and the templates of the instance's image. The staging directory is untrusted, so only regular
/// files are copied.
fn keep_image_metadata(volume: &Tree) -> io::Result<()> {
    let staging = volume.subtree(STAGING_DIRECTORY)?;
    copy(&staging, Path::new(METADATA), volume)?;
    volume.remove_all(TEMPLATES)?;
    if staging.stat(TEMPLATES).is_ok_and(|attributes| attributes.kind == NodeKind::Dir) {
        volume.mkdir(TEMPLATES, 0o755)?;
        for name in names_in(&staging, Path::new(TEMPLATES))? {
            copy(&staging, &Path::new(TEMPLATES).join(name), volume)?;
        }
    }
    remove_staging(volume)
}

/// Keeps the UEFI variables and the TPM state of a virtual machine.
fn keep_firmware_state(volume: &Tree) -> io::Result<()> {
    let staging = volume.subtree(STAGING_DIRECTORY)?;
    let state = Path::new(STATE_DIRECTORY);
    for name in names_in(volume, Path::new(STAGING_DIRECTORY))? {
        let path = Path::new(&name);
        if is_uefi_variables_file(name.as_bytes()) {
            make_directory(volume, state)?;
            copy_as(&staging, path, volume, &state.join(path))?;
        } else if is_tpm_directory(name.as_bytes()) && staging.stat(path)?.kind == NodeKind::Dir {
            let tpm = state.join(VM_TPM_DIRECTORY);
            make_directory(volume, state)?;
            make_directory(volume, &tpm)?;
            for file_name in names_in(&staging, path)? {
                copy_as(&staging, &path.join(&file_name), volume, &tpm.join(&file_name))?;
            }
        }
    }
    Ok(())
}

fn make_directory(volume: &Tree, path: &Path) -> io::Result<()> {
    if volume.exists(path)? { Ok(()) } else { volume.mkdir(path, 0o755) }
}

fn copy(from: &Tree, path: &Path, to: &Tree) -> io::Result<()> {
    copy_as(from, path, to, path)
}

/// Copies a regular file, and skips anything else. A file over the size limit is an error.
fn copy_as(from: &Tree, path: &Path, to: &Tree, new_path: &Path) -> io::Result<()> {
    if !from.exists(path)? {
        return Ok(());
    }
    let attributes = from.stat(path)?;
    if attributes.kind != NodeKind::File {
        return Ok(());
    }
    if attributes.size > MAX_FILE_SIZE {
        return Err(limit_error(path, &format!("{} MiB", MAX_FILE_SIZE >> 20)));
    }
    let mut content = Vec::new();
    from.open_file(path)?.take(MAX_FILE_SIZE).read_to_end(&mut content)?;
    to.replace(new_path, &content, 0o644)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_plain_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let staging = directory.path().join(STAGING_DIRECTORY);
        std::fs::create_dir_all(staging.join(TEMPLATES)).unwrap();
        std::fs::write(staging.join(METADATA), "architecture: x86_64").unwrap();
        std::fs::write(staging.join("backup.yaml"), "container: {}").unwrap();
        std::fs::write(staging.join(TEMPLATES).join("hosts.tpl"), "localhost").unwrap();
        symlink("/etc/passwd", staging.join(TEMPLATES).join("users.tpl")).unwrap();
        keep_image_metadata(&Tree::open(directory.path()).unwrap()).unwrap();
        let names = |path: &Path| {
            let mut names: Vec<_> = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        assert_eq!(names(directory.path()), [METADATA, TEMPLATES]);
        assert_eq!(names(&directory.path().join(TEMPLATES)), ["hosts.tpl"]);
    }

    #[test]
    fn files_beyond_the_limits_are_refused_instead_of_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let volume = Tree::open(directory.path()).unwrap();
        let templates = directory.path().join(STAGING_DIRECTORY).join(TEMPLATES);
        std::fs::create_dir_all(&templates).unwrap();
        let refusal = || match store_error(&keep_image_metadata(&volume).unwrap_err()) {
            StepError::Refused(message) => message,
            other => panic!("{other:?}"),
        };

        std::fs::File::create(templates.join("large.tpl")).unwrap().set_len(MAX_FILE_SIZE + 1).unwrap();
        assert!(refusal().contains("templates/large.tpl has more than 4 MiB"));

        for number in 0..MAX_FILES {
            std::fs::write(templates.join(format!("{number}.tpl")), "").unwrap();
        }
        assert!(refusal().contains("templates has more than 1000 files"));

        std::fs::remove_file(templates.join("large.tpl")).unwrap();
        keep_image_metadata(&volume).unwrap();
        assert_eq!(volume.read_dir(TEMPLATES).unwrap().len(), MAX_FILES);
    }

    #[test]
    fn a_machine_keeps_its_variables_and_its_tpm() {
        let directory = tempfile::tempdir().unwrap();
        let staging = directory.path().join(STAGING_DIRECTORY);
        std::fs::create_dir_all(staging.join("tpm.vtpm")).unwrap();
        std::fs::write(staging.join("tpm.vtpm/tpm2-00.permall"), "keys").unwrap();
        std::fs::write(staging.join("OVMF_VARS.4MB.ms.fd"), "boot order").unwrap();
        symlink("OVMF_VARS.4MB.ms.fd", staging.join("qemu.nvram")).unwrap();
        keep_firmware_state(&Tree::open(directory.path()).unwrap()).unwrap();
        let read = |path: &str| std::fs::read_to_string(directory.path().join(STATE_DIRECTORY).join(path)).ok();
        assert_eq!(read("tpm/tpm2-00.permall").as_deref(), Some("keys"));
        assert_eq!(read("OVMF_VARS.4MB.ms.fd").as_deref(), Some("boot order"));
        assert_eq!(read("qemu.nvram"), None);
    }

    #[test]
    fn a_link_in_place_of_the_directory_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let staging = directory.path().join(STAGING_DIRECTORY);
        std::fs::create_dir(&staging).unwrap();
        symlink("/etc", staging.join(TEMPLATES)).unwrap();
        symlink("/etc/passwd", staging.join(METADATA)).unwrap();
        keep_image_metadata(&Tree::open(directory.path()).unwrap()).unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
