//! Arguments, API paths and the `create` step that are shared by the commands for access control lists, address sets,
//! forwards, load balancers, peerings and zones.

use anyhow::Result;
use basalt_client::{Client, Path};
use clap::Args;

use crate::cmd::object::Configurable;
use crate::pairs;

/// Identifies a forward or a load balancer.
#[derive(Debug, Args)]
pub(crate) struct ListenerArgs {
    pub(super) network: String,
    pub(super) listen_address: String,
}

/// Returns the API path `/1.0/networks/NETWORK/COLLECTION`, where the collection is `forwards`, for example.
pub(super) fn collection_path(network: &str, collection: &str) -> Path {
    Path::of_collection("networks").segment(network).segment(collection)
}

/// Builds a new object from the YAML on standard input, if any, and from arguments, which take precedence. `pairs` are
/// the `KEY=VALUE` arguments for the object's configuration.
pub(super) fn read_new_object<T: Configurable + Default>(pairs: &[String], description: String) -> Result<T> {
    let pairs = pairs::parse(pairs)?;
    let mut object: T = crate::edit::read_optional_object(&T::default())?;
    object.config().extend(pairs);
    if !description.is_empty() {
        *object.description() = description;
    }
    Ok(object)
}

/// Creates an object.
pub(super) async fn create<T: Configurable + Sync>(client: &Client, collection: Path, object: &T) -> Result<()> {
    Ok(client.submit_and_wait(basalt_client::Method::POST, collection, Some(object)).await?)
}
