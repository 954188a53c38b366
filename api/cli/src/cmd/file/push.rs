//! `basalt file push`: copies files from this host into a guest or volume.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use basalt_client::{Attributes, Client, Content, Links, NewFile, Source, Tree};
use basalt_types::file_name;

use super::{AttributeArgs, DirectoryArgs, RemotePath, write};
use crate::context::Context;
use crate::progress;

/// Copies local files. `target.tree` is the instance or volume, and `overrides` has the file owner and mode that the
/// user has set.
pub(crate) async fn push(
    context: &Context,
    client: &Client,
    sources: &[String],
    target: RemotePath,
    directories: DirectoryArgs,
    overrides: AttributeArgs,
) -> Result<()> {
    let is_into_directory = sources.len() > 1 || target.path.ends_with('/') || is_directory(client, &target).await;
    if directories.create_dirs {
        let directory = if is_into_directory { target.path.as_str() } else { parent(&target.path) };
        make_directories(client, &target.tree, directory).await?;
    }
    for source in sources {
        if source == "-" {
            let input = Source::Reader(Box::new(tokio::io::stdin()));
            write(client, &target, overrides.into(), input).await?;
            continue;
        }
        let source = Path::new(source);
        let name = local_file_name(source)?;
        let to = if is_into_directory { target.join(&name) } else { target.clone() };
        if source.is_dir() && !directories.recursive {
            bail!("{} is a directory: add --recursive", source.display());
        }
        push_tree(context, client, source, &to, overrides.into()).await?;
    }
    Ok(())
}

/// The file name of a path; for paths such as `.`, the name of the directory.
fn local_file_name(path: &Path) -> Result<String> {
    let canonical_path = path.canonicalize().with_context(|| format!("cannot read {}", path.display()))?;
    let name = path.file_name().or_else(|| canonical_path.file_name()).and_then(|name| name.to_str());
    Ok(name.with_context(|| format!("the name of {} is not valid UTF-8", path.display()))?.to_owned())
}

async fn is_directory(client: &Client, remote_path: &RemotePath) -> bool {
    let read_result = client.read_file(&remote_path.tree, &remote_path.path, Links::Follow).await;
    read_result.is_ok_and(|file| matches!(file.content, Content::Directory(_)))
}

/// Returns the directory part of a path in a guest or volume.
pub(super) fn parent(path: &str) -> &str {
    path.trim_end_matches('/').rsplit_once('/').map_or("/", |(directory, _)| directory)
}

/// Creates the missing directories of a path.
pub(super) async fn make_directories(client: &Client, tree: &Tree, path: &str) -> Result<()> {
    let mut partial_path = String::new();
    for name in path.split('/').filter(|name| !name.is_empty()) {
        partial_path = format!("{partial_path}/{name}");
        let directory = RemotePath { tree: tree.clone(), path: partial_path.clone() };
        if client.read_file(tree, &partial_path, Links::Keep).await.is_err() {
            let attributes = Attributes { mode: Some(0o755), ..Attributes::default() };
            write(client, &directory, attributes, Source::Directory).await?;
        }
    }
    Ok(())
}

/// Copies a file, or a directory and then its content. Permissions are those of the local files, unless `overrides` has
/// others.
async fn push_tree(
    context: &Context,
    client: &Client,
    from: &Path,
    to: &RemotePath,
    overrides: Attributes,
) -> Result<()> {
    // A symlink that is named on the command line is followed. Symlinks inside directories are copied as symlinks.
    let canonical_path = from.canonicalize().with_context(|| format!("cannot read {}", from.display()))?;
    let mut pending_copies = vec![(canonical_path, to.clone())];
    while let Some((from, to)) = pending_copies.pop() {
        let read_context = || format!("cannot read {}", from.display());
        let metadata = fs::symlink_metadata(&from).with_context(read_context)?;
        let attributes =
            Attributes { mode: overrides.mode.or(Some(metadata.permissions().mode() & 0o7777)), ..overrides };
        if metadata.is_dir() {
            write(client, &to, attributes, Source::Directory).await?;
            let mut entries: Vec<PathBuf> = fs::read_dir(&from)
                .with_context(read_context)?
                .map(|e| e.map(|e| e.path()))
                .collect::<Result<_, _>>()?;
            entries.sort();
            for entry in entries.into_iter().rev() {
                let remote_entry =
                    to.join(&file_name::encode(entry.file_name().unwrap_or_default().as_encoded_bytes()));
                pending_copies.push((entry, remote_entry));
            }
        } else if metadata.is_symlink() {
            let target = fs::read_link(&from).with_context(read_context)?;
            let target = target.into_os_string().into_encoded_bytes();
            write(client, &to, Attributes::default(), Source::Symlink(target)).await?;
        } else {
            push_file(context, client, &from, &to, attributes).await?;
        }
    }
    Ok(())
}

async fn push_file(
    context: &Context,
    client: &Client,
    from: &Path,
    to: &RemotePath,
    attributes: Attributes,
) -> Result<()> {
    let (bar, on_progress) = progress::transfer_bar(&to.to_string());
    let on_progress: basalt_client::Progress = if context.is_quiet() { Box::new(|_, _| {}) } else { on_progress };
    let new_file = NewFile { attributes, source: Source::File(from.to_owned()) };
    let write_result = client.write_file(&to.tree, &to.path, new_file, on_progress).await;
    bar.finish_and_clear();
    Ok(write_result?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_a_path() {
        assert_eq!(parent("/a/b/c"), "/a/b");
        assert_eq!(parent("/a/b/"), "/a");
        assert_eq!(parent("/a"), "");
    }
}
