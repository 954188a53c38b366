//! `basalt rebuild`: replaces the root disk of an instance with an image or an empty disk.

use anyhow::{Context as _, Result, bail};
use basalt_types::instance::{Rebuild as RebuildRequest, Source, running};
use clap::Args;

use super::{create, state};
use crate::context::Context;

#[derive(Debug, Args)]
pub(crate) struct Rebuild {
    /// Image alias or fingerprint, or REMOTE:ALIAS for another cluster or image server
    #[arg(required = true)]
    image: String,
    /// Name of the instance; with --empty, the only argument
    name: Option<String>,
    /// Create an empty root disk
    #[arg(long, conflicts_with = "name")]
    empty: bool,
    /// If the instance is running, kill it first and restart it afterwards
    #[arg(short, long)]
    force: bool,
}

pub(crate) async fn rebuild(context: &Context, args: Rebuild) -> Result<()> {
    let client = context.client()?;
    // With `--empty`, the only positional argument is the name of the instance, although clap stores it in `image`.
    let (name, image) = match (args.empty, args.name) {
        (true, _) => (args.image, None),
        (false, Some(name)) => (name, Some(args.image)),
        (false, None) => bail!("specify an image and an instance, or use --empty"),
    };
    // Look up the instance first and name it in the error, because the two arguments are easily swapped.
    let instance = client.instance(&name).await.with_context(|| name.clone())?.value;
    let source = match &image {
        None => Source { kind: "none".to_owned(), ..Source::default() },
        Some(image) => create::image_source(context, &client, image, instance.kind == "virtual-machine").await?,
    };
    if state::needs_stop(instance.status_code) && !args.force {
        bail!("{name} is running: stop it first, or use --force");
    }
    let request = RebuildRequest { source };
    let mut start_result = client.rebuild_instance(&name, &request).await;
    // `running::REBUILD` is the message with which the API refuses to rebuild a running instance.
    let must_kill = args.force && state::is_refused_as_running(&start_result, running::REBUILD);
    if must_kill {
        state::kill_for_restart(context, &client, &instance).await?;
        start_result = client.rebuild_instance(&name, &request).await;
    }
    let rebuild_result = match start_result {
        Ok(operation) => context.wait_for(&client, &operation, &format!("Rebuilding {name}")).await.map(drop),
        Err(error) => Err(error.into()),
    };
    match must_kill {
        // Restart the instance even if the rebuild failed, because it then still has its old disk.
        true => state::combine_results(vec![rebuild_result, state::restart_killed(context, &client, &name).await]),
        false => rebuild_result,
    }
}
