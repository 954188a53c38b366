//! Shared commands of projects, networks, pools and storage volumes, which all have a description and keys.

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::Map;
use basalt_types::backup_target::BackupTarget;
use basalt_types::network::{Network, Put};
use basalt_types::pool::Pool;
use basalt_types::project::Project;
use basalt_types::volume::{Snapshot, Volume};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cmd::property::{Key, Pairs};
use crate::output;
use crate::retry::retried;

/// An object with a description and keys.
pub(crate) trait Keyed: DeserializeOwned + Serialize {
    fn config(&self) -> &Map;
    fn into_parts(self) -> (String, Map);
}

impl Keyed for BackupTarget {
    fn config(&self) -> &Map {
        &self.config
    }

    fn into_parts(self) -> (String, Map) {
        (self.description, self.config)
    }
}

impl Keyed for Project {
    fn config(&self) -> &Map {
        &self.config
    }

    fn into_parts(self) -> (String, Map) {
        (self.description, self.config)
    }
}

impl Keyed for Network {
    fn config(&self) -> &Map {
        &self.config
    }

    fn into_parts(self) -> (String, Map) {
        (self.description, self.config)
    }
}

impl Keyed for Pool {
    fn config(&self) -> &Map {
        &self.config
    }

    fn into_parts(self) -> (String, Map) {
        (self.description, self.config)
    }
}

impl Keyed for Volume {
    fn config(&self) -> &Map {
        &self.config
    }

    fn into_parts(self) -> (String, Map) {
        (self.description, self.config)
    }
}

impl Keyed for Snapshot {
    fn config(&self) -> &Map {
        &self.config
    }

    fn into_parts(self) -> (String, Map) {
        (self.description, self.config)
    }
}

/// The part that the user can edit.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Editable {
    description: String,
    config: Map,
}

/// Prints an object as YAML.
pub(crate) async fn show<T: Keyed>(client: &Client, path: Path) -> Result<()> {
    output::print(&output::yaml(&client.get::<T>(path).await?)?)
}

/// Prints the value of a key.
pub(crate) async fn get<T: Keyed>(client: &Client, path: Path, key: &Key) -> Result<()> {
    let now = client.get::<T>(path).await?;
    key.print(&now, now.config())
}

/// Sets keys.
pub(crate) async fn set<T: Keyed>(client: &Client, path: Path, pairs: &Pairs) -> Result<()> {
    let Some(keys) = pairs.keys(client, path.clone()).await? else { return Ok(()) };
    change::<T>(client, path, |config| {
        config.extend(keys);
        Ok(())
    })
    .await
}

/// Unsets a key.
pub(crate) async fn unset<T: Keyed>(client: &Client, path: Path, key: &Key) -> Result<()> {
    if key.unset(client, path.clone()).await? {
        return Ok(());
    }
    change::<T>(client, path, |config| key.remove(config)).await
}

async fn change<T: Keyed>(
    client: &Client,
    path: Path,
    change: impl Clone + FnOnce(&mut Map) -> Result<()>,
) -> Result<()> {
    retried(async || {
        let now = client.get_tagged::<T>(path.clone()).await?;
        let (description, mut config) = now.value.into_parts();
        change.clone()(&mut config)?;
        let put = Put { description: Some(description), config: Some(config) };
        Ok(client.replace(path.clone(), &put, now.etag.as_deref()).await?)
    })
    .await
}

/// Lets the user edit the description and keys of an object.
pub(crate) async fn edit<T: Keyed>(client: &Client, path: Path, editor: Option<&str>) -> Result<()> {
    let now = client.get_tagged::<T>(path.clone()).await?;
    let shown = serde_json::to_value(&now.value)?;
    let (description, config) = now.value.into_parts();
    let wanted = crate::edit::edit(&Editable { description, config }, &shown, editor)?;
    let put = Put { description: Some(wanted.description), config: Some(wanted.config) };
    Ok(client.replace(path, &put, now.etag.as_deref()).await?)
}
