//! `basalt publish`: create an image from an instance or a snapshot.

use anyhow::{Context as _, Result, bail};
use basalt_client::Client;
use basalt_types::image::{ImageAlias, Post, PostSource};
use basalt_types::instance::running;
use basalt_types::operation::Operation;
use clap::Args;

use super::image::{fingerprint_of, set_aliases};
use super::state;
use crate::context::Context;
use crate::pairs;

#[derive(Debug, Args)]
pub(crate) struct Publish {
    /// Stopped instance, or INSTANCE/SNAPSHOT
    instance: String,
    /// Image properties [default: those of the instance's base image]
    #[arg(value_name = "KEY=VALUE")]
    properties: Vec<String>,
    /// Add an alias; can be repeated
    #[arg(long, value_name = "NAME")]
    alias: Vec<String>,
    /// Reassign existing aliases to this image
    #[arg(long)]
    reuse: bool,
    /// If the instance is running, kill it first and restart it afterwards
    #[arg(short, long)]
    force: bool,
    /// Allow untrusted clients to download the image
    #[arg(long)]
    public: bool,
    /// Compression algorithm: none, gzip, bzip2, xz or zstd [default: images.compression_algorithm]
    #[arg(long, value_name = "ALGORITHM")]
    compression: Option<String>,
}

pub(crate) async fn publish(context: &Context, args: Publish) -> Result<()> {
    let client = context.client()?;
    let body = build_request(&client, &args).await?;
    let start_result = client.publish_image(&body).await;
    // `running::PUBLISH` is the message with which the server refuses to publish a running instance.
    if !state::is_refused_as_running(&start_result, running::PUBLISH) {
        return wait_and_set_aliases(context, &client, &args, start_result).await;
    }
    if !args.force {
        bail!("{} is running: stop it first, or use --force", args.instance);
    }
    let instance = client.instance(&args.instance).await?.value;
    state::kill_for_restart(context, &client, &instance).await?;
    let publish_result = wait_and_set_aliases(context, &client, &args, client.publish_image(&body).await).await;
    state::combine_results(vec![publish_result, state::restart_killed(context, &client, &args.instance).await])
}

async fn build_request(client: &Client, args: &Publish) -> Result<Post> {
    let kind = if args.instance.contains('/') { "snapshot" } else { "instance" };
    let mut body = Post {
        source: Some(PostSource { kind: kind.to_owned(), name: args.instance.clone(), ..PostSource::default() }),
        public: args.public,
        properties: pairs::parse(&args.properties)?,
        compression_algorithm: args.compression.clone().unwrap_or_default(),
        ..Post::default()
    };
    for name in &args.alias {
        // With --reuse, existing aliases are left out here, and reassigned once the image exists.
        if !args.reuse || client.image_alias(name).await.is_err_and(|error| error.is_not_found()) {
            body.aliases.push(ImageAlias { name: name.clone(), ..ImageAlias::default() });
        }
    }
    Ok(body)
}

/// Waits for the image, and moves existing aliases to it.
async fn wait_and_set_aliases(
    context: &Context,
    client: &Client,
    args: &Publish,
    start_result: basalt_client::Result<Operation>,
) -> Result<()> {
    let operation = start_result.with_context(|| args.instance.clone())?;
    let final_operation = context.wait_for(client, &operation, &format!("Publishing {}", args.instance)).await?;
    let fingerprint = fingerprint_of(&final_operation)?;
    if args.reuse {
        set_aliases(client, &fingerprint, &args.alias, args.reuse).await?;
    }
    context.report_success(format!("Published {fingerprint}"))
}
