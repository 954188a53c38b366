//! Receives a tree with rsync.
//!
//! ```text
//!  rsync sees     /volume/              <volume>/.arriving    what lies beside the root: most of it is of no use here
//!                 /volume/rootfs/       <volume>/rootfs
//! ```
//! A storage volume is only the second directory, as `/volume`.

use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_model::instance::{VM_TPM, is_tpm_directory, is_uefi_variables};
use basalt_port::migration::PayloadKind;
use basalt_runtime::spawn_blocking;
use basalt_step::StepError;
use basalt_storage::Attached;
use basalt_storage::confined::{NodeKind, Tree};
use basalt_storage::disk::STATE;

use crate::confined::{Job, Rsync, VOLUME};
use crate::protocol::header::Features;
use crate::protocol::{Socket, files};
use crate::rsync_failed;

const BESIDE: &str = ".arriving";
const METADATA: &str = "metadata.yaml";
const TEMPLATES: &str = "templates";
/// Largest of these files in bytes, and most templates. Images have the same limits.
const LARGEST: u64 = 4 << 20;
const MOST: usize = 1000;

/// Makes the state equal to the tree that the other side sends next.
pub(super) async fn receive(
    rsync: &Rsync,
    socket: &mut Socket,
    attached: &Attached,
    payload_kind: PayloadKind,
    features: Features,
    count: &(dyn Fn(u64) + Sync),
) -> Result<(), StepError> {
    let volume = attached.volume().to_owned();
    let root = match attached {
        Attached::Directory(root) => Some(root.path.clone()),
        Attached::Device { .. } => None,
    };
    let beside = volume.join(BESIDE);
    let parts = match (payload_kind, root) {
        (PayloadKind::Files | PayloadKind::Disk, Some(root)) => vec![(String::new(), root)],
        (_, root) => {
            in_directory(&volume, clear).await?;
            tokio::fs::create_dir(&beside).await.map_err(|error| failed(&error))?;
            let root = root.map(|root| ("rootfs".to_owned(), root));
            std::iter::once((String::new(), beside.clone())).chain(root).collect()
        }
    };
    let is_instance = parts.first().is_some_and(|(_, path)| *path == beside);
    let job = Job { parts, sends: false, arguments: files::receiver(features, VOLUME) };
    let mut running = rsync.start(&job).await.map_err(|error| StepError::Host(rsync_failed(&error)))?;
    let ends = running.stdout.take().zip(running.stdin.take()).ok_or("rsync has no input or output")?;
    let joined = files::connect(socket, ends, false, count).await;
    let ended = running.wait().await;
    joined.map_err(|error| StepError::PeerGone(format!("the other server stopped sending files: {error}")))?;
    if let Err(error) = ended {
        let why = rsync_failed(&error);
        return Err(if why.contains("No space left") { StepError::NoSpace(why) } else { StepError::Host(why) });
    }
    if payload_kind == PayloadKind::Vm {
        in_directory(&volume, keep_firmware_state).await?;
    }
    if is_instance { in_directory(&volume, keep).await } else { Ok(()) }
}

async fn in_directory(
    volume: &Path,
    work: impl FnOnce(&Tree) -> io::Result<()> + Send + 'static,
) -> Result<(), StepError> {
    let volume = volume.to_owned();
    let done = spawn_blocking("files beside a root", move || work(&Tree::open(&volume)?)).await;
    done.map_err(|error| StepError::Host(error.to_string()))?.map_err(|error| failed(&error))
}

fn failed(error: &io::Error) -> StepError {
    StepError::Host(format!("cannot store data that belongs to the instance: {error}"))
}

fn clear(volume: &Tree) -> io::Result<()> {
    volume.remove_all(BESIDE)
}

/// Keeps what the instance needs besides its root: the metadata and the templates of its image. Anything may lie there, so
/// these are copied as plain files.
fn keep(volume: &Tree) -> io::Result<()> {
    let beside = volume.subtree(BESIDE)?;
    copy(&beside, Path::new(METADATA), volume)?;
    volume.remove_all(TEMPLATES)?;
    if beside.stat(TEMPLATES).is_ok_and(|found| found.kind == NodeKind::Dir) {
        volume.mkdir(TEMPLATES, 0o755)?;
        for entry in beside.read_dir(TEMPLATES)?.into_iter().take(MOST) {
            copy(&beside, &Path::new(TEMPLATES).join(entry.name), volume)?;
        }
    }
    clear(volume)
}

