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

/// Keys that are set here and have their own values on each member.
const MEMBER_KEYS: [&str; 3] = [
    keys::member::CORE_DNS_ADDRESS.name(),
    keys::member::CORE_METRICS_ADDRESS.name(),
    keys::member::CORE_WEB_ADDRESS.name(),
];

pub fn shown_config(call: &Call) -> Map {
    let mut config = call.view.config.clone();
    for key in CERTIFICATE_KEYS {
        if let Some(value) = config.get_mut(key) {
            *value = pem::without_private_keys(value);
        }
    }
    let at = address::of(call);
    if !at.is_empty() {
        config.insert(address::KEY.into(), at);
    }
    if let Some(me) = call.view.members.get(&call.me()) {
        let own = me.config.iter().filter(|(key, _)| MEMBER_KEYS.contains(&key.as_str()));
        config.extend(own.map(|(key, value)| (key.clone(), value.clone())));
    }
    config
}

/// Stores the keys of the cluster. Returns the changes that concern only this member: its own keys, and its new address.
pub async fn set_config(call: &mut Call, body: Put, replace: bool) -> Result<(Map, Option<SocketAddr>), Error> {
    let shown = shown_config(call);
    call.check_tag(|| etag::of(&shown))?;
    let mut wanted = Map::new();
    for (key, value) in body.config {
        wanted.insert(key.clone(), scalar(&key, value)?);
    }
    spec::unsupported::server(&wanted)?;
    keep_only_certificates(&mut wanted, &shown, &call.view.config)?;
    let mut moved = address::take(call, &mut wanted)?;
    if !call.view.initialised() {
        bootstrap::begin(&call.service, moved.take()).await?;
        call.confirm().await?;
    }
    let own = own_keys(&call.view, &mut wanted, &shown, replace)?;
    address::check_listeners(&own, &shown)?;
    spec::check_new(&call.view, keys::cluster::TABLE, &wanted, &call.view.config)?;
    let mut set: BTreeMap<String, Option<String>> =
        wanted.into_iter().map(|(key, value)| (key, Some(value).filter(|v| !v.is_empty()))).collect();
    if replace {
        for key in call.view.config.keys() {
            set.entry(key.clone()).or_insert(None);
        }
    }
    let expect = Some(call.view.config_generation);
    call.propose(Command::Cluster(ClusterCommand::SetConfig { set, expect })).await?;
    Ok((own, moved))
}

/// Removes private keys from the values in `wanted` that are certificates.
fn keep_only_certificates(wanted: &mut Map, shown: &Map, stored: &Map) -> Result<(), Error> {
    for key in CERTIFICATE_KEYS {
        let Some(value) = wanted.get_mut(key).filter(|value| !value.is_empty()) else { continue };
        if let Some(stored) = stored.get(key)
            && shown.get(key) == Some(&*value)
        {
            // Keep the stored value. A private key in it is removed at the end of the upgrade, which also raises the
            // warning.
            value.clone_from(stored);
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
pub async fn complete(call: &Call, moved: Option<SocketAddr>) -> Outcome {
    if let Some(address) = moved {
        address::announce(call, address).await?;
    }
    call.publish_event("config-updated", "/1.0".into(), None);
    outcome::done()
}

/// Removes this member's own keys from `wanted` and returns those that change; an empty value unsets a key.
fn own_keys(view: &ClusterState, wanted: &mut Map, shown: &Map, replace: bool) -> Result<Map, Error> {
    let mut own = Map::new();
    for key in MEMBER_KEYS {
        let value = wanted.remove(key).or_else(|| replace.then(String::new));
        own.extend(value.map(|value| (key.to_owned(), value)));
    }
    own.retain(|key, value| shown.get(key).map_or("", String::as_str) != value.as_str());
    spec::check(view, keys::member::TABLE, &own)?;
    Ok(own)
}

/// Converts a value to text: LXD clients may send numbers and booleans here.
fn scalar(key: &str, value: Value) -> Result<String, Error> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(String::new()),
        Value::Bool(on) => Ok(on.to_string()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Array(_) | Value::Object(_) => Err(Error::invalid(format!("config.{key}"), "must be a string")),
    }
}
