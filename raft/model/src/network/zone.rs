//! Network zones: DNS names for addresses on networks. A zone is transferred as a whole (AXFR) to the name servers that
//! are configured as its peers; these answer public queries.
//!
//! A network names the zones that publish it: `dns.zone.forward` (at most one per project, as each shows only the
//! instances of its own project), `dns.zone.reverse.ipv4` and `dns.zone.reverse.ipv6` (addresses of all projects).

pub mod content;
pub mod entry;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Network;
use crate::keys::{self, InvalidKey, Key, bridge};
use crate::{ClusterState, Generation, ProjectName, RecordName, ZoneName};
use entry::{Data, Entry};

/// Project key that enables a project's own zones.
pub const OWN_ZONES_KEY: Key<bool> = keys::project::FEATURES_NETWORKS_ZONES;
/// Network keys that name zones.
pub const FORWARD_KEY: &str = bridge::DNS_ZONE_FORWARD.name();
pub const REVERSE4_KEY: &str = bridge::DNS_ZONE_REVERSE_IPV4.name();
pub const REVERSE6_KEY: &str = bridge::DNS_ZONE_REVERSE_IPV6.name();
/// Maximum length of a DNS name (RFC 1035, 2.3.4), as text without the trailing dot.
const MAX_NAME_LENGTH: usize = 253;

/// The DNS resource records (entries) that users have added to a zone under one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub name: RecordName,
    pub description: String,
    /// Only `user.*` keys are allowed.
    pub config: BTreeMap<String, String>,
    pub entries: Vec<Entry>,
    pub generation: Generation,
}

/// One zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    pub name: ZoneName,
    /// The project whose instances the zone publishes.
    pub project: ProjectName,
    pub description: String,
    /// Keys of [`keys::zone`].
    pub config: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub records: BTreeMap<RecordName, Record>,
    pub generation: Generation,
}

/// A client that may transfer the zone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ZonePeer {
    /// Source address of its requests; `None` for any.
    pub address: Option<IpAddr>,
    /// Decoded secret of the TSIG key that signs its requests (RFC 8945). The key's name is the zone's name, an
    /// underscore, the peer's name and a trailing dot.
    pub key: Option<Vec<u8>>,
}

impl Zone {
    /// Returns a new zone without configuration or records.
    pub fn new(name: ZoneName, project: ProjectName) -> Self {
        let description = String::new();
        let config = BTreeMap::new();
        let records = BTreeMap::new();
        Zone { name, project, description, config, records, generation: Generation(1) }
    }

    /// Returns the peers that may transfer the zone, by name. A peer with neither address nor key is omitted.
    pub fn peers(&self) -> BTreeMap<String, ZonePeer> {
        let mut peers: BTreeMap<String, ZonePeer> = BTreeMap::new();
        for (key, value) in self.config.iter().filter(|(_, value)| !value.is_empty()) {
            match parse_peer_key(key) {
                Some((name, PeerField::Address)) => peers.entry(name.into()).or_default().address = value.parse().ok(),
                Some((name, PeerField::Key)) => peers.entry(name.into()).or_default().key = entry::decode_base64(value),
                None => {}
            }
        }
        peers
    }

    /// Returns the zone's name servers, without trailing dots.
    pub fn nameservers(&self) -> Vec<String> {
        let text = keys::zone::DNS_NAMESERVERS.text(&self.config).unwrap_or_default();
        let names = text.split(',').map(|name| name.trim().trim_end_matches('.')).filter(|name| !name.is_empty());
        names.map(str::to_owned).collect()
    }

    /// Whether the zone includes subnets whose outgoing traffic is translated (NAT).
    pub fn publishes_nat(&self) -> bool {
        keys::zone::NETWORK_NAT.of(&self.config)
    }
}

/// Settings of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerField {
    Address,
    Key,
}

/// Splits a key `peers.NAME.address` or `peers.NAME.key` into peer name and setting.
pub fn parse_peer_key(key: &str) -> Option<(&str, PeerField)> {
    // `PEERS` is the key pattern `peers.*`, and the wildcard part is the text that the `*` matches.
    let (name, field) = keys::zone::PEERS.wildcard_part(key)?.rsplit_once('.')?;
    let is_name_character = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    let field = match field {
        "address" => PeerField::Address,
        "key" => PeerField::Key,
        _ => return None,
    };
    (!name.is_empty() && name.len() <= 63 && name.bytes().all(is_name_character)).then_some((name, field))
}

