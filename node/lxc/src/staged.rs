//! Staging mounts: bind mounts that the host prepares, and that a container then mounts in place of a disk's source
//! (the host path of a disk device). A disk needs one if it has mount options, or exposes only a path in its source.
//!
//! ```text
//!   /srv/data --bind--> /run/basalt/mounts/GUEST/single,noexec=!srv!data --LXC or `mount`--> the guest
//!                       GUEST: its runtime directory, as in !var!lib!basalt!lxc!<id>. A tmpfs is mounted there.
//! ```
//! LXC mounts disks with the guest's privileges, so it cannot exclude submounts, change every option, or reach a
//! directory that the guest may not enter. The guest could also undo the options that LXC sets, including `ro`.
//!
//! A staging mount's name encodes all its settings. An LXC configuration file that contains the mount's path therefore
//! describes the disk completely, and a changed disk gets a different mount. The mount stays until the guest stops,
//! because the guest may reboot, and mount it again, without the agent taking part.
//!
//! **Invariants.** This module never removes a file, as the files belong to users. Mounts are only detached, and the
//! empty mount points disappear with their tmpfs. Each mount has all its options before it is attached. Mount events
//! propagate from the source to the staging mount, never back, so unmounting here does not affect the source.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use basalt_driver::{Container, Disk, Error, GuestSpec};
use basalt_model::mount::MountFlag;
use basalt_runtime::{block_in_place, fs, ignore_missing};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, open, openat2};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};

use crate::device_file;
use crate::guest::run_on_own_thread;
use crate::mount_attributes::add_flags;

const STAGING_ROOT: &str = "/run/basalt/mounts";
/// The longest name of a file, in bytes.
const MAX_FILE_NAME_BYTES: usize = 255;
/// An omitted argument of mount(2).
const NONE: Option<&str> = None;

/// Resolve flags that keep a lookup inside a disk's source, which guests can write to.
const RESOLVE_WITHIN_SOURCE: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_MAGICLINKS)
    .union(ResolveFlags::NO_XDEV);

/// Returns the host path that a guest mounts for a disk: the disk's source or, if the disk has options that only the
/// host can set, its staging mount. Throughout this module, `runtime_directory` is the LXC driver's directory for
/// the guest.
pub(crate) fn mount_source(runtime_directory: &Path, disk: &Disk) -> Result<PathBuf, Error> {
    match staging_name(disk) {
        None => Ok(disk.source.clone()),
        Some(name) if name.len() <= MAX_FILE_NAME_BYTES => Ok(staging_directory(runtime_directory).join(name)),
        Some(_) => {
            let reason = if exposes_whole_source(disk) {
                "the path is too long for readonly, recursive=false or raw.mount.options: use a shorter link to it"
            } else {
                "the path in the volume is too long: use a parent directory"
            };
            Err(Error::Unsupported(format!("device {}: source: {reason}", disk.device)))
        }
    }
}

/// Creates the staging mounts that a guest needs and does not have yet. Returns the name of each device for which that
/// fails, with the error.
pub(crate) async fn mount_all(runtime_directory: &Path, guest: &GuestSpec) -> Vec<(String, Error)> {
    let mut failures = Vec::new();
    for disk in &guest.disks {
        if let Err(error) = mount_disk(runtime_directory, guest, disk).await {
            failures.push((disk.device.clone(), error));
        }
    }
    failures
}

/// Removes the staging mounts of a guest that `config`, the text of its LXC configuration, does not refer to.
pub(crate) fn remove_unused(runtime_directory: &Path, config: &str) -> io::Result<()> {
    let directory = staging_directory(runtime_directory);
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let used_mount_points: Vec<&Path> =
        config.split(' ').map(Path::new).filter(|path| path.starts_with(&directory)).collect();
    if used_mount_points.is_empty() {
        return remove_all(runtime_directory);
    }
    for entry in entries {
        let mount_point = entry?.path();
        if !used_mount_points.contains(&mount_point.as_path()) {
            unmount_all(&mount_point)?;
        }
    }
    Ok(())
}

