//! `basalt image`: import, list, copy, export and aliases.

mod export;
mod list;
pub(crate) mod remote;

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use basalt_client::{Client, ImageSource, ImageUpload, Method, Path, Tagged};
use basalt_types::Map;
use basalt_types::image::{Alias, Image, Put};
use basalt_types::operation::Operation;
use clap::{Args, Subcommand};

use crate::context::Context;
use crate::output::{self, Output};
use crate::retry::retry_on_conflict;
use crate::table::Table;
use crate::{pairs, progress};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Import an image from files, or from a URL
    Import(Import),
    /// List images
    #[command(visible_alias = "ls")]
    List(list::List),
    /// Show an image
    #[command(visible_alias = "show")]
    Info { image: String },
    /// Copy an image between clusters or projects, or from an image server
    #[command(visible_alias = "cp")]
    Copy(remote::Copy),
    /// Refresh images from their source servers
    Refresh {
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Export the files of an image
    Export {
        image: String,
        /// Existing directory, or output file name without extension
        #[arg(default_value = ".")]
        target: PathBuf,
    },
    /// Edit properties, profiles and visibility of an image as YAML
    Edit { image: String },
    /// Print the value of a property of an image
    GetProperty { image: String, key: String },
    /// Set properties of an image
    SetProperty {
        image: String,
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<String>,
    },
    /// Remove a property of an image
    UnsetProperty { image: String, key: String },
    /// Delete images
    #[command(visible_alias = "rm")]
    Delete {
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Manage image aliases
    #[command(subcommand)]
    Alias(AliasCommand),
}

#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Unified image, or the metadata file of a split image; or an https:// URL
    file: PathBuf,
    /// Root file system (squashfs, tar) or virtual machine disk of a split image
    rootfs: Option<PathBuf>,
    /// Add an alias; can be repeated
    #[arg(long, value_name = "NAME")]
    alias: Vec<String>,
    /// Reassign existing aliases to this image, and accept an image that already exists
    #[arg(long)]
    reuse: bool,
    /// Allow untrusted clients to download the image
    #[arg(long)]
    public: bool,
    /// The second file is the disk of a virtual machine
    #[arg(long, requires = "rootfs")]
    vm: bool,
    /// Set a property of the image
    #[arg(long, value_name = "KEY=VALUE")]
    property: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AliasCommand {
    /// List aliases
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Create an image alias
    Create {
        name: String,
        image: String,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Rename an alias
    #[command(visible_alias = "mv")]
    Rename { name: String, new_name: String },
    /// Delete an alias
    #[command(visible_alias = "rm")]
    Delete { name: String },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    // `list` also works on an image server, so it is handled before `context.client()`, which fails for such a remote.
    if let Command::List(args) = &command {
        return list::list(context, args).await;
    }
    let client = context.client()?;
    match command {
        Command::Copy(args) => Box::pin(remote::copy(context, args)).await,
        Command::Refresh { images } => {
            for image in images {
                let fingerprint = find(&client, &image).await?.value.fingerprint;
                let refresh_path = path(&fingerprint).segment("refresh");
                let operation = client.start_operation(Method::POST, refresh_path, None::<&()>).await?;
                let final_operation = context.wait_for(&client, &operation, &format!("Refreshing {image}")).await?;
                let new_fingerprint =
                    final_operation.metadata.as_ref().and_then(|m| m.get("fingerprint")).and_then(|f| f.as_str());
                context.report_success(match new_fingerprint {
                    Some(new_fingerprint) => format!("Updated {image} to {new_fingerprint}"),
                    None => format!("{image} is up to date"),
                })?;
            }
            Ok(())
        }
        Command::Import(args) => Box::pin(import(context, &client, args)).await,
        Command::List(args) => list::list(context, &args).await,
        Command::Info { image } => output::print(&output::to_yaml(&find(&client, &image).await?.value)?),
        Command::Export { image, target } => {
            let fingerprint = find(&client, &image).await?.value.fingerprint;
            let files = Box::pin(export::export(&client, &fingerprint, &target)).await?;
            files.iter().try_for_each(|file| context.report_success(file.display().to_string()))
        }
        Command::Edit { image } => {
            let tagged_image = find(&client, &image).await?;
            let edited_fields = crate::edit::edit(
                &writable_fields(tagged_image.value.clone()),
                &tagged_image.value,
                context.editor.as_deref(),
            )?;
            Ok(client
                .replace(path(&tagged_image.value.fingerprint), &edited_fields, tagged_image.etag.as_deref())
                .await?)
        }
        Command::GetProperty { image, key } => {
            let properties = find(&client, &image).await?.value.properties;
            output::print_line(properties.get(&key).map_or("", String::as_str))
        }
        Command::SetProperty { image, pairs } => {
            let pairs = pairs::parse_set_arguments(&pairs)?;
            modify_properties(&client, &image, |properties| {
                properties.extend(pairs);
                Ok(())
            })
            .await
        }
        Command::UnsetProperty { image, key } => {
            let not_set_message = || format!("{key} is not set");
            modify_properties(&client, &image, |properties| {
                properties.remove(&key).map(drop).with_context(not_set_message)
            })
            .await
        }
        Command::Delete { images } => {
            for image in images {
                let fingerprint = find(&client, &image).await?.value.fingerprint;
                let operation = client.delete_image(&fingerprint).await.with_context(|| image.clone())?;
                context.wait_for(&client, &operation, &format!("Deleting {image}")).await?;
            }
            Ok(())
        }
        Command::Alias(command) => run_alias_command(&client, command).await,
    }
}

fn path(fingerprint: &str) -> Path {
    Path::of_collection("images").segment(fingerprint)
}

/// The writable fields of an image.
fn writable_fields(image: Image) -> Put {
    Put {
        auto_update: Some(image.auto_update),
        properties: Some(image.properties),
        public: Some(image.public),
        expires_at: Some(image.expires_at),
        profiles: Some(image.profiles),
    }
}

/// Changes the properties of an image.
async fn modify_properties(
    client: &Client,
    name: &str,
    change: impl Clone + FnOnce(&mut Map) -> Result<()>,
) -> Result<()> {
    retry_on_conflict(async || {
        let mut tagged_image = find(client, name).await?;
        change.clone()(&mut tagged_image.value.properties)?;
        let path = path(&tagged_image.value.fingerprint);
        Ok(client.replace(path, &writable_fields(tagged_image.value), tagged_image.etag.as_deref()).await?)
    })
    .await
}

/// Finds an image by its fingerprint or an alias, and returns it with its ETag. A name with a colon is looked up as an
/// alias too. If no image has that name, the user may have meant `REMOTE:IMAGE`, so the error also mentions the remote.
pub(super) async fn find(client: &Client, name: &str) -> Result<Tagged<Image>> {
    client.find_image(name).await.map_err(|error| {
        if !error.is_not_found() {
            return error.into();
        }
        let message = match name.split_once(':') {
            None => format!("there is no image {name:?}: see `basalt image list`"),
            Some((remote, _)) => {
                format!("there is no image {name:?} and no remote {remote:?}: see `basalt image list`")
            }
        };
        anyhow::Error::from(error).context(message)
    })
}

async fn import(context: &Context, client: &Client, args: Import) -> Result<()> {
    if let Some(url) = args.file.to_str().filter(|text| text.starts_with("https://")) {
        let mut post = remote::url_request(url, &args.alias, args.public);
        post.properties = pairs::parse(&args.property)?;
        return remote::pull(context, &post, "Importing").await;
    }
    let source = match args.rootfs {
        Some(rootfs) => ImageSource::Split { metadata: args.file, rootfs, is_vm_disk: args.vm },
        None => ImageSource::Unified(args.file),
    };
    let upload = ImageUpload { source, public: args.public, properties: pairs::parse(&args.property)? };
    let (bar, on_progress) = progress::transfer_bar("Sending");
    let upload_result = Box::pin(client.upload_image(&upload, on_progress)).await;
    bar.finish_and_clear();
    let fingerprint = match context.wait_for(client, &upload_result?, "Unpacking").await {
        Ok(final_operation) => fingerprint_of(&final_operation)?,
        // The server refuses to import an image that it already has. With `--reuse`, that refusal is not an error.
        Err(error) if args.reuse => match upload.source.fingerprint() {
            Ok(fingerprint) if client.image(&fingerprint).await.is_ok() => fingerprint,
            Ok(_) | Err(_) => return Err(error),
        },
        Err(error) => return Err(error),
    };
    set_aliases(client, &fingerprint, &args.alias, args.reuse).await?;
    context.report_success(format!("Imported {fingerprint}"))
}

/// Creates aliases of an image. With `reuse`, existing aliases of these names are reassigned.
pub(super) async fn set_aliases(client: &Client, fingerprint: &str, names: &[String], reuse: bool) -> Result<()> {
    for name in names {
        if reuse {
            match client.reassign_image_alias(name, fingerprint).await {
                Ok(()) => continue,
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error).with_context(|| format!("alias {name}")),
            }
        }
        let alias = Alias { name: name.clone(), target: fingerprint.to_owned(), ..Alias::default() };
        client.create_image_alias(&alias).await.with_context(|| format!("alias {name}"))?;
    }
    Ok(())
}

pub(super) fn fingerprint_of(operation: &Operation) -> Result<String> {
    let fingerprint = operation.metadata.as_ref().and_then(|m| m.get("fingerprint")).and_then(|f| f.as_str());
    Ok(fingerprint.context("the server did not return the fingerprint of the image")?.to_owned())
}

async fn run_alias_command(client: &Client, command: AliasCommand) -> Result<()> {
    match command {
        AliasCommand::List { output } => {
            let aliases = client.image_aliases().await?;
            output.print_list(&aliases, || {
                let mut table = Table::new(["ALIAS", "FINGERPRINT", "TYPE", "DESCRIPTION"]);
                for alias in &aliases {
                    let short_fingerprint = alias.target.get(..12).unwrap_or(&alias.target);
                    table.add_row([&alias.name, short_fingerprint, &alias.kind.to_uppercase(), &alias.description]);
                }
                table
            })
        }
        AliasCommand::Create { name, image, description } => {
            let target = find(client, &image).await?.value.fingerprint;
            let alias = Alias { name, description, target, ..Alias::default() };
            Ok(client.create_image_alias(&alias).await?)
        }
        AliasCommand::Rename { name, new_name } => Ok(client.rename_image_alias(&name, &new_name).await?),
        AliasCommand::Delete { name } => Ok(client.delete_image_alias(&name).await?),
    }
}
