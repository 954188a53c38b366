//! Shared commands of all objects that have a description and configuration keys.

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::network::Put;
use basalt_types::{
    Map, acl, address_set, backup_target, balance, network, peer, pool, profile, project, volume, zone,
};
use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cmd::property::{Key, Pairs};
use crate::output;
use crate::retry::retried;

/// An object with a description and keys.
pub(crate) trait Keyed: DeserializeOwned + Serialize {
    fn config(&mut self) -> &mut Map;
    fn description(&mut self) -> &mut String;
    /// Returns the body of the `PUT` request that stores the object.
    fn into_put(self) -> impl Serialize;
}

macro_rules! keyed {
    ($($kind:ty),+ => $put:expr) => {$(
        impl Keyed for $kind {
            fn config(&mut self) -> &mut Map {
                &mut self.config
            }

            fn description(&mut self) -> &mut String {
                &mut self.description
            }

            fn into_put(self) -> impl Serialize {
                $put(self)
            }
        }
    )+};
}

keyed!(backup_target::BackupTarget, network::Network, pool::Pool, project::Project => description_and_keys);
keyed!(volume::Volume, volume::Snapshot => description_and_keys);
keyed!(acl::Acl, address_set::AddressSet, balance::Balancer, balance::Forward => std::convert::identity);
keyed!(peer::Peer, zone::Record, zone::Zone => std::convert::identity);
keyed!(profile::Profile => profile_put);

pub(crate) fn profile_put(from: profile::Profile) -> profile::Put {
    profile::Put { description: Some(from.description), config: Some(from.config), devices: Some(from.devices) }
}

fn description_and_keys(mut object: impl Keyed) -> Put {
    Put { description: Some(object.description().clone()), config: Some(object.config().clone()) }
}

#[derive(Debug, Args)]
pub(crate) struct Name {
    pub(crate) name: String,
}

/// `get`, `set` and `unset`, for an object that the arguments `A` identify.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand<A: Args> {
    /// Print the value of a key
    Get {
        #[command(flatten)]
        object: A,
        #[command(flatten)]
        key: Key,
    },
    /// Set keys
    Set {
        #[command(flatten)]
        object: A,
        #[command(flatten)]
        pairs: Pairs,
    },
    /// Unset a key
    Unset {
        #[command(flatten)]
        object: A,
        #[command(flatten)]
        key: Key,
    },
}

impl<A: Args> KeyCommand<A> {
    pub(crate) async fn run<T: Keyed>(self, client: &Client, path: impl FnOnce(A) -> Path) -> Result<()> {
        match self {
            KeyCommand::Get { object, key } => get::<T>(client, path(object), &key).await,
            KeyCommand::Set { object, pairs } => set::<T>(client, path(object), &pairs).await,
            KeyCommand::Unset { object, key } => unset::<T>(client, path(object), &key).await,
        }
    }
}

/// The part that the user can edit.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Editable {
    description: String,
    config: Map,
    /// Accepted because `show` prints it, but an edit cannot move an object.
    #[serde(skip_serializing)]
    location: Option<String>,
}

impl Editable {
    /// Returns a warning if the user has changed the location in `shown`.
    fn location_warning(&self, shown: &serde_json::Value) -> Option<String> {
        let present = shown["location"].as_str().unwrap_or("none");
        let wanted = self.location.as_deref().filter(|wanted| !wanted.is_empty() && *wanted != present)?;
        Some(format!("Warning: an edit cannot change the location to {wanted}: it stays {present}"))
    }
}

/// Prints an object as YAML.
pub(crate) async fn show<T: Keyed>(client: &Client, path: Path) -> Result<()> {
    output::print(&output::yaml(&client.get::<T>(path).await?)?)
}

/// Prints the value of a key.
pub(crate) async fn get<T: Keyed>(client: &Client, path: Path, key: &Key) -> Result<()> {
    let mut current = client.get::<T>(path).await?;
    let config = current.config().clone();
    key.print(&current, &config)
}

/// Sets keys.
pub(crate) async fn set<T: Keyed>(client: &Client, path: Path, pairs: &Pairs) -> Result<()> {
    let Some(keys) = pairs.keys(client, path.clone()).await? else { return Ok(()) };
    change::<T>(client, path, |current| {
        current.config().extend(keys);
        Ok(())
    })
    .await
}

/// Unsets a key.
pub(crate) async fn unset<T: Keyed>(client: &Client, path: Path, key: &Key) -> Result<()> {
    if key.unset(client, path.clone()).await? {
        return Ok(());
    }
    change::<T>(client, path, |current| key.remove(current.config())).await
}

/// Changes an object.
pub(crate) async fn change<T: Keyed>(
    client: &Client,
    path: Path,
    change: impl Clone + FnOnce(&mut T) -> Result<()>,
) -> Result<()> {
    retried(async || {
        let mut current = client.get_tagged::<T>(path.clone()).await?;
        change.clone()(&mut current.value)?;
        Ok(client.replace(path.clone(), &current.value.into_put(), current.etag.as_deref()).await?)
    })
    .await
}

/// Lets the user edit the description and keys of an object.
pub(crate) async fn edit<T: Keyed>(client: &Client, path: Path, editor: Option<&str>) -> Result<()> {
    let mut current = client.get_tagged::<T>(path.clone()).await?;
    let shown = serde_json::to_value(&current.value)?;
    let description = current.value.description().clone();
    let config = current.value.config().clone();
    let wanted = crate::edit::edit(&Editable { description, config, location: None }, &shown, editor)?;
    if let Some(warning) = wanted.location_warning(&shown) {
        output::note(warning);
    }
    let put = Put { description: Some(wanted.description), config: Some(wanted.config) };
    Ok(client.replace(path, &put, current.etag.as_deref()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_location_is_not_ignored_silently() {
        let shown = serde_json::json!({"description": "", "config": {}, "location": "node1"});
        let warning = |text: &str| crate::yaml::read::<Editable>(text, &shown).unwrap().location_warning(&shown);
        assert!(warning("config: {}\nlocation: node2").is_some_and(|text| text.ends_with("it stays node1")));
        assert_eq!([warning("config: {}\nlocation: node1"), warning("config: {}")], [None, None]);
    }
}
