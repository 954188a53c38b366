//! `basalt config`: keys and devices of an instance, or keys of the server when no instance is named.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use basalt_client::{Client, Path, Tagged};
use basalt_types::instance::{Instance, Put};
use basalt_types::{Map, server};
use clap::{Args, Subcommand};

use super::put_instance::writable_fields;
use crate::cmd::{device, metadata, property, state, trust};
use crate::context::Context;
use crate::reference::{self, INSTANCE_KEYS};
use crate::retry::retry_on_conflict;
use crate::{output, pairs};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print the value of an instance or server configuration key
    Get {
        #[arg(required = true, num_args = 1..=2, value_name = "[INSTANCE] KEY")]
        words: Vec<String>,
        /// Include configuration from profiles
        #[arg(short, long)]
        expanded: bool,
        /// Get an instance property, such as the description, instead of a key
        #[arg(short, long, conflicts_with = "expanded")]
        property: bool,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Set configuration keys of an instance or the server
    Set {
        /// KEY=VALUE... or KEY VALUE; a value of - reads standard input
        #[arg(required = true, value_name = "[INSTANCE] KEY=VALUE")]
        words: Vec<String>,
        /// Set instance properties, such as the description, instead of keys
        #[arg(short, long)]
        property: bool,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Unset an instance or server configuration key
    Unset {
        #[arg(required = true, num_args = 1..=2, value_name = "[INSTANCE] KEY")]
        words: Vec<String>,
        /// Clear an instance property, such as the description
        #[arg(short, long)]
        property: bool,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Print the configuration of an instance or of the server as YAML
    Show {
        instance: Option<String>,
        /// Include configuration from profiles
        #[arg(short, long)]
        expanded: bool,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Edit the configuration of an instance or of the server as YAML
    Edit {
        instance: Option<String>,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Manage devices of an instance
    #[command(subcommand)]
    Device(device::Command),
    /// Manage the image metadata of an instance
    #[command(subcommand)]
    Metadata(metadata::Command),
    /// Manage the file templates of an instance
    #[command(subcommand)]
    Template(metadata::TemplateCommand),
    /// Manage trusted clients
    #[command(subcommand)]
    Trust(trust::Command),
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// Member whose member-specific server keys, such as core.web_address, are used [default: the member handling the
    /// request]
    #[arg(long, value_name = "MEMBER")]
    target: Option<String>,
}

/// Returns the `--target` member of a command. Fails if the command also names an instance.
fn target(command: &Command) -> Result<Option<&str>> {
    let (member, has_instance) = match command {
        Command::Get { words, member, .. } | Command::Unset { words, member, .. } => (member, words.len() == 2),
        // Server keys contain a dot, and instance names do not.
        Command::Set { words, member, .. } => (member, words.first().is_some_and(|word| !word.contains(['.', '=']))),
        Command::Show { instance, member, .. } | Command::Edit { instance, member } => (member, instance.is_some()),
        Command::Device(_) | Command::Metadata(_) | Command::Template(_) | Command::Trust(_) => return Ok(None),
    };
    if has_instance && member.target.is_some() {
        bail!("--target is only for keys of the server: omit it, or move the instance with `basalt move`");
    }
    Ok(member.target.as_deref())
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let command = match command {
        Command::Trust(command) => return trust::run(context, command).await,
        Command::Device(command) => return device::run(context, command, device::DeviceParent::Instance).await,
        Command::Metadata(command) => return metadata::run(context, command).await,
        Command::Template(command) => return metadata::run_template(context, command).await,
        other => other,
    };
    let client = context.client()?.with_target(target(&command)?);
    match command {
        Command::Get { words, property: true, .. } => {
            let (instance, names) = split_instance(&words)?;
            let instance_record =
                client.instance(instance).await.map_err(state::add_name_to_not_found_error(instance))?.value;
            names.iter().try_for_each(|name| property::print(&instance_record, name))
        }
        Command::Set { words, property: true, .. } => {
            let (instance, pairs) = split_instance(&words)?;
            property::set(&client, instance_path(instance), pairs::parse_set_arguments(pairs)?).await
        }
        Command::Unset { words, property: true, .. } => {
            let (instance, names) = split_instance(&words)?;
            let empty_values = names.iter().map(|name| (name.clone(), String::new()));
            property::set(&client, instance_path(instance), empty_values.collect()).await
        }
        Command::Get { words, expanded, property: false, .. } => {
            let config = match &words[..] {
                [instance, _] => {
                    let instance_record =
                        client.instance(instance).await.map_err(state::add_name_to_not_found_error(instance))?.value;
                    if expanded { instance_record.expanded_config } else { instance_record.config }
                }
                _ => client.server().await?.value.config,
            };
            let key = words.last().map_or("", String::as_str);
            output::print_line(config.get(key).map_or("", String::as_str))
        }
        Command::Set { words, property: false, .. } => {
            let (instance, pairs) = parse_instance_and_keys(&words)?;
            modify_config(context, &client, instance, |config| config.extend(pairs)).await
        }
        Command::Unset { words, property: false, .. } => {
            let key = words.last().cloned().unwrap_or_default();
            let instance = (words.len() == 2).then(|| words[0].as_str());
            let was_set = modify_config(context, &client, instance, |config| config.remove(&key).is_some()).await?;
            if was_set { Ok(()) } else { bail!("{key} is not set") }
        }
        Command::Show { instance: Some(name), expanded, .. } => {
            let instance_record =
                client.instance(&name).await.map_err(state::add_name_to_not_found_error(&name))?.value;
            if expanded {
                let expanded_fields = Put {
                    config: Some(instance_record.expanded_config.clone()),
                    devices: Some(instance_record.expanded_devices.clone()),
                    ..writable_fields(instance_record)
                };
                return output::print(&output::to_yaml(&expanded_fields)?);
            }
            output::print(&output::to_yaml(&writable_fields(instance_record))?)
        }
        Command::Show { instance: None, .. } => output::print(&output::to_yaml(&client.server().await?.value.config)?),
        Command::Edit { instance: Some(name), .. } => {
            let tagged_instance = client.instance(&name).await.map_err(state::add_name_to_not_found_error(&name))?;
            let new_value: Put = crate::edit::edit(
                &writable_fields(tagged_instance.value.clone()),
                &tagged_instance.value,
                context.editor.as_deref(),
            )?;
            client.replace_instance(&name, &new_value, tagged_instance.etag.as_deref()).await?;
            report_deferred_keys(context, &client, &tagged_instance.value, new_value.config.as_ref()).await;
            Ok(())
        }
        Command::Edit { instance: None, .. } => {
            let tagged_server = client.server().await?;
            let keys = &tagged_server.value.config;
            let new_value: Map = crate::edit::edit(keys, keys, context.editor.as_deref())?;
            replace_server(context, &client, new_value, tagged_server.etag.as_deref()).await
        }
        Command::Device(_) | Command::Metadata(_) | Command::Template(_) | Command::Trust(_) => {
            unreachable!("handled above")
        }
    }
}

/// Splits the arguments of a command with `--property` into the instance name and the rest. Properties are fields such
/// as the description. The instance is required, because the server has no properties.
fn split_instance(words: &[String]) -> Result<(&str, &[String])> {
    match words {
        [instance, rest @ ..] if !rest.is_empty() => Ok((instance.as_str(), rest)),
        _ => bail!("--property needs the name of an instance"),
    }
}

fn instance_path(instance: &str) -> Path {
    Path::of_collection("instances").segment(instance)
}

/// Applies `change` to the configuration of an instance or of the server. Returns the result of `change`.
async fn modify_config<T>(
    context: &Context,
    client: &Client,
    instance: Option<&str>,
    change: impl Clone + FnOnce(&mut Map) -> T,
) -> Result<T> {
    let Some(name) = instance else {
        return retry_on_conflict(async || {
            let mut tagged_server = client.server().await?;
            let result = change.clone()(&mut tagged_server.value.config);
            replace_server(context, client, tagged_server.value.config, tagged_server.etag.as_deref()).await?;
            Ok(result)
        })
        .await;
    };
    let (old_instance, new_value, result) = retry_on_conflict(async || {
        let Tagged { value: old_instance, etag } =
            client.instance(name).await.map_err(state::add_name_to_not_found_error(name))?;
        let mut new_instance = old_instance.clone();
        let result = change.clone()(&mut new_instance.config);
        let new_value = writable_fields(new_instance);
        client.replace_instance(name, &new_value, etag.as_deref()).await?;
        Ok((old_instance, new_value, result))
    })
    .await?;
    report_deferred_keys(context, client, &old_instance, new_value.config.as_ref()).await;
    Ok(result)
}

/// Prints the changed keys that take effect only at the next start of a running instance.
async fn report_deferred_keys(
    context: &Context,
    client: &Client,
    old_instance: &Instance,
    requested_config: Option<&Map>,
) {
    if context.is_quiet() || !state::is_active(old_instance.status_code) {
        return;
    }
    let empty_config = Map::new();
    let old_config = &old_instance.config;
    let new_config = requested_config.unwrap_or(&empty_config);
    let changed_keys: BTreeSet<&String> =
        old_config.keys().chain(new_config.keys()).filter(|key| old_config.get(*key) != new_config.get(*key)).collect();
    // The key tables are the server's documentation of all configuration keys. The change has already succeeded, so a
    // failure to read them only omits the notes.
    let Ok(key_tables) = reference::read_key_tables(client).await else { return };
    // `boot.*` keys obviously apply to the next start, so they need no note. For the other keys, `liveupdate` says
    // whether a change takes effect while the instance runs.
    let is_deferred = |key: &&String| {
        !key.starts_with("boot.")
            && reference::find(&key_tables, INSTANCE_KEYS, key).is_some_and(|entry| entry.liveupdate == "no")
    };
    for key in changed_keys.into_iter().filter(is_deferred) {
        output::eprint_line(format!("{key} takes effect at the next start of {}", old_instance.name));
    }
}

async fn replace_server(context: &Context, client: &Client, config: Map, etag: Option<&str>) -> Result<()> {
    if let Some(project) = context.explicit_project() {
        bail!("--project does not limit the server's keys: name an instance, or use `basalt project set {project}`");
    }
    let config = config.into_iter().map(|(key, value)| (key, value.into())).collect();
    Ok(client.replace_server(&server::Put { config }, etag).await?)
}

/// Splits `[INSTANCE] KEY=VALUE...` or `[INSTANCE] KEY VALUE`. Server keys contain a dot, and instance names do not.
fn parse_instance_and_keys(words: &[String]) -> Result<(Option<&str>, Map)> {
    match words {
        [key, _] if key.contains('.') && !key.contains('=') => Ok((None, pairs::parse_set_arguments(words)?)),
        [name, rest @ ..] if !name.contains('=') && !rest.is_empty() => {
            Ok((Some(name), pairs::parse_set_arguments(rest)?))
        }
        _ => Ok((None, pairs::parse(words)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_first_word_without_equals_sign_is_an_instance() {
        let both = words("c1 limits.cpu=2 user.a=b=c");
        let (name, map) = parse_instance_and_keys(&both).unwrap();
        assert_eq!((name, map["user.a"].as_str(), map.len()), (Some("c1"), "b=c", 2));
        assert_eq!(parse_instance_and_keys(&words("cluster.max_voters=5")).unwrap().0, None);
        assert_eq!(parse_instance_and_keys(&words("c1 limits.cpu 2")).unwrap().1["limits.cpu"], "2");
        let server = words("cluster.max_voters 5");
        assert_eq!(
            parse_instance_and_keys(&server).unwrap(),
            (None, Map::from([("cluster.max_voters".into(), "5".into())]))
        );
        assert!(parse_instance_and_keys(&words("c1")).is_err());
        assert!(parse_instance_and_keys(&words("c1 limits.cpu")).is_err());
    }
}
