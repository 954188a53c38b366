//! Unpacks the root file system of an image from a squashfs file, with `unsquashfs`.
//!
//! The files are counted before anything is written. Their sizes are not checked, because holes take no space: instead,
//! free space is monitored, and `unsquashfs` is killed when the free space falls to the reserve. `unsquashfs` itself
//! refuses names with slashes and duplicate entries, and works in a private directory. It creates device nodes, which
//! are removed afterwards.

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
/// Time to wait until a killed `unsquashfs` has finished its last system calls.
const KILL_GRACE: Duration = Duration::from_secs(1);

/// Whether this host can unpack squashfs.
pub fn is_supported() -> bool {
    let directories = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/bin", "/sbin"];
    directories.iter().any(|directory| fs::exists(Path::new(directory).join(PROGRAM)))
}

/// Checks the superblock: enough to distinguish a complete file from a truncated one.
pub(super) fn check(path: &Path) -> Result<(), Error> {
    let io_error = |error: io::Error| Error::io(path.display().to_string(), "read squashfs", error);
    let mut file = File::open(path).map_err(io_error)?;
    let length = file.metadata().map_err(io_error)?.len();
    let mut superblock = [0u8; 96];
    let problem = match file.read_exact(&mut superblock) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Some("is cut off"),
        Err(error) => return Err(io_error(error)),
        Ok(()) => superblock_problem(&superblock, length),
    };
    problem.map_or(Ok(()), |problem| Err(Error::invalid("image", format!("the squashfs {problem}"))))
}

fn superblock_problem(superblock: &[u8; 96], length: u64) -> Option<&'static str> {
    // The superblock has the major version at offset 28, and the length of the file system in bytes at offset 40.
    let read_u64 = |offset: usize| u64::from_le_bytes(std::array::from_fn(|i| superblock[offset + i]));
    if u16::from_le_bytes([superblock[28], superblock[29]]) != 4 {
        return Some("is not version 4");
    }
    if read_u64(40) > length { Some("is cut off") } else { None }
}

/// Checks the number of files against the limit in `rules`, unpacks them into the subdirectory `rootfs` of the job's
/// target directory, and removes the device nodes.
pub(super) async fn extract(runner: &dyn CommandRunner, job: UnpackJob<'_>, mut rules: Rules) -> Result<(), Error> {
    // The squashfs is a separate file in a split image, and the only file of a unified image.
    let source = job.files.rootfs.as_deref().unwrap_or(&job.files.metadata);
    let listing = runner
        .run(list_command(source))
        .await
        .map_err(|error| classify_failure(job.error_context, "list squashfs", error))?;
    check_listing(&listing.stdout, &mut rules).map_err(refusal_error)?;
    let target = job.target.to_owned();
    let probe_result = spawn_blocking("probe attributes", move || XattrSupport::probe(&target)).await?;
    let xattr_support = probe_result.map_err(|error| Error::io(job.error_context, "probe attributes", error))?;
    let command = unpack_command(source, &job.target.join(ROOTFS), xattr_support);
    let extraction = async {
        runner
            .run(command)
            .await
            .map(drop)
            .map_err(|error| classify_failure(job.error_context, "unpack squashfs", error))
    };
    let result = reserve::run_while_space_remains(job.target, extraction).await;
    if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace) {
        // The program was killed when its future was dropped. The caller removes what it has written.
        tokio::time::sleep(KILL_GRACE).await;
    }
    result?;
    job.progress.add(fs::metadata(source).map_or(0, |metadata| metadata.len()));
    let root = job.target.join(ROOTFS);
    spawn_blocking("remove devices", move || remove_devices(&root)).await?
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
        let support = if node.set_xattr("security.capability", &capability).is_ok() {
            XattrSupport::All
        } else if node.set_xattr("user.probe", b"1").is_ok() {
            XattrSupport::User
        } else {
            XattrSupport::None
        };
        tree.remove(".probe")?;
        Ok(support)
    }
}

fn list_command(source: &Path) -> Invocation {
    Invocation::new(PROGRAM).args(["-l", "-d", ""]).arg(source.to_string_lossy()).time_limit(LIST_DEADLINE)
}

fn unpack_command(source: &Path, target: &Path, xattr_support: XattrSupport) -> Invocation {
    let xattrs = match xattr_support {
        XattrSupport::All => "-xattrs",
        XattrSupport::User => "-user-xattrs",
        XattrSupport::None => "-no-xattrs",
    };
    Invocation::new(PROGRAM)
        .args(["-no-progress", xattrs, "-d"])
        .arg(target.to_string_lossy())
        .arg(source.to_string_lossy())
        .time_limit(EXTRACT_DEADLINE)
}

/// Counts the lines of the listing against the limit on archive entries. Each counts with a size of 0 bytes, because
/// sizes are not checked. A file whose name has line breaks counts several times.
fn check_listing(listing: &[u8], rules: &mut Rules) -> Result<(), Refusal> {
    listing.split(|byte| *byte == b'\n').try_for_each(|_| rules.count_entry(0))
}

fn remove_devices(root: &Path) -> Result<(), Error> {
    let io_error = |error| Error::io(root.display().to_string(), "remove devices", error);
    let tree = Tree::open(root).map_err(io_error)?;
    let mut devices: Vec<PathBuf> = Vec::new();
    let mut collect_device = |path: &Path, node: &crate::confined::Node, visit: Visit| {
        if visit == Visit::Enter && matches!(node.attributes().kind, NodeKind::CharDevice | NodeKind::BlockDevice) {
            devices.push(path.to_owned());
        }
        Ok::<_, io::Error>(())
    };
    tree.walk(&mut collect_device).map_err(io_error)?;
    // The nodes in /dev are not worth a log message, because every guest gets its own device nodes there.
    let count = devices.iter().filter(|path| !path.starts_with("dev")).count();
    if count > 0 {
        tracing::info!(count, "skipped device nodes in an image");
    }
    devices.iter().try_for_each(|path| tree.remove(path)).map_err(io_error)
}

/// Converts an error of `unsquashfs`. If the program ran and failed, the image is reported as invalid, unless the disk
/// is full.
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
        let mut rules = Rules::new(Limits { max_entries: 3, ..Limits::default() }, 1);
        assert_eq!(check_listing(b"/a\n/a/b\n", &mut rules), Ok(()));
        assert_eq!(check_listing(b"/c", &mut rules), Err(Refusal::TooManyEntries(3)));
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