/// Removes all staging mounts of a guest.
pub(crate) fn remove_all(runtime_directory: &Path) -> io::Result<()> {
    let directory = staging_directory(runtime_directory);
    unmount_all(&directory)?;
    ignore_missing(fs::remove_dir(directory))
}

/// Whether a guest has staging mounts, or leftovers of them.
pub(crate) fn has_any(runtime_directory: &Path) -> bool {
    fs::exists(staging_directory(runtime_directory))
}

/// Returns the directory of a guest's staging mounts. It is named after the runtime directory, which differs between
/// nodes that share a host.
fn staging_directory(runtime_directory: &Path) -> PathBuf {
    Path::new(STAGING_ROOT).join(escape_as_file_name(&runtime_directory.to_string_lossy()))
}

/// The file name of a disk's staging mount, `OPTIONS=PATH`; `None` if the disk needs no staging mount. Besides mount
/// flags, the options are `single` (without submounts) and `within` (a path inside the source).
fn staging_name(disk: &Disk) -> Option<String> {
    let option_words = [(disk.options.is_non_recursive, "single"), (!exposes_whole_source(disk), "within")];
    let option_words = option_words.into_iter().filter_map(|(applies, word)| applies.then_some(word));
    let option_words =
        option_words.chain(mount_flags(disk).into_iter().map(MountFlag::as_str)).collect::<Vec<_>>().join(",");
    let path = if exposes_whole_source(disk) { disk.source.clone() } else { disk.source.join(&disk.subpath) };
    (!option_words.is_empty()).then(|| format!("{option_words}={}", escape_as_file_name(&path.to_string_lossy())))
}

/// Whether two sources of a read-only disk differ only in whether a staging mount or LXC makes the disk read-only.
/// In release 0.1.0, LXC made disks read-only, and guests that were started by that release still have such mounts.
pub(crate) fn is_same_but_for_read_only(first_source: &Path, second_source: &Path) -> bool {
    let writable_name = |source: &Path| {
        let name = source.file_name().unwrap_or_default().to_string_lossy();
        match name.split_once('=') {
            Some((words, path)) if source.starts_with(STAGING_ROOT) => {
                let words: Vec<&str> = words.split(',').filter(|word| *word != MountFlag::ReadOnly.as_str()).collect();
                format!("{}={path}", words.join(","))
            }
            Some(_) | None => format!("={}", escape_as_file_name(&source.to_string_lossy())),
        }
    };
    writable_name(first_source) == writable_name(second_source)
}

/// Returns the mount options of a disk, including `ro` if the disk is `readonly`.
fn mount_flags(disk: &Disk) -> Vec<MountFlag> {
    let mut flags = disk.options.flags.clone();
    if disk.readonly && !flags.contains(&MountFlag::ReadOnly) {
        flags.push(MountFlag::ReadOnly);
    }
    flags
}

/// Whether the guest sees all of the source.
fn exposes_whole_source(disk: &Disk) -> bool {
    disk.subpath.as_os_str().is_empty()
}

/// Whether the disk gives the guest a directory, as opposed to a single file.
pub(crate) fn exposes_directory(disk: &Disk) -> bool {
    if exposes_whole_source(disk) {
        fs::is_dir(&disk.source)
    } else {
        open_subpath(disk).and_then(|descriptor| is_directory(&descriptor)).unwrap_or(false)
    }
}

fn is_directory(descriptor: &OwnedFd) -> io::Result<bool> {
    block_in_place(|| Ok(FileType::from_raw_mode(fstat(descriptor)?.st_mode) == FileType::Directory))
}

/// Opens the subpath of a disk's source with `O_PATH`, in order to mount it.
fn open_subpath(disk: &Disk) -> io::Result<OwnedFd> {
    block_in_place(|| {
        let source = open(&disk.source, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        loop {
            match openat2(&source, &disk.subpath, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), RESOLVE_WITHIN_SOURCE)
            {
                // A concurrent rename interrupted the lookup: retry.
                Err(Errno::AGAIN) => {}
                Err(Errno::LOOP) => {
                    return Err(io::Error::other(format!("a component of {} is a link", disk.subpath.display())));
                }
                result => return Ok(result?),
            }
        }
    })
}

