//! `basalt file pull`: copies files from guests and volumes to this host.

use std::collections::BTreeSet;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Content, Download, RemoteFile};

use super::{Directories, Place};
use crate::context::Context;
use crate::progress;

/// Copies files to a local target.
pub(crate) async fn pull(
    context: &Context,
    client: &Client,
    (sources, target): (Vec<Place>, &str),
    directories: Directories,
) -> Result<()> {
    let target_path = Path::new(target);
    let into = sources.len() > 1 || target.ends_with('/') || target_path.is_dir();
    if directories.create_dirs {
        let directory = if into { Some(target_path) } else { target_path.parent() };
        directory
            .map(fs::create_dir_all)
            .transpose()
            .with_context(|| format!("cannot create the parent directory of {target}"))?;
    }
    for source in sources {
        if target == "-" {
            let (source, found) = source.open(client).await?;
            let Content::File(content) = found.content else { bail!("{source} is not a regular file") };
            content.write_to(tokio::io::stdout(), Box::new(|_, _| {})).await?;
            continue;
        }
        let to = if into { target_path.join(last(&source.path)?) } else { target_path.to_owned() };
        tree(context, client, source.open(client).await?, &to, directories.recursive).await?;
    }
    Ok(())
}

fn last(path: &str) -> Result<&str> {
    let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    if is_file_name(name) { Ok(name) } else { bail!("{path:?} has no file name: give the full path of the target") }
}

/// Whether the name is a single component of a path, other than `.` and `..`.
fn is_file_name(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\0'])
}

async fn tree(
    context: &Context,
    client: &Client,
    (from, found): (Place, RemoteFile),
    to: &Path,
    recursive: bool,
) -> Result<()> {
    let (mut open, mut first) = (vec![(from, to.to_owned())], Some(found));
    // Set the permissions of directories at the end: read-only directories could not be filled.
    let mut directories: Vec<(PathBuf, u32)> = Vec::new();
    while let Some((from, to)) = open.pop() {
        let found = match first.take() {
            Some(found) => found,
            None => client.read_file(&from.tree, &from.path).await?,
        };
        let writing = || format!("cannot write {}", to.display());
        match found.content {
            Content::Directory(_) if !recursive => bail!("{from} is a directory: add --recursive"),
            Content::Directory(names) => {
                make_directory(&to).with_context(writing)?;
                directories.push((to.clone(), found.mode));
                let names: BTreeSet<String> = names.into_iter().collect();
                for name in names.into_iter().rev() {
                    if !is_file_name(&name) {
                        bail!("{from} contains the invalid file name {name:?}");
                    }
                    open.push((from.join(&name), to.join(&name)));
                }
            }
            Content::Symlink(target) => symlink(&target, &to).with_context(writing)?,
            Content::File(content) => file(context, &from, content, &to, found.mode).await?,
        }
    }
    for (directory, mode) in directories.into_iter().rev() {
        fs::set_permissions(&directory, PermissionsExt::from_mode(mode & 0o777)).context("cannot set permissions")?;
    }
    Ok(())
}

/// Creates a directory, or accepts an existing one, but not a symlink to one: it may come from the guest, copied just now.
fn make_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && fs::symlink_metadata(path)?.is_dir() => Ok(()),
        made => made,
    }
}

async fn file(context: &Context, from: &Place, content: Download, to: &Path, mode: u32) -> Result<()> {
    let writing = || format!("cannot write {}", to.display());
    let mut options = fs::OpenOptions::new();
    // Without the set-user-ID and set-group-ID bits, and without following symlinks: the guest is not trusted.
    options.write(true).create(true).truncate(true).mode(mode & 0o777).custom_flags(nix::libc::O_NOFOLLOW);
    let out = options.open(to).with_context(writing)?;
    out.set_permissions(PermissionsExt::from_mode(mode & 0o777)).with_context(writing)?;
    let (bar, feed) = progress::transfer(&from.to_string());
    let feed: basalt_client::Progress = if context.is_quiet() { Box::new(|_, _| {}) } else { feed };
    let copied = content.write_to(tokio::fs::File::from_std(out), feed).await;
    bar.finish_and_clear();
    copied.with_context(writing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_from_a_guest_cannot_leave_the_target() {
        for bad in ["", ".", "..", "a/b", "/etc", "x\0"] {
            assert!(!is_file_name(bad), "{bad:?}");
        }
        assert_eq!(last("/srv/tree/").unwrap(), "tree");
        assert!(last("/").is_err());
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        symlink("/", &link).unwrap();
        assert!(make_directory(&link).is_err());
        make_directory(&directory.path().join("real")).unwrap();
        make_directory(&directory.path().join("real")).unwrap();
    }
}
