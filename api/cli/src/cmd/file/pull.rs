//! `basalt file pull`: copies files from guests and volumes to this host.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Content, Download, Error, Links, RemoteFile, Tree};
use basalt_types::file_name;

use super::local::LocalFile;
use super::{DirectoryArgs, RemotePath};
use crate::context::Context;
use crate::{output, progress};

/// Copies files to the local path `target`, or to standard output if `target` is `-`. `links` says whether a source
/// that is a symbolic link is followed or copied as a link.
pub(crate) async fn pull(
    context: &Context,
    client: &Client,
    sources: Vec<RemotePath>,
    target: &str,
    directories: DirectoryArgs,
    links: Links,
) -> Result<()> {
    let target_path = Path::new(target);
    let is_into_directory = sources.len() > 1 || target.ends_with('/') || target_path.is_dir();
    if directories.create_dirs {
        let directory = if is_into_directory { Some(target_path) } else { target_path.parent() };
        directory
            .map(fs::create_dir_all)
            .transpose()
            .with_context(|| format!("cannot create the parent directory of {target}"))?;
    }
    let copy = async {
        let mut skipped_count = 0;
        for source in sources {
            if target == "-" {
                let (source, remote_file) = source.open(client, links).await?;
                let Content::File(content) = remote_file.content else { bail!("{source} is not a regular file") };
                explain_backup_error(&source, content.write_to(tokio::io::stdout(), Box::new(|_, _| {})).await)?;
                continue;
            }
            let to = if is_into_directory {
                target_path.join(last_component(&source.path)?)
            } else {
                target_path.to_owned()
            };
            let (source, remote_file) = source.open(client, links).await?;
            skipped_count += pull_tree(context, client, source, remote_file, &to, directories.recursive).await?;
        }
        if skipped_count > 0 {
            bail!("skipped {skipped_count} of the files; all others were copied");
        }
        Ok(())
    };
    // Ctrl-C drops the `copy` future, which removes the temporary file of the download in progress.
    tokio::select! {
        copy_result = Box::pin(copy) => copy_result,
        Ok(()) = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}

/// Explains a transport error during a pull from a backup: a member that finds damage in the middle of a file can only
/// close the connection.
fn explain_backup_error(source: &RemotePath, copy_result: Result<(), Error>) -> Result<()> {
    if matches!((&source.tree, &copy_result), (Tree::Backup { .. }, Err(Error::Transport { .. }))) {
        bail!(
            "{source} is incomplete: the connection failed or the backup is damaged. Check it with `basalt backup verify`"
        );
    }
    Ok(copy_result?)
}

fn last_component(path: &str) -> Result<&str> {
    let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    if is_file_name(name) { Ok(name) } else { bail!("{path:?} has no file name: give the full path of the target") }
}

/// Whether the name is a single component of a path, other than `.` and `..`.
fn is_file_name(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains('/') && file_name::decode(name).is_some()
}

/// Copies a file or a directory tree. Returns the number of skipped entries: those that the member refused, such as
/// sockets, and those that have disappeared.
async fn pull_tree(
    context: &Context,
    client: &Client,
    from: RemotePath,
    remote_file: RemoteFile,
    to: &Path,
    recursive: bool,
) -> Result<usize> {
    let mut skipped_count = 0;
    let mut pending_copies = vec![(from, to.to_owned())];
    let mut top_file = Some(remote_file);
    // The directories with their modes. The modes are set last, because a read-only directory could not be filled.
    let mut directories: Vec<(PathBuf, u32)> = Vec::new();
    while let Some((from, to)) = pending_copies.pop() {
        let remote_file = match top_file.take() {
            Some(remote_file) => remote_file,
            None => match client.read_file(&from.tree, &from.path, Links::Keep).await {
                Err(Error::Api { code: 400 | 403 | 404, text, .. }) => {
                    output::eprint_line(format!("Skipped: {text}"));
                    skipped_count += 1;
                    continue;
                }
                remote_file => remote_file?,
            },
        };
        let write_context = || format!("cannot write {}", to.display());
        match remote_file.content {
            Content::Directory(_) if !recursive => bail!("{from} is a directory: add --recursive"),
            Content::Directory(names) => {
                make_directory(&to).with_context(write_context)?;
                directories.push((to.clone(), remote_file.mode));
                let names: BTreeSet<String> = names.into_iter().collect();
                for name in names.into_iter().rev() {
                    let local_name = if is_file_name(&name) { file_name::decode(&name) } else { None };
                    let Some(local_name) = local_name else {
                        bail!("{from} contains the invalid file name {name:?}");
                    };
                    pending_copies.push((from.join(&name), to.join(OsStr::from_bytes(&local_name))));
                }
            }
            Content::Symlink(target) => make_link(&target, &to).with_context(write_context)?,
            Content::File(content) => {
                pull_file(context, &from, content, &to, remote_file.mode).await.with_context(write_context)?
            }
        }
    }
    for (directory, mode) in directories.into_iter().rev() {
        fs::set_permissions(&directory, PermissionsExt::from_mode(mode & 0o777)).context("cannot set permissions")?;
    }
    Ok(skipped_count)
}

/// Creates a symlink. It may replace another symlink, but nothing else.
fn make_link(target: &[u8], path: &Path) -> io::Result<()> {
    if path.is_symlink() {
        fs::remove_file(path)?;
    }
    symlink(OsStr::from_bytes(target), path)
}

/// Creates a directory, or accepts an existing one. A symlink to a directory is refused, because this pull may have
/// copied the symlink from the guest, which could thereby redirect later writes to any local path.
fn make_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && fs::symlink_metadata(path)?.is_dir() => {
            // Add the owner's write permission, because an earlier pull may have left the directory read-only.
            let mode = fs::metadata(path)?.permissions().mode();
            if mode & 0o200 == 0 { fs::set_permissions(path, PermissionsExt::from_mode(mode | 0o200)) } else { Ok(()) }
        }
        result => result,
    }
}

async fn pull_file(context: &Context, from: &RemotePath, content: Download, to: &Path, mode: u32) -> Result<()> {
    let (bar, on_progress) = progress::transfer_bar(&from.to_string());
    let on_progress: basalt_client::Progress = if context.is_quiet() { Box::new(|_, _| {}) } else { on_progress };
    let copy = async {
        let old_metadata = to.symlink_metadata().ok();
        if old_metadata.as_ref().is_some_and(|old_metadata| !old_metadata.is_file()) {
            // Write directly to a device or pipe. Refuse a symlink, because it may come from the guest.
            let writer = tokio::fs::OpenOptions::new().write(true).custom_flags(nix::libc::O_NOFOLLOW).open(to).await?;
            return explain_backup_error(from, content.write_to(writer, on_progress).await);
        }
        let mut writer = LocalFile::create_beside(to)?;
        explain_backup_error(from, content.write_to(&mut writer, on_progress).await)?;
        Ok(writer.persist(to, mode, old_metadata.as_ref())?)
    };
    let copy_result = copy.await;
    bar.finish_and_clear();
    copy_result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_from_a_guest_cannot_leave_the_target() {
        for bad in ["", ".", "..", "a/b", "/etc", "x\0"] {
            assert!(!is_file_name(bad), "{bad:?}");
        }
        assert_eq!(last_component("/srv/tree/").unwrap(), "tree");
        assert!(last_component("/").is_err());
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        symlink("/", &link).unwrap();
        assert!(make_directory(&link).is_err());
        make_directory(&directory.path().join("real")).unwrap();
        make_directory(&directory.path().join("real")).unwrap();
    }
}
