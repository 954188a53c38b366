//! Shared commands of access control lists, address sets, forwards, load balancers, peerings and zones, which are read,
//! changed and written back as a whole.

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::Map;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cmd::property::{Key, Pairs};
use crate::retry::retried;
use crate::{output, pairs};

/// An object with configuration keys that `PUT` accepts in the form that `GET` returns.
pub(super) trait Resource: Serialize + DeserializeOwned + Default {
    fn config(&mut self) -> &mut Map;
    fn description(&mut self) -> &mut String;
}

/// Path of a collection below a network.
pub(super) fn of(network: &str, collection: &str) -> Path {
    Path::of("networks").segment(network).segment(collection)
}

/// Prints an object as YAML.
pub(super) async fn show<T: Resource>(client: &Client, path: Path) -> Result<()> {
    output::print(&output::yaml(&client.get::<T>(path).await?)?)
}

/// Prints the value of a key.
pub(super) async fn get<T: Resource>(client: &Client, path: Path, key: &Key) -> Result<()> {
    let mut now = client.get::<T>(path).await?;
    let config = now.config().clone();
    key.print(&now, &config)
}

/// Sets keys.
pub(super) async fn set<T: Resource>(client: &Client, path: Path, pairs: &Pairs) -> Result<()> {
    let Some(keys) = pairs.keys(client, path.clone()).await? else { return Ok(()) };
    change::<T>(client, path, |now| {
        now.config().extend(keys);
        Ok(())
    })
    .await
}

/// Unsets a key.
pub(super) async fn unset<T: Resource>(client: &Client, path: Path, key: &Key) -> Result<()> {
    if key.unset(client, path.clone()).await? {
        return Ok(());
    }
    change::<T>(client, path, |now| key.remove(now.config())).await
}

/// Changes an object.
pub(super) async fn change<T: Resource>(
    client: &Client,
    path: Path,
    change: impl Clone + FnOnce(&mut T) -> Result<()>,
) -> Result<()> {
    retried(async || {
        let mut now = client.get_tagged::<T>(path.clone()).await?;
        change.clone()(&mut now.value)?;
        Ok(client.replace(path.clone(), &now.value, now.etag.as_deref()).await?)
    })
    .await
}

/// Lets the user edit an object as YAML. Fails if it was changed by somebody else in the meantime.
pub(super) async fn edit<T: Resource>(client: &Client, path: Path, editor: Option<&str>) -> Result<()> {
    let now = client.get_tagged::<T>(path.clone()).await?;
    let wanted: T = crate::edit::edit(&now.value, &now.value, editor)?;
    Ok(client.replace(path, &wanted, now.etag.as_deref()).await?)
}

/// Deletes an object.
pub(super) async fn delete(client: &Client, path: Path) -> Result<()> {
    Ok(client.apply(basalt_client::Method::DELETE, path, None::<&()>).await?)
}

/// A new object from standard input, if there is one, and from arguments, which take precedence.
pub(super) fn described<T: Resource>(pairs: &[String], description: String) -> Result<T> {
    let pairs = pairs::map(pairs)?;
    let mut wanted: T = crate::edit::described(&T::default())?;
    wanted.config().extend(pairs);
    if !description.is_empty() {
        *wanted.description() = description;
    }
    Ok(wanted)
}

/// Creates an object.
pub(super) async fn create<T: Resource + Sync>(client: &Client, collection: Path, wanted: &T) -> Result<()> {
    Ok(client.apply(basalt_client::Method::POST, collection, Some(wanted)).await?)
}