/// Turns a path into a file name that needs no escapes in an LXC configuration, nor in the kernel's list of mounts.
fn escape_as_file_name(path: &str) -> String {
    let escape = |character: char| match character {
        '/' => "!".to_owned(),
        '!' | '%' | '\\' | ' ' | '\t' => format!("%{:02X}", u32::from(character)),
        _ => character.to_string(),
    };
    path.chars().map(escape).collect()
}

async fn mount_disk(runtime_directory: &Path, guest: &GuestSpec, disk: &Disk) -> Result<(), Error> {
    let mount_point = mount_source(runtime_directory, disk)?;
    if mount_point == disk.source {
        return Ok(());
    }
    let result = mount_disk_at(runtime_directory, &mount_point, disk, guest.container()?).await;
    let source = if exposes_whole_source(disk) { disk.source.display() } else { disk.subpath.display() };
    result.map_err(|error| Error::Host(format!("device {}: source: {source}: {error}", disk.device)))
}

async fn mount_disk_at(
    runtime_directory: &Path,
    mount_point: &Path,
    disk: &Disk,
    container: &Container,
) -> io::Result<()> {
    if is_mounted(mount_point)? {
        return Ok(());
    }
    let is_dir = if exposes_whole_source(disk) {
        fs::metadata(&disk.source)?.is_dir()
    } else {
        is_directory(&open_subpath(disk)?)?
    };
    let [_root_uid, root_gid] = device_file::host_ids_of_root(container);
    ensure_staging_tmpfs(mount_point.parent().unwrap_or(mount_point), root_gid)?;
    let creation_result =
        if is_dir { fs::create_dir(mount_point) } else { block_in_place(|| File::create_new(mount_point)).map(drop) };
    match creation_result {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let source = disk.clone();
    let target = mount_point.to_owned();
    let runtime_directory = runtime_directory.to_owned();
    let is_privileged = container.privileged;
    let tree =
        run_on_own_thread(move || build_detached_mount(&runtime_directory, &source, &target, is_privileged)).await?;
    Ok(block_in_place(|| move_mount(&tree, "", CWD, mount_point, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH))?)
}

/// Creates the directory for a guest's staging mounts, and mounts a tmpfs on it. `group` is the host gid of the guest's
/// root user.
///
/// The mount points exist only in the tmpfs. If a guest reboots in a mount namespace that lacks the staging mounts,
/// such as that of an earlier agent process, it therefore fails to start instead of getting empty directories.
fn ensure_staging_tmpfs(directory: &Path, group: Option<u32>) -> io::Result<()> {
    block_in_place(|| {
        if !is_mounted(directory)? {
            DirBuilder::new().recursive(true).mode(0o711).create(directory)?;
            // Only the guest's root may enter: other users of the host may lack access to the source itself.
            let group = group.map(|group| format!(",gid={group}")).unwrap_or_default();
            let options = format!("mode=710{group}");
            mount(Some("tmpfs"), directory, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        }
        // Unless the tmpfs is private, the staging mounts propagate to guests that have the host's /run as a disk.
        Ok(mount(NONE, directory, NONE, MsFlags::MS_PRIVATE, NONE)?)
    })
}

/// Whether something is mounted at `mount_point`. Reads only the kernel's mount table, because the file system may
/// hang.
fn is_mounted(mount_point: &Path) -> io::Result<bool> {
    let mounts = fs::read("/proc/self/mountinfo")?;
    let has_mount_point =
        |line: &[u8]| line.split(|byte| *byte == b' ').nth(4) == Some(mount_point.as_os_str().as_bytes());
    Ok(mounts.split(|byte| *byte == b'\n').any(has_mount_point))
}

/// Returns a detached mount of the disk's source with all its options. It is built at `mount_point` in a private mount
/// namespace, which ends with the thread, even if the agent is killed.
fn build_detached_mount(
    runtime_directory: &Path,
    disk: &Disk,
    mount_point: &Path,
    is_privileged: bool,
) -> io::Result<OwnedFd> {
    let is_non_recursive = disk.options.is_non_recursive;
    let flags = mount_flags(disk);
    // The restricting flags are `ro`, `nodev`, `noexec` and `nosuid`.
    let has_restricting_flag = flags.iter().any(|flag| flag.restricts());
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    if !is_non_recursive && Path::new(STAGING_ROOT).starts_with(disk.source.canonicalize()?) {
        // A recursive mount of a source such as the host's `/` would include the staging mounts of all other guests, so
        // each such disk would double the number of mounts.
        for directory in fs::read_dir(STAGING_ROOT)? {
            let directory = directory?.path();
            if !mount_point.starts_with(&directory) {
                unmount_all(&directory)?;
            }
        }
    }
    if has_restricting_flag && !is_non_recursive {
        unmount_volumes(runtime_directory, &disk.source)?;
    }
    let recursion_flag = if is_non_recursive { MsFlags::empty() } else { MsFlags::MS_REC };
    // The descriptor must stay open until the subpath is mounted. It must be opened after `unshare`, because the kernel
    // refuses to bind a file from the old mount namespace.
    let subpath_descriptor = if exposes_whole_source(disk) { None } else { Some(open_subpath(disk)?) };
    let source = subpath_descriptor
        .as_ref()
        .map(|descriptor| PathBuf::from(format!("/proc/self/fd/{}", descriptor.as_raw_fd())));
    mount(Some(source.as_ref().unwrap_or(&disk.source)), mount_point, NONE, MsFlags::MS_BIND | recursion_flag, NONE)?;
    if !flags.is_empty() {
        add_flags(open_tree(CWD, mount_point, OpenTreeFlags::OPEN_TREE_CLOEXEC)?, &flags)?;
    }
    if is_non_recursive || has_restricting_flag {
        // Stop propagation, or later mounts below the source would appear in the guest, without the disk's options.
        mount(NONE, mount_point, NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    }
    // The options are not locked for a privileged guest: its root user is the host's root, and its host may lack the
    // user namespaces that locking requires.
    if has_restricting_flag && !is_privileged {
        lock_options()?;
    }
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(CWD, mount_point, flags)?)
}

/// Unmounts the member's pools and volumes in this thread's namespace, if they are below the source. A private copy of
/// their mounts would keep them busy.
fn unmount_volumes(runtime_directory: &Path, source: &Path) -> io::Result<()> {
    // The runtime directory is `STATE/lxc/ID`.
    let Some(state_directory) = runtime_directory.ancestors().nth(2) else { return Ok(()) };
    let state_directory = fs::canonicalize(state_directory)?;
    if !state_directory.starts_with(fs::canonicalize(source)?) {
        return Ok(());
    }
    let mounts = fs::read("/proc/thread-self/mountinfo")?;
    for line in String::from_utf8_lossy(&mounts).lines() {
        let mount_point = PathBuf::from(unescape(line.split(' ').nth(4).unwrap_or_default()));
        if mount_point != state_directory && mount_point.starts_with(&state_directory) {
            unmount_all(&mount_point)?;
        }
    }
    Ok(())
}

/// Moves this thread into a mount namespace whose mount options are locked, so that a guest cannot clear them.
///
/// The kernel locks the options only when it copies a mount namespace for another user namespace. Hot-plugged and
/// id-mapped disks reach their guest without such a copy, so the copy is made here. A helper process makes it, because
/// a multi-threaded process cannot create a user namespace.
#[expect(clippy::disallowed_methods, reason = "the process must inherit the mounts of this very thread")]
fn lock_options() -> io::Result<()> {
    let mut helper = Command::new("/usr/bin/unshare")
        .args(["--user", "--mount", "--propagation=unchanged", "/bin/cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let namespace_path = format!("/proc/{}/ns/mnt", helper.id());
    let mut enter_namespace = || -> io::Result<()> {
        let input = helper.stdin.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        let output = helper.stdout.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        // Once `cat` echoes a byte, `unshare` has created the namespaces.
        input.write_all(b"\n")?;
        output.read_exact(&mut [0])?;
        Ok(setns(File::open(&namespace_path)?, CloneFlags::CLONE_NEWNS)?)
    };
    let result = enter_namespace();
    // `wait` closes the helper's input, which ends the helper.
    helper.wait()?;
    result.map_err(|error| io::Error::other(format!("cannot lock its options in a user namespace: {error}")))
}

/// Decodes the octal escapes in a path from fstab(5), or from the kernel's list of mounts.
pub(crate) fn unescape(path: &str) -> String {
    path.replace("\\011", "\t").replace("\\012", "\n").replace("\\040", " ").replace("\\134", "\\")
}

/// Detaches all that is mounted at a mount point.
fn unmount_all(mount_point: &Path) -> io::Result<()> {
    block_in_place(|| {
        loop {
            match unmount(mount_point, UnmountFlags::DETACH) {
                Ok(()) => {}
                // Nothing is mounted there any more.
                Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use basalt_driver::MountOptions;

    use super::*;

    #[test]
    fn the_name_says_all_about_a_mount() {
        let source_for = |path: &str, options: &MountOptions| {
            let device = "data".to_owned();
            let path = path.into();
            let options = options.clone();
            let disk = Disk { device, source: path, path: Some("/mnt".into()), options, ..Disk::default() };
            mount_source(Path::new("/var/lib/my node/lxc/c1"), &disk)
        };
        let plain = MountOptions { propagation: Some("private"), ..MountOptions::default() };
        assert_eq!(source_for("/srv/a", &plain).unwrap(), Path::new("/srv/a"));
        let flags = vec![MountFlag::NoAtime, MountFlag::NoExec];
        let options = MountOptions { is_non_recursive: true, flags, ..plain };
        let directory = "/run/basalt/mounts/!var!lib!my%20node!lxc!c1";
        let name = "single,noatime,noexec=!srv!a%20%21%25";
        assert_eq!(source_for("/srv/a !%", &options).unwrap(), Path::new(directory).join(name));
        let refused = source_for(&format!("/{}", "long/".repeat(50)), &options).unwrap_err().to_string();
        assert!(refused.starts_with("device data: source: the path is too long"), "{refused}");
    }

    #[test]
    fn a_read_only_mount_of_the_previous_release_is_recognised() {
        let staged = |name: &str| Path::new(STAGING_ROOT).join("!c1").join(name);
        assert!(is_same_but_for_read_only(Path::new("/srv/a"), &staged("ro=!srv!a")));
        assert!(is_same_but_for_read_only(&staged("single,nodev=!v"), &staged("single,nodev,ro=!v")));
        assert!(!is_same_but_for_read_only(Path::new("/srv/b"), &staged("ro=!srv!a")));
        assert!(!is_same_but_for_read_only(Path::new("/srv/a"), &staged("noexec,ro=!srv!a")));
    }

    #[test]
    fn no_link_leads_out_of_a_source() {
        let source = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(source.path().join("a/b")).unwrap();
        std::fs::write(source.path().join("a/file"), "").unwrap();
        std::os::unix::fs::symlink("/etc", source.path().join("a/out")).unwrap();
        let disk = |within: &str| Disk { source: source.path().into(), subpath: within.into(), ..Disk::default() };
        assert!(staging_name(&disk("")).is_none() && staging_name(&disk("a/b")).unwrap().starts_with("within=!"));
        assert!(
            exposes_directory(&disk("a/b"))
                && !exposes_directory(&disk("a/file"))
                && !exposes_directory(&disk("a/out"))
        );
        for within in ["a/out", "a/out/ssl", "../x", "a/missing"] {
            assert!(open_subpath(&disk(within)).is_err(), "{within}");
        }
    }

    #[test]
    fn only_mount_points_are_mounted() {
        assert!(is_mounted(Path::new("/proc")).unwrap());
        assert!(!is_mounted(Path::new("/proc/self")).unwrap());
    }
}
