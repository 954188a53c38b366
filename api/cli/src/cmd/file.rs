//! `basalt file`: copy files between this host and guests, and edit guest files. `basalt storage volume file` does the
//! same for storage volumes.
//!
//! A path in a guest is `INSTANCE/PATH`. Like `cp`, push and pull copy into the target if it is an existing directory.
//! Data from a guest is not trusted: no file name can escape from the target directory, and a symlink from the guest is
//! never followed on this host.

mod local;
pub(super) mod pull;
pub(super) mod push;

pub(crate) use pull::pull;
pub(crate) use push::push;

use std::io::{self, IsTerminal};

use anyhow::{Context as _, Result, bail};
use basalt_client::{Attributes, Client, Content, Links, NewFile, RemoteFile, Source, Tree};
use basalt_types::file_name;
use clap::{Args, Subcommand, ValueEnum};

use crate::context::Context;
use crate::number::parse_number;
use crate::{edit, output, progress};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Copy files into an instance; `-` is standard input
    Push {
        /// Local files to copy, and the target (INSTANCE/PATH)
        #[arg(value_name = "FILE", required = true, num_args = 2..)]
        paths: Vec<String>,
        #[command(flatten)]
        directories: DirectoryArgs,
        #[command(flatten)]
        attributes: AttributeArgs,
    },
    /// Copy files from instances; the target `-` is standard output
    Pull {
        /// Files to copy (INSTANCE/PATH), and the local target
        #[arg(value_name = "FILE", required = true, num_args = 2..)]
        paths: Vec<String>,
        #[command(flatten)]
        directories: DirectoryArgs,
        #[command(flatten)]
        dereference: DereferenceArgs,
        #[command(flatten)]
        snapshot: SnapshotArgs,
    },
    /// Edit a file in an instance, or replace its contents with standard input
    Edit {
        #[arg(value_name = "INSTANCE/PATH")]
        file: RemotePath,
    },
    /// Delete files and empty directories
    #[command(visible_alias = "rm")]
    Delete {
        #[arg(value_name = "INSTANCE/PATH", required = true)]
        files: Vec<RemotePath>,
    },
    /// Create an empty file, a directory or a symbolic link
    Create {
        #[arg(value_name = "INSTANCE/PATH")]
        file: RemotePath,
        #[command(flatten)]
        options: CreateArgs,
    },
    /// List a directory in an instance
    #[command(visible_alias = "ls")]
    List {
        #[arg(value_name = "INSTANCE/PATH")]
        directory: RemotePath,
        #[command(flatten)]
        snapshot: SnapshotArgs,
    },
}

// Options of `push` and `pull`. This is not a doc comment, because clap would show one as the command's help.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct DirectoryArgs {
    /// Copy directories recursively
    #[arg(short, long)]
    recursive: bool,
    /// Create missing parent directories of the target
    #[arg(short = 'p', long)]
    create_dirs: bool,
}

// Option of `pull`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct DereferenceArgs {
    /// Copy a named symbolic link itself, not the file that it leads to. Links within directories always stay links
    #[arg(short = 'P', long)]
    no_dereference: bool,
}

impl From<DereferenceArgs> for Links {
    fn from(option: DereferenceArgs) -> Self {
        if option.no_dereference { Links::Keep } else { Links::Follow }
    }
}

// Option of `pull` and `list`.
#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    /// Read from this snapshot
    #[arg(id = "from_snapshot", long = "snapshot", value_name = "NAME")]
    snapshot: Option<String>,
}

impl SnapshotArgs {
    pub(crate) fn apply_to(&self, remote_path: RemotePath) -> RemotePath {
        match self.snapshot.clone() {
            Some(name) => {
                RemotePath { tree: Tree::Snapshot { parent: Box::new(remote_path.tree), name }, ..remote_path }
            }
            None => remote_path,
        }
    }
}

// Options of `create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Target of a symbolic link
    #[arg(required_if_eq("kind", "symlink"))]
    target: Option<String>,
    /// Type of the new file
    #[arg(long = "type", id = "kind", value_enum, default_value_t)]
    kind: Kind,
    /// Create missing parent directories
    #[arg(short = 'p', long)]
    create_dirs: bool,
    #[command(flatten)]
    attributes: AttributeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Kind {
    #[default]
    File,
    Directory,
    Symlink,
}

