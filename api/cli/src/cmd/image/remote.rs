//! Images on image servers, in other clusters, and in other projects of the same cluster: finds them, and describes how
//! a member downloads them.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Path};
use basalt_types::image::{Image, ImageAlias, Post, PostSource};
use clap::Args;

use crate::conf::{LOCAL, Remotes, SIMPLESTREAMS, builtin_url};
use crate::context::Context;

#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// Image alias or fingerprint, in this cluster or on a remote
    #[arg(value_name = "[REMOTE:]IMAGE")]
    image: String,
    /// Target cluster
    #[arg(value_name = "REMOTE:")]
    to: String,
    /// Target project
    #[arg(long, value_name = "NAME")]
    target_project: Option<String>,
    /// Add an alias in the target; can be repeated
    #[arg(long, value_name = "NAME")]
    alias: Vec<String>,
    /// Copy the aliases of the image
    #[arg(long)]
    copy_aliases: bool,
    /// Update the copy automatically when its source has a newer image
    #[arg(long)]
    auto_update: bool,
    /// Allow untrusted clients to download the image
    #[arg(long)]
    public: bool,
    /// Choose the virtual machine image if the alias also has a container image
    #[arg(long)]
    vm: bool,
}

/// An image of another server or project, and how a member downloads it.
#[derive(Debug)]
pub(crate) struct RemoteImage {
    pub(crate) source: PostSource,
    /// The image's record in its cluster; `None` if the image is on an image server.
    pub(crate) image: Option<Image>,
}

/// Splits `remote:rest`.
fn split_remote(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(remote, _)| !remote.is_empty() && !remote.contains('/'))
}

/// Removes the `REMOTE:` prefix from an image name if it names the current cluster.
pub(crate) fn strip_current_remote<'a>(context: &Context, text: &'a str) -> Result<&'a str> {
    let Some((remote, name)) = split_remote(text) else { return Ok(text) };
    Ok(if remote == context.remote_name(&context.conf.remotes()?) { name } else { text })
}

/// Finds the image `remote:name`; `None` when `text` has no remote and so names an image of the current cluster.
pub(crate) async fn find(context: &Context, text: &str, is_vm: bool) -> Result<Option<RemoteImage>> {
    let remotes = context.conf.remotes()?;
    let Some((remote, name)) = split_remote(text).filter(|(remote, _)| remotes.contains(remote)) else {
        return Ok(None);
    };
    if let Some(remote_image) = find_on_server(&remotes, remote, name, is_vm) {
        return Ok(Some(remote_image));
    }
    let client = context.conf.connect(Some(remote))?;
    find_in_cluster(&client, remote, name, is_vm).await.map(Some)
}

/// The fields that all downloads have in common.
fn pull_source(is_vm: bool) -> PostSource {
    let image_type = if is_vm { "virtual-machine" } else { "" };
    PostSource {
        kind: "image".to_owned(),
        mode: "pull".to_owned(),
        image_type: image_type.to_owned(),
        ..PostSource::default()
    }
}

/// The URL of an image server; `None` when the remote is a cluster.
pub(super) fn server_url<'a>(remotes: &'a Remotes, remote: &str) -> Option<&'a str> {
    match remotes.remotes.get(remote) {
        Some(remote_config) if remote_config.protocol.as_deref() == Some(SIMPLESTREAMS) => Some(&remote_config.address),
        Some(_) => None,
        None => builtin_url(remote),
    }
}

/// The image `name` of an image server; `None` when the remote is a cluster.
fn find_on_server(remotes: &Remotes, remote: &str, name: &str, is_vm: bool) -> Option<RemoteImage> {
    let server = server_url(remotes, remote)?.to_owned();
    let source =
        PostSource { server, protocol: SIMPLESTREAMS.to_owned(), alias: name.to_owned(), ..pull_source(is_vm) };
    Some(RemoteImage { source, image: None })
}

