//! Shared arguments, paths and `create` of access control lists, address sets, forwards, load balancers, peerings and zones.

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
