//! The guest agent's reports about its VM, as it sends them. Fields that an agent omits, or sets to null, are empty.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The guest agent's name and version, and the version of the guest's kernel.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Server {
    /// `incus-agent` or `lxd-agent`.
    pub name: String,
    pub version: String,
    /// Version of the guest's kernel.
    pub kernel_version: String,
}

impl<'de> Deserialize<'de> for Server {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Wire {
            environment: Environment,
        }
        #[derive(Deserialize)]
        struct Environment {
            server: String,
            server_version: String,
            kernel_version: String,
        }
        let Environment { server, server_version, kernel_version } = Wire::deserialize(deserializer)?.environment;
        Ok(Self { name: server, version: server_version, kernel_version })
    }
}

/// Resource usage and interfaces of the guest.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct State {
    pub cpu: Cpu,
    pub memory: Memory,
    /// The network interfaces, by their names in the guest.
    #[serde(deserialize_with = "or_empty")]
    pub network: BTreeMap<String, Interface>,
    pub processes: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Cpu {
    /// CPU time used, in nanoseconds; negative when the guest does not know.
    pub usage: i64,
}

/// Memory usage in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Memory {
    pub usage: i64,
    pub usage_peak: i64,
    pub total: i64,
    pub swap_usage: i64,
    pub swap_usage_peak: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Interface {
    #[serde(deserialize_with = "or_empty")]
    pub addresses: Vec<Address>,
    pub counters: Counters,
    /// MAC address, by which the host recognises the interface.
    pub hwaddr: String,
    pub mtu: i64,
    /// `up` or `down`.
    pub state: String,
    /// `broadcast`, `loopback` and the like.
    #[serde(rename = "type")]
    pub kind: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Address {
    /// `inet` or `inet6`.
    pub family: String,
    pub address: String,
    /// Prefix length.
    pub netmask: String,
    /// `local`, `link` or `global`.
    pub scope: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Counters {
    pub bytes_received: i64,
    pub bytes_sent: i64,
    pub packets_received: i64,
    pub packets_sent: i64,
    pub errors_received: i64,
    pub errors_sent: i64,
    pub packets_dropped_outbound: i64,
    pub packets_dropped_inbound: i64,
}

/// The metrics that the guest agent measures in the guest.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct Metrics {
    #[serde(rename = "cpu_seconds_total", deserialize_with = "list_or_map")]
    pub cpus: Vec<CpuSeconds>,
    #[serde(deserialize_with = "list_or_map")]
    pub disk: Vec<Disk>,
    #[serde(deserialize_with = "list_or_map")]
    pub filesystem: Vec<FileSystem>,
    /// Amounts of memory in bytes, by the name of their metric, such as `memory_cached_bytes`.
    #[serde(deserialize_with = "or_empty")]
    pub memory: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct CpuSeconds {
    /// The name of the CPU, such as `cpu0`.
    #[serde(alias = "device")]
    pub cpu: String,
    /// The seconds spent in each CPU mode, by the name of their metric, such as `cpu_seconds_user`.
    #[serde(flatten)]
    pub seconds: BTreeMap<String, f64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Disk {
    pub device: String,
    pub disk_read_bytes: u64,
    pub disk_reads_completed: u64,
    pub disk_written_bytes: u64,
    pub disk_writes_completed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct FileSystem {
    pub device: String,
    pub fstype: String,
    pub mountpoint: String,
    pub filesystem_avail_bytes: u64,
    pub filesystem_free_bytes: u64,
    pub filesystem_size_bytes: u64,
}

fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Deserializes the CPUs, disks or file systems. `incus-agent` sends a list whose items contain their names.
/// `lxd-agent` sends a map whose keys are the names, which become the items' `device` fields.
fn list_or_map<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let add_name = |(name, mut item): (String, Value)| {
        if let Some(fields) = item.as_object_mut() {
            fields.insert("device".to_owned(), name.into());
        }
        item
    };
    let list = match Value::deserialize(deserializer)? {
        Value::Object(map) => map.into_iter().map(add_name).collect(),
        value => value,
    };
    or_empty(list).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fields_are_empty() {
        let state = r#"{"status":"","disk":null,"memory":{"usage":5,"total":9},"pid":1,"processes":12,"cpu":{"usage":-1},
            "network":{"lo":{"addresses":null,"counters":{"bytes_sent":7},"type":"loopback","new":1}}}"#;
        let state: State = serde_json::from_str(state).unwrap();
        assert_eq!((state.processes, state.memory.total, state.cpu.usage), (12, 9, -1));
        assert_eq!(state.network["lo"].counters.bytes_sent, 7);
        assert_eq!(serde_json::from_str::<State>(r#"{"network":null}"#).unwrap(), State::default());
    }

    #[test]
    fn name_and_version_are_parsed() {
        let server = r#"{"api_version":"1.0","environment":{"server":"lxd-agent","server_version":"5.0.2",
            "kernel_version":"6.1.0","addresses":null}}"#;
        let server: Server = serde_json::from_str(server).unwrap();
        assert_eq!((server.name.as_str(), server.version.as_str()), ("lxd-agent", "5.0.2"));
    }
}
