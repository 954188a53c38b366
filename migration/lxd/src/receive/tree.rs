//! Receives a tree with rsync.
//!
//! ```text
//!  rsync sees     /volume/              <volume>/.arriving    what lies beside the root: most of it is of no use here
//!                 /volume/rootfs/       <volume>/rootfs
//! ```
//! A storage volume is only the second directory, as `/volume`.

use std::io::{self, Read};
use std::path::Path;

use basalt_port::migration::PayloadKind;
use basalt_runtime::spawn_blocking;
use basalt_step::StepError;
use basalt_storage::Attached;
use basalt_storage::confined::{NodeKind, Tree};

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
    (attached, payload_kind): (&Attached, PayloadKind),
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
    if is_instance { in_directory(&volume, keep).await } else { Ok(()) }
}

async fn in_directory(volume: &Path, work: fn(&Tree) -> io::Result<()>) -> Result<(), StepError> {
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
    copy((&beside, Path::new(METADATA)), volume)?;
    volume.remove_all(TEMPLATES)?;
    if beside.stat(TEMPLATES).is_ok_and(|found| found.kind == NodeKind::Dir) {
        volume.mkdir(TEMPLATES, 0o755)?;
        for entry in beside.read_dir(TEMPLATES)?.into_iter().take(MOST) {
            copy((&beside, &Path::new(TEMPLATES).join(entry.name)), volume)?;
        }
    }
    clear(volume)
}

/// Copies a plain file of a usual size, and leaves out anything else.
fn copy((from, path): (&Tree, &Path), to: &Tree) -> io::Result<()> {
    if !from.stat(path).is_ok_and(|found| found.kind == NodeKind::File && found.size <= LARGEST) {
        return Ok(());
    }
    let mut content = Vec::new();
    from.open_file(path)?.take(LARGEST).read_to_end(&mut content)?;
    to.replace(path, &content, 0o644)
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
