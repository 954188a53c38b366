//! The index message of LXD's migration protocol, which describes the instance or volume. It has the same content as
//! the configuration in a backup file, as JSON with PascalCase keys.

use basalt_port::PortError;
use basalt_types::backup_file::Config;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Each key's name in a backup file and in the index on the wire.
const KEY_NAMES: [(&str, &str); 5] = [
    ("container", "Container"),
    ("snapshots", "Snapshots"),
    ("pool", "Pool"),
    ("volume", "Volume"),
    ("volume_snapshots", "VolumeSnapshots"),
];
/// Largest index in bytes. Each snapshot takes a few kB.
pub(super) const MAX_SIZE: usize = 16 << 20;

/// The migration target's response to an index.
#[derive(Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Receipt {
    status_code: u16,
    error: String,
    refresh: Option<bool>,
}

impl Default for Receipt {
    fn default() -> Self {
        Receipt { status_code: 200, error: String::new(), refresh: None }
    }
}

impl Receipt {
    /// Serializes a receipt that accepts the index. `refresh` says whether the target updates an existing copy.
    pub(super) fn serialize_acceptance(refresh: bool) -> Vec<u8> {
        // Serializing strings and numbers cannot fail.
        serde_json::to_vec(&Receipt { refresh: Some(refresh), ..Receipt::default() }).unwrap_or_default()
    }

    /// Checks that the other server's receipt accepts the index.
    pub(super) fn check(text: &[u8]) -> Result<(), PortError> {
        let receipt: Receipt = serde_json::from_slice(text).map_err(|error| parse_error(&error))?;
        match receipt.status_code {
            200 => Ok(()),
            _ => Err(PortError::Invalid(format!("the other server refuses it: {}", receipt.error))),
        }
    }
}

pub(super) fn write(config: &Config) -> Result<Vec<u8>, PortError> {
    let internal_error = |error: serde_json::Error| PortError::Internal(error.to_string());
    let mut config_json = serde_json::to_value(config).map_err(internal_error)?;
    let rename_entry = |(backup_key, wire_key): (&str, &str)| {
        let value = config_json.get_mut(backup_key).map(Value::take).unwrap_or_default();
        // LXD and Incus look for snapshots in both `Snapshots` and `VolumeSnapshots`, so a missing list is sent as an
        // empty one.
        let value = if value.is_null() && backup_key.ends_with("snapshots") { json!([]) } else { value };
        (wire_key.to_owned(), value)
    };
    let wire_config: Map<String, Value> = KEY_NAMES.into_iter().map(rename_entry).collect();
    serde_json::to_vec(&json!({"config": wire_config})).map_err(internal_error)
}

/// Parses the index of another server. The caller must validate its content.
pub(super) fn read(text: &[u8]) -> Result<Config, PortError> {
    let mut json: Value = serde_json::from_slice(text).map_err(|error| parse_error(&error))?;
    let mut config = json.get_mut("config").map(Value::take).unwrap_or_default();
    let rename_entry = |(backup_key, wire_key): (&str, &str)| {
        Some((backup_key.to_owned(), without_nulls(config.get_mut(wire_key)?.take())?))
    };
    let backup_config: Map<String, Value> = KEY_NAMES.into_iter().filter_map(rename_entry).collect();
    serde_json::from_value(Value::Object(backup_config)).map_err(|error| parse_error(&error))
}

fn parse_error(error: &serde_json::Error) -> PortError {
    PortError::Invalid(format!("the other server's description of it cannot be parsed: {error}"))
}

/// Removes `null` values recursively. Other servers send them for empty lists and maps, for example.
fn without_nulls(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Object(fields) => {
            let non_null_fields = fields.into_iter().filter_map(|(name, value)| Some((name, without_nulls(value)?)));
            Some(Value::Object(non_null_fields.collect()))
        }
        Value::Array(values) => Some(Value::Array(values.into_iter().filter_map(without_nulls).collect())),
        other => Some(other),
    }
}

#[cfg(test)]
mod tests {
    use basalt_types::{instance, volume};

    use super::*;

    /// From Incus 6.0.4.
    const VOLUME: &str = r#"{"config":{"Container":null,"Snapshots":null,"Pool":null,"Profiles":null,"Volume":{"config":
        {"size":"8MiB"},"description":"","name":"b1","type":"custom","used_by":null,"location":"none","content_type":"block",
        "project":"default","created_at":"2026-12-24T02:33:32.703693292Z"},"VolumeSnapshots":[{"description":"",
        "expires_at":"0001-01-01T00:00:00Z","name":"vs1","config":{"size":"0"},"content_type":"filesystem",
        "created_at":"2026-12-24T02:33:32.614337727Z"}],"Bucket":null,"BucketKeys":null}}"#;
    /// From LXD 5.0.2, without most of its keys.
    const CONTAINER: &str = r#"{"config":{"Container":{"architecture":"x86_64","config":{"user.a":"b",
        "volatile.last_state.idmap":"[]"},"devices":{},"ephemeral":false,"profiles":["default"],"stateful":false,
        "description":"","created_at":"2026-12-24T02:33:33.023651986Z","expanded_config":null,"expanded_devices":{"root":
        {"path":"/","pool":"default","type":"disk"}},"name":"c1","status":"Stopped","status_code":102,
        "last_used_at":"1970-01-01T00:00:00Z","location":"none","type":"container","project":"default"},"Snapshots":[],
        "Pool":{"config":{"source":"/x"},"description":"","name":"default","driver":"dir","used_by":null,
        "status":"Created","locations":["none"]},"Profiles":[],"Volume":null,"VolumeSnapshots":[]}}"#;

    #[test]
    fn other_servers_are_understood() {
        let config = read(VOLUME.as_bytes()).unwrap();
        let volume = config.volume.unwrap();
        assert_eq!((volume.name.as_str(), volume.config["size"].as_str()), ("b1", "8MiB"));
        assert_eq!((config.volume_snapshots[0].name.as_str(), config.container), ("vs1", None));
        let container = read(CONTAINER.as_bytes()).unwrap().container.unwrap();
        assert_eq!((container.name.as_str(), container.profiles.len()), ("c1", 1));
        for bad in ["", "[]", r#"{"config":{"Container":5}}"#] {
            let config = read(bad.as_bytes());
            assert!(config.is_err() || config.unwrap() == Config::default(), "{bad}");
        }
    }

    #[test]
    fn what_is_written_can_be_read() {
        let container = instance::Instance { name: "c1".into(), ..instance::Instance::default() };
        let snapshots = vec![instance::Snapshot { name: "s1".into(), ..instance::Snapshot::default() }];
        let volume_snapshots = vec![volume::Snapshot { name: "s1".into(), ..volume::Snapshot::default() }];
        let config = Config { container: Some(container), snapshots, volume_snapshots, ..Config::default() };
        let text = write(&config).unwrap();
        assert_eq!(read(&text).unwrap(), config);
        let empty: Value = serde_json::from_slice(&write(&Config::default()).unwrap()).unwrap();
        assert_eq!(empty["config"]["VolumeSnapshots"], json!([]));
    }

    #[test]
    fn a_receipt_may_be_a_refusal() {
        assert_eq!(Receipt::serialize_acceptance(true), br#"{"StatusCode":200,"Error":"","Refresh":true}"#);
        Receipt::check(br#"{"StatusCode":200,"Error":"","Refresh":false}"#).unwrap();
        let refused = Receipt::check(br#"{"StatusCode":400,"Error":"no room","Refresh":null}"#).unwrap_err();
        assert!(refused.to_string().contains("no room"));
    }
}
