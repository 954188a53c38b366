//! Squashfs roots, unpacked by `unsquashfs`.
//!
//! The files are counted before anything is written. Their sizes are not checked, because holes take no space: instead,
//! free space is monitored, and `unsquashfs` is killed when it reaches the reserve. `unsquashfs` itself refuses names
//! with slashes and duplicate entries, and works in a private directory. It creates device nodes, which are removed
//! afterwards.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_runtime::{CommandRunner, ExecError, Invocation, fs, spawn_blocking};

use super::error::refusal_error;
use super::rules::{ROOTFS, Refusal, Rules};
use super::{UnpackJob, reserve};
use crate::confined::{NodeKind, Tree, Visit};
use crate::{Error, ErrorKind};

const PROGRAM: &str = "unsquashfs";
const LIST_DEADLINE: Duration = Duration::from_secs(120);
const EXTRACT_DEADLINE: Duration = Duration::from_secs(1800);
/// Time for the last system calls of a killed program.
const KILL_GRACE: Duration = Duration::from_secs(1);

/// Whether this host can unpack squashfs.
pub fn is_supported() -> bool {
    let directories = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/bin", "/sbin"];
    directories.iter().any(|directory| fs::exists(Path::new(directory).join(PROGRAM)))
}

/// Checks the superblock: enough to distinguish a complete file from a truncated one.
pub(super) fn check(path: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| Error::io(path.display().to_string(), "read squashfs", error);
    let mut file = File::open(path).map_err(failed)?;
    let length = file.metadata().map_err(failed)?.len();
    let mut block = [0u8; 96];
    let why = match file.read_exact(&mut block) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Some("is cut off"),
        Err(error) => return Err(failed(error)),
        Ok(()) => superblock_problem(&block, length),
    };
    why.map_or(Ok(()), |why| Err(Error::invalid("image", format!("the squashfs {why}"))))
}

fn superblock_problem(block: &[u8; 96], length: u64) -> Option<&'static str> {
    let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| block[at + i]));
    if u16::from_le_bytes([block[28], block[29]]) != 4 {
        return Some("is not version 4");
    }
    if number(40) > length { Some("is cut off") } else { None }
}

/// Checks the listing, unpacks into `rootfs`, removes device nodes.
pub(super) async fn extract(runner: &dyn CommandRunner, job: UnpackJob<'_>, mut rules: Rules) -> Result<(), Error> {
    let source = job.files.rootfs.as_deref().unwrap_or(&job.files.metadata);
    let listing = runner
        .run(list_command(source))
        .await
        .map_err(|error| classify_failure(job.error_context, "list squashfs", error))?;
    check_listing(&listing.stdout, &mut rules).map_err(refusal_error)?;
    let into = job.target.to_owned();
    let attributes = spawn_blocking("probe attributes", move || XattrSupport::probe(&into)).await?;
    let attributes = attributes.map_err(|error| Error::io(job.error_context, "probe attributes", error))?;
    let command = unpack_command(source, &job.target.join(ROOTFS), attributes);
    let run = async {
        runner
            .run(command)
            .await
            .map(drop)
            .map_err(|error| classify_failure(job.error_context, "unpack squashfs", error))
    };
    let done = reserve::run_while_space_remains(job.target, run).await;
    if done.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace) {
        // The program was killed when its future was dropped. The caller removes what it has written.
        tokio::time::sleep(KILL_GRACE).await;
    }
    done?;
    job.progress.add(fs::metadata(source).map_or(0, |found| found.len()));
    let into = job.target.join(ROOTFS);
    spawn_blocking("remove devices", move || remove_devices(&into)).await?
}

/// Extended attributes that the file system supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum XattrSupport {
    All,
    User,
    None,
}

