//! Configuration of the cluster, and of this member.

pub mod address;
pub mod warning;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use basalt_model::command::ClusterCommand;
use basalt_model::exposed_keys::CERTIFICATE_KEYS;
use basalt_model::{ClusterState, Command, keys, pem};
use basalt_types::Map;
use basalt_types::server::Put;
use serde_json::Value;

use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Outcome};
use crate::{bootstrap, etag, spec};

/// Keys that clients set in the server configuration, like the cluster's keys, but whose values are per member.
const MEMBER_KEYS: [&str; 3] = [
    keys::member::CORE_DNS_ADDRESS.name(),
    keys::member::CORE_METRICS_ADDRESS.name(),
    keys::member::CORE_WEB_ADDRESS.name(),
];

/// Returns the configuration as clients see it: the cluster-wide settings, this member's own settings, and its API
/// address. Private keys are removed from values that hold certificates.
pub fn visible_config(call: &Call) -> Map {
    let mut config = call.view.config.clone();
    for key in CERTIFICATE_KEYS {
        if let Some(value) = config.get_mut(key) {
            *value = pem::without_private_keys(value);
        }
    }
    let api_address = address::local_api_address(call);
    if !api_address.is_empty() {
        config.insert(address::HTTPS_ADDRESS_KEY.into(), api_address);
    }
    if let Some(local_member) = call.view.members.get(&call.local_member_id()) {
        let member_keys = local_member.config.iter().filter(|(key, _)| MEMBER_KEYS.contains(&key.as_str()));
        config.extend(member_keys.map(|(key, value)| (key.clone(), value.clone())));
    }
    config
}

/// Stores the cluster-wide keys of a request. Returns the changes that concern only this member, for the caller to
/// store: its member-specific keys, and its new API address. With `replaces_all`, keys that the request omits are
/// unset.
pub async fn set_config(call: &mut Call, body: Put, replaces_all: bool) -> Result<(Map, Option<SocketAddr>), Error> {
    let current_config = visible_config(call);
    call.check_etag(|| etag::of(&current_config))?;
    let mut requested_config = Map::new();
    for (key, value) in body.config {
        requested_config.insert(key.clone(), scalar_to_text(&key, value)?);
    }
    spec::unsupported::check_server_keys(&requested_config)?;
    keep_only_certificates(&mut requested_config, &current_config, &call.view.config)?;
    let mut new_address = address::take_new_address(call, &mut requested_config)?;
    if !call.view.is_initialised() {
        bootstrap::create_cluster(&call.service, new_address.take()).await?;
        call.refresh_with_quorum().await?;
    }
    let member_changes = take_member_keys(&call.view, &mut requested_config, &current_config, replaces_all)?;
    address::check_listeners(&member_changes, &current_config)?;
    spec::check_changed_config(&call.view, keys::cluster::TABLE, &requested_config, &call.view.config)?;
    let mut changes: BTreeMap<String, Option<String>> =
        requested_config.into_iter().map(|(key, value)| (key, Some(value).filter(|v| !v.is_empty()))).collect();
    if replaces_all {
        for key in call.view.config.keys() {
            changes.entry(key.clone()).or_insert(None);
        }
    }
    let expected_generation = Some(call.view.config_generation);
    call.propose(Command::Cluster(ClusterCommand::SetConfig { changes, expected_generation })).await?;
    Ok((member_changes, new_address))
}

/// Removes private keys from the values in `requested_config` that are certificates.
fn keep_only_certificates(requested_config: &mut Map, visible_config: &Map, stored_config: &Map) -> Result<(), Error> {
    for key in CERTIFICATE_KEYS {
        let Some(value) = requested_config.get_mut(key).filter(|value| !value.is_empty()) else { continue };
        if let Some(stored_value) = stored_config.get(key)
            && visible_config.get(key) == Some(&*value)
        {
            // The client sent the value back unchanged, so keep the stored value. A value that an earlier release has
            // stored may contain a private key. Completing the cluster's upgrade removes that key and raises a warning.
            value.clone_from(stored_value);
            continue;
        }
        *value = pem::certificates(value);
        if value.is_empty() {
            return Err(Error::invalid(format!("config.{key}"), "must be a certificate in PEM format"));
        }
    }
    Ok(())
}

/// Completes [`set_config`] once the keys of this member are stored.
pub async fn finish_config_update(call: &Call, new_address: Option<SocketAddr>) -> Outcome {
    if let Some(address) = new_address {
        address::announce(call, address).await?;
    }
    call.publish_event("config-updated", "/1.0".into(), None);
    outcome::done()
}

/// Removes this member's own keys from `requested_config` and returns those that change; an empty value unsets a key.
fn take_member_keys(
    view: &ClusterState,
    requested_config: &mut Map,
    current_config: &Map,
    replaces_all: bool,
) -> Result<Map, Error> {
    let mut member_changes = Map::new();
    for key in MEMBER_KEYS {
        let value = requested_config.remove(key).or_else(|| replaces_all.then(String::new));
        member_changes.extend(value.map(|value| (key.to_owned(), value)));
    }
    member_changes.retain(|key, value| current_config.get(key).map_or("", String::as_str) != value.as_str());
    spec::check_config(view, keys::member::TABLE, &member_changes)?;
    Ok(member_changes)
}

/// Converts a value to text: LXD clients may send numbers and booleans here.
fn scalar_to_text(key: &str, value: Value) -> Result<String, Error> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(String::new()),
        Value::Bool(flag) => Ok(flag.to_string()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Array(_) | Value::Object(_) => Err(Error::invalid(format!("config.{key}"), "must be a string")),
    }
}
