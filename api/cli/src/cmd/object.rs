//! The commands that all kinds of objects share: `list`, `show`, `edit`, `get`, `set`, `unset`, `rename` and `delete`.
//!
//! Most kinds include [`Command`], and add [`ListArgs`] and [`RenameArgs`]; `network/address_set.rs` is a short example.
//! A kind that lacks one of these commands, or gives it further options, declares them itself and calls the functions.

use std::convert::identity;

use anyhow::Result;
use basalt_client::{Client, Method, Path};
use basalt_types::network::{Put, Rename};
use basalt_types::{
    Map, acl, address_set, backup_target, balance, network, peer, pool, profile, project, volume, zone,
};
use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cmd::property::{Key, Pairs};
use crate::context::Context;
use crate::output::{self, Output};
use crate::retry::retry_on_conflict;
use crate::table::Table;

/// An API object with a description and configuration keys.
pub(crate) trait Configurable: DeserializeOwned + Serialize {
    fn config(&mut self) -> &mut Map;
    fn description(&mut self) -> &mut String;
    /// Returns the body of the `PUT` request that stores the object.
    fn into_put(self) -> impl Serialize;
    /// Lets the user edit the object at `path`.
    async fn edit(context: &Context, path: Path) -> Result<()>;
}

/// Implements `Configurable` for types. `$put` converts an object to its `PUT` body, and `$edit` runs the editor.
macro_rules! impl_configurable {
    ($($kind:ty),+ => $put:expr, $edit:expr) => {$(
        impl Configurable for $kind {
            fn config(&mut self) -> &mut Map {
                &mut self.config
            }

            fn description(&mut self) -> &mut String {
                &mut self.description
            }

            fn into_put(self) -> impl Serialize {
                $put(self)
            }

            async fn edit(context: &Context, path: Path) -> Result<()> {
                $edit(context, path).await
            }
        }
    )+};
}

impl_configurable!(backup_target::BackupTarget, network::Network, pool::Pool => description_and_keys, edit_keys::<Self>);
impl_configurable!(project::Project, volume::Volume, volume::Snapshot => description_and_keys, edit_keys::<Self>);
impl_configurable!(acl::Acl, address_set::AddressSet, balance::Balancer, balance::Forward => identity, edit_whole::<Self>);
impl_configurable!(peer::Peer, zone::Record, zone::Zone => identity, edit_whole::<Self>);
impl_configurable!(profile::Profile => profile_put, edit_profile);

fn profile_put(profile: profile::Profile) -> profile::Put {
    profile::Put {
        description: Some(profile.description),
        config: Some(profile.config),
        devices: Some(profile.devices),
    }
}

fn description_and_keys(mut object: impl Configurable) -> Put {
    Put { description: Some(object.description().clone()), config: Some(object.config().clone()) }
}

#[derive(Debug, Args)]
pub(crate) struct Name {
    pub(crate) name: String,
}

#[derive(Debug, Args)]
#[command(visible_alias = "ls")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    output: Output,
}

impl ListArgs {
    /// Prints the objects of a collection in the selected format.
    pub(crate) async fn run<T: DeserializeOwned + Serialize>(
        self,
        client: &Client,
        collection: Path,
        build_table: impl FnOnce(&[T]) -> Table,
    ) -> Result<()> {
        let objects: Vec<T> = client.get(collection.with_query("recursion", "1")).await?;
        self.output.print_list(&objects, || build_table(&objects))
    }
}

#[derive(Debug, Args)]
#[command(visible_alias = "mv")]
pub(crate) struct RenameArgs {
    name: String,
    new_name: String,
}

impl RenameArgs {
    pub(crate) async fn run(self, client: &Client, path_of: impl FnOnce(&str) -> Path) -> Result<()> {
        rename(client, path_of(&self.name), &self.new_name).await
    }
}

/// The commands for one object, which the arguments `A` identify. [`set_help_texts`] describes them.
#[derive(Debug, Subcommand)]
pub(crate) enum Command<A: Args> {
    Show(A),
    Edit(A),
    #[command(flatten)]
    Key(KeyCommand<A>),
    #[command(visible_alias = "rm")]
    Delete(A),
}

impl<A: Args> Command<A> {
    /// `label_of` returns the kind and the name of the object for messages, such as "profile web".
    pub(crate) async fn run<T: Configurable>(
        self,
        context: &Context,
        path_of: impl FnOnce(&A) -> Path,
        label_of: impl FnOnce(&A) -> String,
    ) -> Result<()> {
        match self {
            Command::Show(object) => show::<T>(&context.client()?, path_of(&object)).await,
            Command::Edit(object) => T::edit(context, path_of(&object)).await,
            Command::Key(command) => command.run::<T>(&context.client()?, path_of).await,
            Command::Delete(object) => delete(context, path_of(&object), &label_of(&object)).await,
        }
    }
}

/// Returns a function for clap's `mut_subcommands` that sets the help texts of a `Command`. `noun` includes its
/// article, as in "a profile".
pub(crate) fn set_help_texts(noun: &'static str, delete_help: &'static str) -> impl Fn(clap::Command) -> clap::Command {
    move |command| match command.get_name() {
        "show" => command.about(format!("Print {noun} as YAML")),
        "edit" => command.about(format!("Edit {noun} as YAML")),
        "delete" => command.about(delete_help),
        _ => command,
    }
}