impl XattrSupport {
    fn probe(directory: &Path) -> io::Result<Self> {
        let tree = Tree::open(directory)?;
        drop(tree.create(".probe", 0o600)?);
        let node = tree.node(".probe")?;
        // cap_net_raw+ep, as `setcap` writes it.
        let capability = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let found = if node.set_xattr("security.capability", &capability).is_ok() {
            XattrSupport::All
        } else if node.set_xattr("user.probe", b"1").is_ok() {
            XattrSupport::User
        } else {
            XattrSupport::None
        };
        tree.remove(".probe")?;
        Ok(found)
    }
}

fn list_command(source: &Path) -> Invocation {
    Invocation::new(PROGRAM).args(["-l", "-d", ""]).arg(source.to_string_lossy()).deadline(LIST_DEADLINE)
}

fn unpack_command(source: &Path, target: &Path, attributes: XattrSupport) -> Invocation {
    let xattrs = match attributes {
        XattrSupport::All => "-xattrs",
        XattrSupport::User => "-user-xattrs",
        XattrSupport::None => "-no-xattrs",
    };
    Invocation::new(PROGRAM)
        .args(["-no-progress", xattrs, "-d"])
        .arg(target.to_string_lossy())
        .arg(source.to_string_lossy())
        .deadline(EXTRACT_DEADLINE)
}

/// Counts the files. A name with line breaks counts several times.
fn check_listing(listing: &[u8], rules: &mut Rules) -> Result<(), Refusal> {
    listing.split(|byte| *byte == b'\n').try_for_each(|_| rules.count_member(0))
}

fn remove_devices(root: &Path) -> Result<(), Error> {
    let failed = |error| Error::io(root.display().to_string(), "remove devices", error);
    let tree = Tree::open(root).map_err(failed)?;
    let mut devices: Vec<PathBuf> = Vec::new();
    let mut collect_device = |path: &Path, node: &crate::confined::Node, visit: Visit| {
        if visit == Visit::Enter && matches!(node.attributes().kind, NodeKind::CharDevice | NodeKind::BlockDevice) {
            devices.push(path.to_owned());
        }
        Ok::<_, io::Error>(())
    };
    tree.walk(&mut collect_device).map_err(failed)?;
    // Do not count nodes in /dev: every guest gets its own there.
    let count = devices.iter().filter(|path| !path.starts_with("dev")).count();
    if count > 0 {
        tracing::info!(count, "skipped device nodes in an image");
    }
    devices.iter().try_for_each(|path| tree.remove(path)).map_err(failed)
}

/// If the program ran and failed, the image is bad, unless the disk is full.
fn classify_failure(error_context: &str, step: &str, error: ExecError) -> Error {
    let has_run = error.exit_code().is_some();
    let stderr = error.stderr().trim().to_owned();
    match Error::exec(error_context, step, error) {
        Error::Host { .. } if has_run => Error::invalid("image", format!("the squashfs cannot be unpacked: {stderr}")),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Limits;
    use super::*;

    #[test]
    fn files_are_counted() {
        let mut rules = Rules::new(Limits { entries: 3, ..Limits::default() }, 1);
        assert_eq!(check_listing(b"/a\n/a/b\n", &mut rules), Ok(()));
        assert_eq!(check_listing(b"/c", &mut rules), Err(Refusal::TooMany(3)));
    }

    #[test]
    fn superblocks() {
        let mut block = [0u8; 96];
        block[28] = 4;
        block[40] = 96;
        assert_eq!(superblock_problem(&block, 96), None);
        assert_eq!(superblock_problem(&block, 95), Some("is cut off"));
        block[28] = 3;
        assert!(superblock_problem(&block, 96).is_some());
    }

    #[test]
    fn argument_vectors() {
        assert_eq!(list_command(Path::new("/i/x.rootfs")).argv(), ["unsquashfs", "-l", "-d", "", "/i/x.rootfs"]);
        let unpack = unpack_command(Path::new("/i/x"), Path::new("/p/rootfs"), XattrSupport::User);
        assert_eq!(unpack.argv(), ["unsquashfs", "-no-progress", "-user-xattrs", "-d", "/p/rootfs", "/i/x"]);
    }
}