/// Validates a zone and its records at the feature level `level`, without regard to other objects. An error names the
/// invalid key or field.
pub fn check(zone: &Zone, level: u32) -> Result<(), InvalidKey> {
    let key_error = |key: &str, why: String| InvalidKey { key: key.into(), why };
    if let Err(errors) = keys::validate(keys::zone::TABLE, &zone.config, level)
        && let Some(first_error) = errors.into_iter().next()
    {
        return Err(key_error(&format!("config.{}", first_error.key), first_error.why));
    }
    for (key, value) in
        zone.config.iter().filter(|(key, value)| keys::zone::PEERS.wildcard_part(key).is_some() && !value.is_empty())
    {
        let result = match parse_peer_key(key) {
            None => Err("is neither peers.NAME.address nor peers.NAME.key".to_owned()),
            Some((_, PeerField::Address)) => {
                value.parse::<IpAddr>().map(drop).map_err(|_| format!("{value:?} is not an address"))
            }
            // Leave the secret out of the message, which is logged and sent to the client.
            Some((name, PeerField::Key)) => match entry::decode_base64(value) {
                Some(secret) if !secret.is_empty() => check_name_length(zone, &format!("{}_{name}", zone.name)),
                Some(_) | None => Err("is not a secret in base64".to_owned()),
            },
        };
        result.map_err(|why| key_error(&format!("config.{key}"), why))?;
    }
    zone.records.values().try_for_each(|record| check_record(zone, record, level))
}

/// Checks the limits of the DNS: the length of the whole name, and 63 characters per label.
fn check_name_length(zone: &Zone, name: &str) -> Result<(), String> {
    if name.len() <= MAX_NAME_LENGTH && name.split('.').all(|label| label.len() <= 63) {
        Ok(())
    } else {
        Err(format!("{name:?} is too long for the DNS; the zone is {}", zone.name))
    }
}

fn check_record(zone: &Zone, record: &Record, level: u32) -> Result<(), InvalidKey> {
    let key_error = |key: &str, why: String| InvalidKey { key: key.into(), why };
    check_name_length(zone, &format!("{}.{}", record.name, zone.name)).map_err(|why| key_error("name", why))?;
    if let Err(errors) = keys::validate(keys::zone_record::TABLE, &record.config, level)
        && let Some(first_error) = errors.into_iter().next()
    {
        return Err(key_error(&format!("config.{}", first_error.key), first_error.why));
    }
    let mut unique_entries = BTreeSet::new();
    for (index, entry) in record.entries.iter().enumerate() {
        let field_path = |name: &str| format!("entries[{index}].{name}");
        let data = entry.data().map_err(|e| key_error(&field_path(&e.key), e.why))?;
        if !unique_entries.insert((entry.kind.to_ascii_uppercase(), entry.value.clone())) {
            return Err(key_error(&field_path("value"), format!("{} {:?} is there twice", entry.kind, entry.value)));
        }
        // A host name in the entry's data that has no trailing dot is relative to the zone. `@` is the zone itself.
        if let Some(host) = data.host().filter(|host| *host != "@" && !host.ends_with('.')) {
            check_name_length(zone, &format!("{host}.{}", zone.name))
                .map_err(|why| key_error(&field_path("value"), why))?;
        }
        // RFC 1034, 3.6.2: a CNAME is the only record of its name.
        if matches!(data, Data::Cname(_)) && (record.entries.len() > 1 || record.name.as_str() == "@") {
            return Err(key_error(
                &field_path("type"),
                "CNAME must be the only entry of a name, and not of the zone itself".into(),
            ));
        }
    }
    Ok(())
}

/// Whether the network names any zone.
pub fn has_zones(network: &Network) -> bool {
    [FORWARD_KEY, REVERSE4_KEY, REVERSE6_KEY].into_iter().any(|key| network.config.contains_key(key))
}

impl Network {
    /// Returns the zones that publish the names on this network.
    pub fn forward_zones(&self) -> Vec<ZoneName> {
        let names = self.config_value(FORWARD_KEY).unwrap_or_default().split(',').map(str::trim);
        names.filter_map(|name| ZoneName::new(name).ok()).collect()
    }

    /// Returns the zone that publishes the network's addresses of one family.
    pub fn reverse_zone(&self, is_ipv4: bool) -> Option<ZoneName> {
        ZoneName::new(self.config_value(if is_ipv4 { REVERSE4_KEY } else { REVERSE6_KEY })?.trim()).ok()
    }
}

impl ClusterState {
    /// Returns the project whose zones `project` uses: itself or the default project.
    pub fn zone_project(&self, project: &ProjectName) -> ProjectName {
        match self.projects.get(project) {
            Some(project_record) if OWN_ZONES_KEY.of(&project_record.config) => project.clone(),
            Some(_) | None => ProjectName::default_project(),
        }
    }

    /// Returns the URLs of the networks that use a zone.
    pub fn urls_of_networks_using_zone(&self, zone: &ZoneName) -> Vec<String> {
        let uses_zone = |network: &&Network| {
            let reverse_zones = [true, false].into_iter().filter_map(|is_ipv4| network.reverse_zone(is_ipv4));
            network.forward_zones().into_iter().chain(reverse_zones).any(|name| name == *zone)
        };
        self.networks
            .values()
            .filter(uses_zone)
            .map(|n| format!("/1.0/networks/{}{}", n.name, n.project.query_suffix()))
            .collect()
    }
}

#[cfg(test)]
mod tests;