/// `INSTANCE/PATH`, or `VOLUME/PATH` in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemotePath {
    /// The file system that holds the file: an instance, a volume, a snapshot or a backup.
    pub(crate) tree: Tree,
    /// Absolute path within `tree`.
    pub(crate) path: String,
}

impl std::str::FromStr for RemotePath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('/') {
            Some((instance, path)) if !instance.is_empty() => {
                Ok(Self { tree: Tree::Instance(instance.to_owned()), path: format!("/{path}") })
            }
            _ => Err("expected INSTANCE/PATH, such as c1/etc/hosts".into()),
        }
    }
}

impl RemotePath {
    /// Parses `VOLUME/PATH` in a pool. A volume name without a path means its top directory.
    pub(crate) fn in_pool(pool: &str, text: &str) -> Self {
        let (name, path) = text.split_once('/').unwrap_or((text, ""));
        let tree = Tree::Volume { pool: pool.to_owned(), name: name.to_owned() };
        Self { tree, path: format!("/{path}") }
    }

    /// Opens a file that the user has named, and returns it with its resolved path. If the file does not exist, the
    /// first component of the path is tried as the name of a snapshot, as in `INSTANCE/SNAPSHOT/PATH`.
    async fn open(self, client: &Client, links: Links) -> Result<(Self, RemoteFile)> {
        let spinner = matches!(self.tree, Tree::Backup { .. }).then(|| progress::spinner("Indexing the backup"));
        let remote_file = client.read_file(&self.tree, &self.path, links).await;
        if let Some(spinner) = spinner {
            spinner.finish_and_clear();
        }
        let may_name_snapshot = matches!(self.tree, Tree::Instance(_) | Tree::Volume { .. });
        if may_name_snapshot && remote_file.as_ref().is_err_and(|error| error.is_not_found()) {
            let path = self.path.trim_start_matches('/');
            let (name, path) = path.split_once('/').unwrap_or((path, ""));
            let tree = Tree::Snapshot { parent: Box::new(self.tree.clone()), name: name.to_owned() };
            let path = format!("/{path}");
            if let Ok(remote_file) = client.read_file(&tree, &path, links).await {
                return Ok((Self { tree, path }, remote_file));
            }
        }
        Ok((self, remote_file?))
    }

    /// The file `name` in this directory.
    fn join(&self, name: &str) -> Self {
        Self { tree: self.tree.clone(), path: format!("{}/{name}", self.path.trim_end_matches('/')) }
    }
}

impl std::fmt::Display for RemotePath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let path = &file_name::display(&self.path);
        match &self.tree {
            Tree::Instance(name) | Tree::Volume { name, .. } => write!(f, "{name}{path}"),
            Tree::Snapshot { parent, name } => {
                write!(f, "{}", Self { tree: (**parent).clone(), path: format!("/{name}{path}") })
            }
            Tree::Backup { .. } => f.write_str(path),
        }
    }
}

/// Options for owner and permissions.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct AttributeArgs {
    /// Permissions in octal
    #[arg(long, value_parser = parse_octal_mode)]
    mode: Option<u32>,
    /// User ID of the owner
    #[arg(long, value_parser = parse_number::<u32>)]
    uid: Option<u32>,
    /// Group ID of the owner
    #[arg(long, value_parser = parse_number::<u32>)]
    gid: Option<u32>,
}

impl From<AttributeArgs> for Attributes {
    fn from(args: AttributeArgs) -> Self {
        Self { mode: args.mode, uid: args.uid, gid: args.gid }
    }
}

fn parse_octal_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.ok_or_else(|| "expected an octal number, such as 0644".to_owned())
}