/// The image `name` of a cluster, in the client's project.
async fn find_in_cluster(client: &Client, remote: &str, name: &str, is_vm: bool) -> Result<RemoteImage> {
    let mut source = pull_source(is_vm);
    let image = super::find(client, name).await.with_context(|| format!("remote {remote}"))?.value;
    let server = client.server().await?.value;
    let environment = server.environment.unwrap_or_default();
    source.server = match remote {
        LOCAL => {
            let address =
                environment.addresses.first().context("this cluster has no API address for other clusters")?;
            format!("https://{address}")
        }
        _ => client.endpoint(),
    };
    source.protocol = "incus".to_owned();
    source.certificate = environment.certificate;
    source.fingerprint = image.fingerprint.clone();
    // If `name` is an alias and not a prefix of the fingerprint, pass it on: automatic updates look up that alias.
    source.alias = if image.fingerprint.starts_with(name) { String::new() } else { name.to_owned() };
    // The project that owns the image can differ from the requested one, which may share images of the default project.
    source.project = Some(image.project.clone()).filter(|project| project != "default").unwrap_or_default();
    if !image.public {
        source.secret = request_download_secret(client, &image.fingerprint).await?;
    }
    Ok(RemoteImage { source, image: Some(image) })
}

async fn request_download_secret(client: &Client, fingerprint: &str) -> Result<String> {
    let path = Path::of_collection("images").segment(fingerprint).segment("secret");
    let operation = client.start_operation(basalt_client::Method::POST, path, Some(&serde_json::json!({}))).await?;
    let secret = operation.metadata.as_ref().and_then(|m| m.get("secret")).and_then(|s| s.as_str());
    Ok(secret.context("the other cluster returned no secret for the image")?.to_owned())
}

pub(crate) async fn copy(context: &Context, args: Copy) -> Result<()> {
    let Some((target_remote, "")) = split_remote(&args.to) else {
        bail!("{:?} is not a remote: specify it as NAME:", args.to)
    };
    let remotes = context.conf.remotes()?;
    let current_remote = context.remote_name(&remotes);
    let remote_and_name = split_remote(&args.image).filter(|(remote, _)| remotes.contains(remote));
    let (remote, name) = remote_and_name.unwrap_or((&current_remote, args.image.as_str()));
    let target_context = context.at_remote(target_remote).in_project(args.target_project.as_deref());
    let remote_image = match find_on_server(&remotes, remote, name, args.vm) {
        Some(remote_image) => remote_image,
        None => {
            let source_client =
                if remote == current_remote { context.client()? } else { context.conf.connect(Some(remote))? };
            if remote == target_remote && source_client.project() == target_context.client()?.project() {
                bail!("source and target are the same: use `basalt image alias create` to add an alias");
            }
            find_in_cluster(&source_client, remote, name, args.vm).await?
        }
    };
    let image = remote_image.image.unwrap_or_default();
    let mut aliases: Vec<ImageAlias> = args.alias.iter().map(|name| alias_named(name)).collect();
    if args.copy_aliases {
        aliases.extend(image.aliases.iter().map(|alias| alias_named(&alias.name)));
    }
    let post = Post {
        source: Some(remote_image.source),
        public: args.public,
        auto_update: args.auto_update,
        aliases,
        properties: image.properties,
        filename: image.filename,
        ..Post::default()
    };
    pull(&target_context, &post, "Copying").await
}

fn alias_named(name: &str) -> ImageAlias {
    ImageAlias { name: name.to_owned(), ..ImageAlias::default() }
}

/// Asks the cluster to download an image, and prints its fingerprint. `activity` labels the progress display.
pub(crate) async fn pull(context: &Context, post: &Post, activity: &str) -> Result<()> {
    let client = context.client()?;
    let operation =
        client.start_operation(basalt_client::Method::POST, Path::of_collection("images"), Some(post)).await?;
    let final_operation = context.wait_for(&client, &operation, activity).await?;
    context.report_success(format!("Imported {}", super::fingerprint_of(&final_operation)?))
}

/// The request for an image from a URL.
pub(crate) fn url_request(url: &str, aliases: &[String], public: bool) -> Post {
    let source =
        PostSource { kind: "url".to_owned(), mode: "pull".to_owned(), url: url.to_owned(), ..PostSource::default() };
    Post {
        source: Some(source),
        public,
        aliases: aliases.iter().map(|name| alias_named(name)).collect(),
        ..Post::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remotes_are_separated_by_a_colon() {
        assert_eq!(split_remote("images:alpine/edge"), Some(("images", "alpine/edge")));
        assert_eq!(split_remote("other:"), Some(("other", "")));
        assert_eq!(split_remote("debian/12"), None);
        assert_eq!(split_remote("https://x"), Some(("https", "//x")));
        assert_eq!(split_remote("a/b:c"), None);
    }
}
