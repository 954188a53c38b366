//! Shared commands of access control lists, address sets, forwards, load balancers, peerings and zones, which are read,
//! changed and written back as a whole.

use anyhow::Result;
use basalt_client::{Client, Path};
use clap::Args;

use crate::cmd::object::Keyed;
use crate::pairs;

/// Identifies a forward or a load balancer.
#[derive(Debug, Args)]
pub(crate) struct Listener {
    pub(super) network: String,
    pub(super) listen_address: String,
}

/// Path of a collection below a network.
pub(super) fn collection_path(network: &str, collection: &str) -> Path {
    Path::of("networks").segment(network).segment(collection)
}

/// Lets the user edit an object as YAML. Fails if it was changed by somebody else in the meantime.
pub(super) async fn edit<T: Keyed + Default>(client: &Client, path: Path, editor: Option<&str>) -> Result<()> {
    let current = client.get_tagged::<T>(path.clone()).await?;
    let wanted: T = crate::edit::edit(&current.value, &current.value, editor)?;
    Ok(client.replace(path, &wanted, current.etag.as_deref()).await?)
}

/// Deletes an object.
pub(super) async fn delete(client: &Client, path: Path) -> Result<()> {
    Ok(client.apply(basalt_client::Method::DELETE, path, None::<&()>).await?)
}

/// Builds a new object from the YAML on standard input, if any, and from arguments, which take precedence.
pub(super) fn new_object<T: Keyed + Default>(pairs: &[String], description: String) -> Result<T> {
    let pairs = pairs::map(pairs)?;
    let mut wanted: T = crate::edit::read_optional_object(&T::default())?;
    wanted.config().extend(pairs);
    if !description.is_empty() {
        *wanted.description() = description;
    }
    Ok(wanted)
}

/// Creates an object.
pub(super) async fn create<T: Keyed + Sync>(client: &Client, collection: Path, wanted: &T) -> Result<()> {
    Ok(client.apply(basalt_client::Method::POST, collection, Some(wanted)).await?)
}