pub(crate) async fn run(context: &Context, client: &Client, command: Command) -> Result<()> {
    let parse_path = |text: &String| text.parse::<RemotePath>().map_err(anyhow::Error::msg);
    match command {
        Command::Push { mut paths, directories, attributes } => {
            let target = parse_path(&paths.pop().unwrap_or_default())?;
            Box::pin(push(context, client, &paths, target, directories, attributes)).await
        }
        Command::Pull { mut paths, directories, dereference, snapshot } => {
            let target = paths.pop().unwrap_or_default();
            let sources = paths.iter().map(|path| Ok(snapshot.apply_to(parse_path(path)?))).collect::<Result<_>>()?;
            Box::pin(pull(context, client, sources, &target, directories, dereference.into())).await
        }
        Command::Edit { file } => edit_file(context, client, &file).await,
        Command::Delete { files } => {
            for file in files {
                client.delete_file(&file.tree, &file.path).await?;
                context.report_success(format!("Deleted {file}"))?;
            }
            Ok(())
        }
        Command::Create { file, options } => create(context, client, &file, options).await,
        Command::List { directory, snapshot } => list(client, snapshot.apply_to(directory)).await,
    }
}

/// Prints the names in a directory.
pub(crate) async fn list(client: &Client, directory: RemotePath) -> Result<()> {
    let (directory, remote_file) = directory.open(client, Links::Follow).await?;
    match remote_file.content {
        Content::Directory(names) => names.iter().try_for_each(|name| output::print_line(file_name::display(name))),
        Content::Symlink(_) | Content::File(_) => bail!("{directory} is not a directory"),
    }
}

async fn create(context: &Context, client: &Client, file: &RemotePath, args: CreateArgs) -> Result<()> {
    if args.kind != Kind::Symlink && args.target.is_some() {
        bail!("only a symbolic link has a target: use --type symlink");
    }
    let source = match args.kind {
        Kind::File => Source::Bytes(Vec::new()),
        Kind::Directory => Source::Directory,
        Kind::Symlink => Source::Symlink(args.target.unwrap_or_default().into()),
    };
    if args.create_dirs {
        push::make_directories(client, &file.tree, push::parent(&file.path)).await?;
    }
    if args.kind == Kind::File && client.read_file(&file.tree, &file.path, Links::Keep).await.is_ok() {
        bail!("{file} already exists: use `push` or `edit` to change it");
    }
    write(client, file, args.attributes.into(), source).await?;
    context.report_success(format!("Created {file}"))
}

/// Writes a file without a progress bar.
async fn write(client: &Client, file: &RemotePath, attributes: Attributes, source: Source) -> Result<()> {
    let new_file = NewFile { attributes, source };
    Ok(client.write_file(&file.tree, &file.path, new_file, Box::new(|_, _| {})).await?)
}

async fn edit_file(context: &Context, client: &Client, file: &RemotePath) -> Result<()> {
    if !io::stdin().is_terminal() {
        let input = Source::Reader(Box::new(tokio::io::stdin()));
        return write(client, file, Attributes::default(), input).await;
    }
    let remote_file = client.read_file(&file.tree, &file.path, Links::Follow).await?;
    let Content::File(content) = remote_file.content else { bail!("{file} is not a regular file") };
    let mut old_content = Vec::new();
    content.write_to(&mut old_content, Box::new(|_, _| {})).await.context("cannot read the file")?;
    let new_content = edit::edit_bytes(&old_content, context.editor.as_deref())?;
    if new_content == old_content {
        return context.report_success(format!("{file} was not changed"));
    }
    // If no attributes are given, the file keeps its owner and mode.
    write(client, file, Attributes::default(), Source::Bytes(new_content)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_guests_have_two_parts() {
        let hosts: RemotePath = "c1/etc/hosts".parse().unwrap();
        assert_eq!((&hosts.tree, hosts.path.as_str()), (&Tree::Instance("c1".into()), "/etc/hosts"));
        assert_eq!(hosts.join("x").to_string(), "c1/etc/hosts/x");
        assert_eq!("c1/".parse::<RemotePath>().unwrap().join("x").path, "/x");
        for bad in ["c1", "/etc", ""] {
            assert!(bad.parse::<RemotePath>().is_err(), "{bad}");
        }
        let top = RemotePath::in_pool("default", "data");
        assert_eq!((top.to_string(), top.join("x").to_string()), ("data/".to_owned(), "data/x".to_owned()));
        assert_eq!(parse_octal_mode("0640"), Ok(0o640));
        assert!(parse_octal_mode("9").is_err() && parse_octal_mode("17777").is_err());
    }
}
