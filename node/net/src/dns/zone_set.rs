//! The zones that the DNS server serves, encoded and with their serials. The set is rebuilt whenever anything changes.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use basalt_model::network::zone::content::{ObservedAddresses, ResourceRecord, content};
use basalt_model::network::zone::{self, ZonePeer};
use basalt_model::{StateView, ZoneName};
use domain::base::ToName;
use domain::tsig::{Algorithm, Key, KeyName};

use super::wire::{self, WireRecord};

/// The accepted TSIG algorithms. SHA-1 is left out: no current name server needs it.
const ALGORITHMS: [Algorithm; 3] = [Algorithm::Sha256, Algorithm::Sha384, Algorithm::Sha512];

/// TSIG keys by name and algorithm, which is how a signature refers to its key.
pub(super) type Keys = HashMap<(KeyName, Algorithm), Key>;

/// A name server that may transfer a zone.
#[derive(Debug)]
struct Peer {
    address: Option<IpAddr>,
    key: Option<KeyName>,
}

/// One zone, encoded and ready to send.
#[derive(Debug)]
pub(super) struct ServedZone {
    pub(super) soa: WireRecord,
    /// All records but the SOA.
    pub(super) records: Vec<WireRecord>,
    peers: Vec<Peer>,
}

impl ServedZone {
    /// Whether `client`, which signed with `key` (or did not sign), may transfer the zone.
    pub(super) fn allows(&self, client: IpAddr, key: Option<&KeyName>) -> bool {
        self.peers.iter().any(|peer| {
            let address_matches = peer.address.is_none_or(|address| address.to_canonical() == client.to_canonical());
            let key_matches = peer.key.as_ref().is_none_or(|required_key| key == Some(required_key));
            address_matches && key_matches && (peer.address.is_some() || peer.key.is_some())
        })
    }
}

/// All zones at one version of the state.
#[derive(Debug, Default)]
pub struct ZoneSet {
    zones: BTreeMap<String, Arc<ServedZone>>,
    pub(super) keys: Keys,
}

impl ZoneSet {
    /// Encodes every zone, with serials that continue from earlier sets. `observed_addresses` are those seen on the
    /// interfaces of running guests.
    pub fn build(view: &StateView, observed_addresses: &ObservedAddresses, serials: &mut Serials) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::build_at(view, observed_addresses, serials, now.as_secs())
    }

    /// Like [`ZoneSet::build`], with the current time given in seconds since 1970.
    pub(super) fn build_at(
        view: &StateView,
        observed_addresses: &ObservedAddresses,
        serials: &mut Serials,
        now: u64,
    ) -> Self {
        serials.0.retain(|name, _| view.zones.contains_key(name));
        let mut set = ZoneSet::default();
        for zone in view.zones.values() {
            let records = content(view, zone, observed_addresses);
            let encoded_records: Vec<WireRecord> = records.iter().filter_map(wire::encode).collect();
            let serial = serials.update_serial(zone, records, now);
            let Some(soa) = wire::soa(zone, serial) else { continue };
            let peers =
                zone.peers().into_iter().filter_map(|(name, peer)| set.register_peer(zone, &name, peer)).collect();
            set.zones.insert(zone.name.to_string(), Arc::new(ServedZone { soa, records: encoded_records, peers }));
        }
        set
    }

    /// Registers a peer's key. Returns `None` if the key is invalid, so that the peer cannot transfer the zone.
    fn register_peer(&mut self, zone: &zone::Zone, name: &str, peer: ZonePeer) -> Option<Peer> {
        let Some(secret) = peer.key else { return Some(Peer { address: peer.address, key: None }) };
        let key = key_name(&format!("{}_{name}", zone.name))?;
        for algorithm in ALGORITHMS {
            // Signatures are neither accepted nor sent in truncated form.
            let min_mac_length = None;
            let signing_length = None;
            let tsig_key = Key::new(algorithm, &secret, key.clone(), min_mac_length, signing_length).ok()?;
            self.keys.insert((key.clone(), algorithm), tsig_key);
        }
        Some(Peer { address: peer.address, key: Some(key) })
    }

    /// Looks up a zone by its name, in lower case and without the trailing dot.
    pub(super) fn zone(&self, name: &str) -> Option<&Arc<ServedZone>> {
        self.zones.get(name)
    }
}

/// Parses the name of a TSIG key, in lower case, because DNS compares names case-insensitively.
fn key_name(text: &str) -> Option<KeyName> {
    wire::parse_name(&text.to_ascii_lowercase())?.try_to_name().ok()
}

/// For each zone: its serial, and the content that the serial stands for (the name servers in order, and the other
/// records).
///
/// A serial is the time of the last change, in seconds since 1970. Unlike a counter in memory, it therefore keeps
/// growing after a restart of the member, and when a secondary name server switches to another member.
#[derive(Debug, Default)]
pub struct Serials(BTreeMap<ZoneName, (u32, Vec<String>, Vec<ResourceRecord>)>);

impl Serials {
    fn update_serial(&mut self, zone: &zone::Zone, records: Vec<ResourceRecord>, now: u64) -> u32 {
        // Serials wrap around (RFC 1982), and so do seconds truncated to 32 bits.
        #[allow(clippy::cast_possible_truncation, reason = "truncation is intended")]
        let now = now as u32;
        let servers = zone.nameservers();
        let serial = match self.0.get(&zone.name) {
            Some((serial, old_servers, old_records)) if (old_servers, old_records) == (&servers, &records) => {
                return *serial;
            }
            Some((serial, ..)) if !is_later_serial(now, *serial) => serial.wrapping_add(1),
            Some(_) | None => now,
        };
        self.0.insert(zone.name.clone(), (serial, servers, records));
        serial
    }
}

/// Whether `serial` comes after `other_serial` (RFC 1982, 3.2).
fn is_later_serial(serial: u32, other_serial: u32) -> bool {
    serial != other_serial && serial.wrapping_sub(other_serial) < 1 << 31
}