/// Keeps the UEFI variables and the TPM state of a virtual machine.
fn keep_firmware_state(volume: &Tree) -> io::Result<()> {
    let beside = volume.subtree(BESIDE)?;
    let state = Path::new(STATE);
    for entry in volume.read_dir(BESIDE)?.into_iter().take(MOST) {
        let path = Path::new(&entry.name);
        if is_uefi_variables(entry.name.as_bytes()) {
            make_directory(volume, state)?;
            copy_as(&beside, path, volume, &state.join(path))?;
        } else if is_tpm_directory(entry.name.as_bytes()) && beside.stat(path)?.kind == NodeKind::Dir {
            let tpm = state.join(VM_TPM);
            make_directory(volume, state)?;
            make_directory(volume, &tpm)?;
            for file in beside.read_dir(path)?.into_iter().take(MOST) {
                copy_as(&beside, &path.join(&file.name), volume, &tpm.join(&file.name))?;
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

/// Copies a plain file of a usual size, and leaves out anything else.
fn copy_as(from: &Tree, path: &Path, to: &Tree, new_path: &Path) -> io::Result<()> {
    if !from.stat(path).is_ok_and(|found| found.kind == NodeKind::File && found.size <= LARGEST) {
        return Ok(());
    }
    let mut content = Vec::new();
    from.open_file(path)?.take(LARGEST).read_to_end(&mut content)?;
    to.replace(new_path, &content, 0o644)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_plain_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let beside = directory.path().join(BESIDE);
        std::fs::create_dir_all(beside.join(TEMPLATES)).unwrap();
        std::fs::write(beside.join(METADATA), "architecture: x86_64").unwrap();
        std::fs::write(beside.join("backup.yaml"), "container: {}").unwrap();
        std::fs::write(beside.join(TEMPLATES).join("hosts.tpl"), "localhost").unwrap();
        symlink("/etc/passwd", beside.join(TEMPLATES).join("users.tpl")).unwrap();
        keep(&Tree::open(directory.path()).unwrap()).unwrap();
        let names = |path: &Path| {
            let mut names: Vec<_> = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        assert_eq!(names(directory.path()), [METADATA, TEMPLATES]);
        assert_eq!(names(&directory.path().join(TEMPLATES)), ["hosts.tpl"]);
    }

    #[test]
    fn a_machine_keeps_its_variables_and_its_tpm() {
        let directory = tempfile::tempdir().unwrap();
        let beside = directory.path().join(BESIDE);
        std::fs::create_dir_all(beside.join("tpm.vtpm")).unwrap();
        std::fs::write(beside.join("tpm.vtpm/tpm2-00.permall"), "keys").unwrap();
        std::fs::write(beside.join("OVMF_VARS.4MB.ms.fd"), "boot order").unwrap();
        symlink("OVMF_VARS.4MB.ms.fd", beside.join("qemu.nvram")).unwrap();
        keep_firmware_state(&Tree::open(directory.path()).unwrap()).unwrap();
        let read = |path: &str| std::fs::read_to_string(directory.path().join(STATE).join(path)).ok();
        assert_eq!(read("tpm/tpm2-00.permall").as_deref(), Some("keys"));
        assert_eq!(read("OVMF_VARS.4MB.ms.fd").as_deref(), Some("boot order"));
        assert_eq!(read("qemu.nvram"), None);
    }

    #[test]
    fn a_link_in_place_of_the_directory_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let beside = directory.path().join(BESIDE);
        std::fs::create_dir(&beside).unwrap();
        symlink("/etc", beside.join(TEMPLATES)).unwrap();
        symlink("/etc/passwd", beside.join(METADATA)).unwrap();
        keep(&Tree::open(directory.path()).unwrap()).unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
