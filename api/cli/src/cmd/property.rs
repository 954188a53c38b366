//! The arguments of `get`, `set` and `unset` of all objects: configuration keys, or with `--property` other fields, such
//! as the description.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method, Path};
use basalt_types::Map;
use clap::Args;
use serde::Serialize;
use serde_json::Value;

use crate::{output, pairs};

/// The scalar properties that can be set, for all kinds of objects.
const WRITABLE_PROPERTIES: [&str; 5] = ["architecture", "description", "ephemeral", "expires_at", "failure_domain"];

#[derive(Debug, Args)]
pub(crate) struct Key {
    key: String,
    /// Treat the key as a property, such as the description, instead of a configuration key
    #[arg(short, long)]
    property: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Pairs {
    #[arg(required = true, value_name = "KEY=VALUE")]
    pairs: Vec<String>,
    /// Set properties, such as the description, instead of configuration keys
    #[arg(short, long)]
    property: bool,
}

impl Key {
    /// Prints the configuration key, or with `--property` the field of the object.
    pub(crate) fn print<T: Serialize>(&self, object: &T, config: &Map) -> Result<()> {
        if self.property {
            print(object, &self.key)
        } else {
            output::print_line(config.get(&self.key).map_or("", String::as_str))
        }
    }

    /// Removes the key from a configuration.
    pub(crate) fn remove(&self, config: &mut Map) -> Result<()> {
        config.remove(&self.key).map(drop).with_context(|| format!("{} is not set", self.key))
    }

    /// With `--property`, clears the property of the object at `path` and returns true. Otherwise does nothing.
    pub(crate) async fn unset_if_property(&self, client: &Client, path: Path) -> Result<bool> {
        if self.property {
            set(client, path, Map::from([(self.key.clone(), String::new())])).await?;
        }
        Ok(self.property)
    }
}

impl Pairs {
    /// Returns the configuration keys to set. With `--property`, sets the properties of the object at `path` instead,
    /// and returns `None`.
    pub(crate) async fn keys_or_set_properties(&self, client: &Client, path: Path) -> Result<Option<Map>> {
        let new_values = pairs::parse_set_arguments(&self.pairs)?;
        if !self.property {
            return Ok(Some(new_values));
        }
        set(client, path, new_values).await?;
        Ok(None)
    }
}

/// Prints a property of an object.
pub(crate) fn print<T: Serialize>(object: &T, name: &str) -> Result<()> {
    match serde_json::to_value(object)?.get(name) {
        Some(Value::String(text)) => output::print_line(text),
        Some(other) => output::print_line(other.to_string()),
        None => bail!("there is no property {name:?}"),
    }
}

/// Sets properties of the object at `path`.
pub(crate) async fn set(client: &Client, path: Path, new_values: Map) -> Result<()> {
    let object: Value = client.get(path.clone()).await?;
    Ok(client.submit_and_wait(Method::PATCH, path, Some(&to_patch(&object, new_values)?)).await?)
}

/// Converts the new values to the JSON types that these properties have in `object`.
fn to_patch(object: &Value, new_values: Map) -> Result<serde_json::Map<String, Value>> {
    let mut changes = serde_json::Map::new();
    for (name, text) in new_values {
        let current_value = if WRITABLE_PROPERTIES.contains(&name.as_str()) { object.get(&name) } else { None };
        let value = match current_value {
            None => bail!("{name:?} is not a property that can be set: see `edit`"),
            Some(Value::Bool(_)) => match text.as_str() {
                "true" => Value::Bool(true),
                "false" => Value::Bool(false),
                _ => bail!("{name} must be true or false"),
            },
            Some(_) => Value::String(text),
        };
        changes.insert(name, value);
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn properties_keep_their_type() {
        let object = json!({"name": "c1", "description": "", "ephemeral": false});
        let changed = |name: &str, text: &str| to_patch(&object, Map::from([(name.into(), text.into())])).ok();
        let map = |value: Value| value.as_object().cloned();
        assert_eq!(changed("description", "true"), map(json!({"description": "true"})));
        assert_eq!(changed("ephemeral", "true"), map(json!({"ephemeral": true})));
        assert_eq!(
            [changed("ephemeral", "1"), changed("name", "c2"), changed("failure_domain", "x")],
            [None, None, None]
        );
    }
}