/// `get`, `set` and `unset`, for an object that the arguments `A` identify. They act on configuration keys or, with
/// `--property`, on fields of the object such as its description.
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
    pub(crate) async fn run<T: Configurable>(self, client: &Client, path_of: impl FnOnce(&A) -> Path) -> Result<()> {
        match self {
            KeyCommand::Get { object, key } => get::<T>(client, path_of(&object), &key).await,
            KeyCommand::Set { object, pairs } => set::<T>(client, path_of(&object), &pairs).await,
            KeyCommand::Unset { object, key } => unset::<T>(client, path_of(&object), &key).await,
        }
    }
}

/// The fields of an object that the user can edit.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Editable {
    description: String,
    config: Map,
    /// The member that holds the object. The field is accepted because `show` prints it, but an edit cannot change it.
    #[serde(skip_serializing)]
    location: Option<String>,
}

impl Editable {
    /// Returns a warning if the edited location differs from that in `full_object`, the object as the server sent it.
    fn location_warning(&self, full_object: &serde_json::Value) -> Option<String> {
        let current_location = full_object["location"].as_str().unwrap_or("none");
        let edited_location = self
            .location
            .as_deref()
            .filter(|edited_location| !edited_location.is_empty() && *edited_location != current_location)?;
        Some(format!("Warning: an edit cannot change the location to {edited_location}: it stays {current_location}"))
    }
}

/// Prints an object as YAML.
pub(crate) async fn show<T: DeserializeOwned + Serialize>(client: &Client, path: Path) -> Result<()> {
    output::print(&output::to_yaml(&client.get::<T>(path).await?)?)
}

/// Prints the value of a key.
pub(crate) async fn get<T: Configurable>(client: &Client, path: Path, key: &Key) -> Result<()> {
    let mut object = client.get::<T>(path).await?;
    let config = object.config().clone();
    key.print(&object, &config)
}

/// Sets keys.
pub(crate) async fn set<T: Configurable>(client: &Client, path: Path, pairs: &Pairs) -> Result<()> {
    // With `--property`, the call below sets fields of the object instead, and returns `None`: nothing is left to do.
    let Some(keys) = pairs.keys_or_set_properties(client, path.clone()).await? else { return Ok(()) };
    change::<T>(client, path, |object| {
        object.config().extend(keys);
        Ok(())
    })
    .await
}

/// Unsets a key.
pub(crate) async fn unset<T: Configurable>(client: &Client, path: Path, key: &Key) -> Result<()> {
    if key.unset_if_property(client, path.clone()).await? {
        return Ok(());
    }
    change::<T>(client, path, |object| key.remove(object.config())).await
}

/// Reads an object, applies `change`, and writes it back. Retries if the object was changed concurrently.
pub(crate) async fn change<T: Configurable>(
    client: &Client,
    path: Path,
    change: impl Clone + FnOnce(&mut T) -> Result<()>,
) -> Result<()> {
    retry_on_conflict(async || {
        let mut tagged_object = client.get_tagged::<T>(path.clone()).await?;
        change.clone()(&mut tagged_object.value)?;
        Ok(client.replace(path.clone(), &tagged_object.value.into_put(), tagged_object.etag.as_deref()).await?)
    })
    .await
}

/// Renames an object.
pub(crate) async fn rename(client: &Client, path: Path, new_name: &str) -> Result<()> {
    Ok(client.submit_and_wait(Method::POST, path, Some(&Rename { name: new_name.to_owned() })).await?)
}

/// Deletes an object, and reports that with its `label`, such as "profile web".
pub(crate) async fn delete(context: &Context, path: Path, label: &str) -> Result<()> {
    context.client()?.submit_and_wait(Method::DELETE, path, None::<&()>).await?;
    context.report_success(format!("Deleted {label}"))
}

/// Lets the user edit the writable fields of an object. Fails if somebody else has changed the object meanwhile.
pub(crate) async fn edit<T: DeserializeOwned + Serialize, W: DeserializeOwned + Serialize>(
    context: &Context,
    path: Path,
    writable_fields: impl FnOnce(T) -> W,
) -> Result<()> {
    let client = context.client()?;
    let tagged_object = client.get_tagged::<T>(path.clone()).await?;
    let full_object = serde_json::to_value(&tagged_object.value)?;
    let edited_fields =
        crate::edit::edit(&writable_fields(tagged_object.value), &full_object, context.editor.as_deref())?;
    Ok(client.replace(path, &edited_fields, tagged_object.etag.as_deref()).await?)
}

async fn edit_whole<T: Configurable>(context: &Context, path: Path) -> Result<()> {
    edit(context, path, identity::<T>).await
}

async fn edit_profile(context: &Context, path: Path) -> Result<()> {
    edit(context, path, profile_put).await
}

/// Lets the user edit the description and keys of an object, and warns if the user changes its location.
async fn edit_keys<T: Configurable>(context: &Context, path: Path) -> Result<()> {
    let client = context.client()?;
    let mut tagged_object = client.get_tagged::<T>(path.clone()).await?;
    let full_object = serde_json::to_value(&tagged_object.value)?;
    let description = tagged_object.value.description().clone();
    let config = tagged_object.value.config().clone();
    let editable_fields = Editable { description, config, location: None };
    let edited_fields = crate::edit::edit(&editable_fields, &full_object, context.editor.as_deref())?;
    if let Some(warning) = edited_fields.location_warning(&full_object) {
        output::eprint_line(warning);
    }
    let put = Put { description: Some(edited_fields.description), config: Some(edited_fields.config) };
    Ok(client.replace(path, &put, tagged_object.etag.as_deref()).await?)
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
