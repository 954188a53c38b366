//! Pure functions that plan changes of the Open vSwitch database from its current tables. An empty plan means that
//! there is nothing to change.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::{BoundPort, Datapath, Error, PORT_TAG, SwitchSettings, find_by_name};
use crate::Error as SessionError;
use crate::ovsdb::op::{Mutation, Mutator, Operation};
use crate::ovsdb::value::{Atom, Datum, Row};
use crate::tables::Tables;

const MAPPINGS_KEY: &str = "ovn-bridge-mappings";

/// A device attached to a bridge as a logical port.
#[derive(Debug)]
pub(super) struct Binding<'a> {
    pub(super) bridge: &'a str,
    pub(super) interface: &'a str,
    /// The name of the logical port in OVN.
    pub(super) iface_id: &'a str,
}

/// Returns the root row of the database: the only row of the table `Open_vSwitch`.
fn root(tables: &Tables) -> Result<(Uuid, &Row), Error> {
    let row = tables.table("Open_vSwitch").iter().next();
    row.map(|(id, row)| (*id, row.as_ref())).ok_or(Error::Uninitialised)
}

fn string_map(datum: Option<&Datum>) -> BTreeMap<String, String> {
    match datum {
        Some(Datum::Map(map)) => {
            map.iter().filter_map(|(k, v)| Some((k.as_str()?.to_owned(), v.as_str()?.to_owned()))).collect()
        }
        Some(Datum::Set(_)) | None => BTreeMap::new(),
    }
}

/// Parses `uplink:bridge,uplink:bridge`.
fn mappings(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split(',').filter_map(|pair| pair.trim().split_once(':'));
    pairs.map(|(uplink, bridge)| (uplink.to_owned(), bridge.to_owned())).collect()
}

/// Reads the host's OVN settings from the root row; `None` if the database has no root row.
pub(super) fn switch_settings(tables: &Tables) -> Option<SwitchSettings> {
    let (_, row) = root(tables).ok()?;
    let external_ids = string_map(row.get("external_ids"));
    let setting = |key: &str| external_ids.get(key).cloned();
    Some(SwitchSettings {
        system_id: setting("system-id"),
        encap_type: setting("ovn-encap-type"),
        encap_ip: setting("ovn-encap-ip"),
        remote: setting("ovn-remote"),
        integration_bridge: setting("ovn-bridge").unwrap_or_else(|| "br-int".to_owned()),
        bridge_mappings: setting(MAPPINGS_KEY).map(|text| mappings(&text)).unwrap_or_default(),
        version: row.get("ovs_version").and_then(Datum::as_str).map(str::to_owned),
        external_ids,
    })
}

/// The ports that Basalt created. Their interfaces have the key `PORT_TAG` in `external_ids`.
pub fn ports(tables: &Tables) -> Vec<BoundPort> {
    bound_ports(tables, |external_ids| external_ids.get(PORT_TAG).is_some())
}

/// The ports bound to one logical port, by Basalt or by other clients.
pub(super) fn ports_of(tables: &Tables, iface_id: &str) -> Vec<BoundPort> {
    bound_ports(tables, |external_ids| external_ids.get("iface-id") == Some(iface_id))
}

fn bound_ports(tables: &Tables, is_selected: impl Fn(&Datum) -> bool) -> Vec<BoundPort> {
    let empty_ids = Datum::empty();
    let mut selected_ports = Vec::new();
    for row in tables.table("Interface").values() {
        let external_ids = row.get("external_ids").unwrap_or(&empty_ids);
        let Some(interface) = row.get("name").and_then(Datum::as_str) else { continue };
        if !is_selected(external_ids) {
            continue;
        }
        let non_empty_text =
            |column: &str| row.get(column).and_then(Datum::as_str).filter(|t| !t.is_empty()).map(str::to_owned);
        let port = find_by_name(tables.table("Port"), interface).map(|(id, _)| id);
        let bridge = port.and_then(|port| bridge_of(tables, port)).and_then(|(_, row)| row.get("name"));
        selected_ports.push(BoundPort {
            bridge: bridge.and_then(Datum::as_str).map(str::to_owned),
            interface: interface.to_owned(),
            iface_id: external_ids
                .get("iface-id")
                .or_else(|| external_ids.get(PORT_TAG))
                .unwrap_or_default()
                .to_owned(),
            // Open vSwitch sets the port number to -1 if it cannot add the interface, and gives the reason in `error`.
            ofport: row.get("ofport").and_then(Datum::as_integer).filter(|n| *n > 0),
            error: non_empty_text("error"),
            is_down: row.get("admin_state").and_then(Datum::as_str) == Some("down"),
            has_flows_installed: external_ids.get("ovn-installed") == Some("true"),
        });
    }
    selected_ports
}

fn bridge_of(tables: &Tables, port: Uuid) -> Option<(Uuid, &Row)> {
    let has_port = |row: &Row| row.get("ports").is_some_and(|ports| ports.uuids().any(|p| p == port));
    tables.table("Bridge").iter().find(|(_, row)| has_port(row)).map(|(id, row)| (*id, row.as_ref()))
}

/// Explains why a port is not up.
pub(super) fn why_not_up(port: Option<&BoundPort>) -> String {
    match port {
        None => "no interface on this host is bound to it".into(),
        Some(BoundPort { error: Some(error), .. }) => error.clone(),
        Some(BoundPort { bridge: None, interface, .. }) => format!("interface {interface} is not on a bridge"),
        Some(BoundPort { ofport: None, interface, .. }) => {
            format!("interface {interface} is not plugged in; is ovs-vswitchd running?")
        }
        Some(port) => format!(
            "ovn-controller has not claimed it; is it running, and is the port in the southbound database? (interface {})",
            port.interface
        ),
    }
}

/// Sets keys in the root row's `external_ids`, and removes the keys whose value is `None`.
pub(super) fn set_external_ids(
    tables: &Tables,
    values: &BTreeMap<String, Option<String>>,
) -> Result<Vec<Operation>, Error> {
    let (id, row) = root(tables)?;
    let current_values = string_map(row.get("external_ids"));
    let changes: BTreeMap<&String, &Option<String>> =
        values.iter().filter(|(key, value)| current_values.get(*key) != value.as_ref()).collect();
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    // `insert` does not overwrite existing keys, so they are deleted first.
    let deletion = Mutation::delete("external_ids", Datum::set(changes.keys().map(|k| k.as_str())));
    let new_pairs = changes.iter().filter_map(|(k, v)| Some((k.as_str(), v.as_deref()?)));
    let insertion = Mutation::insert("external_ids", Datum::map(new_pairs));
    Ok(vec![Operation::mutate("Open_vSwitch", id, vec![deletion, insertion])])
}

/// Maps `uplink` to `bridge` in OVN's bridge mappings, or removes the uplink's mapping if `bridge` is `None`.
pub(super) fn set_mapping(tables: &Tables, uplink: &str, bridge: Option<&str>) -> Result<Vec<Operation>, Error> {
    let (id, row) = root(tables)?;
    let text = row.get("external_ids").and_then(|ids| ids.get(MAPPINGS_KEY)).unwrap_or_default();
    let mut bridges_by_uplink = mappings(text);
    let previous_bridge = match bridge {
        Some(bridge) => bridges_by_uplink.insert(uplink.to_owned(), bridge.to_owned()),
        None => bridges_by_uplink.remove(uplink),
    };
    if previous_bridge.as_deref() == bridge {
        return Ok(Vec::new());
    }
    let text =
        bridges_by_uplink.iter().map(|(uplink, bridge)| format!("{uplink}:{bridge}")).collect::<Vec<_>>().join(",");
    let new_values = BTreeMap::from([(MAPPINGS_KEY.to_owned(), Some(text).filter(|t| !t.is_empty()))]);
    // The new value is derived from the old one, so the transaction must fail if that has changed meanwhile.
    let expected_columns = row.get("external_ids").map(|ids| Row::from([("external_ids".into(), ids.clone())]));
    let mut operations = vec![Operation::require_values("Open_vSwitch", id, expected_columns.unwrap_or_default())];
    operations.extend(set_external_ids(tables, &new_values)?);
    Ok(operations)
}

pub(super) fn ensure_bridge(tables: &Tables, name: &str, datapath: Datapath) -> Result<Vec<Operation>, Error> {
    let (id, _) = root(tables)?;
    if let Some((bridge, row)) = find_by_name(tables.table("Bridge"), name) {
        let current_type = row.get("datapath_type").and_then(Datum::as_str).unwrap_or_default();
        return Ok(if current_type == datapath.as_str() || (current_type.is_empty() && datapath == Datapath::System) {
            Vec::new()
        } else {
            let new_columns = Row::from([("datapath_type".into(), datapath.as_str().into())]);
            vec![Operation::update("Bridge", bridge, new_columns)]
        });
    }
    if find_by_name(tables.table("Port"), name).is_some() {
        return Err(Error::UnmanagedPort { interface: name.to_owned() });
    }
    let interface = Row::from([("name".into(), name.into()), ("type".into(), "internal".into())]);
    let port = Row::from([("name".into(), name.into()), ("interfaces".into(), new_row_reference("interface"))]);
    let bridge = Row::from([
        ("name".into(), name.into()),
        ("datapath_type".into(), datapath.as_str().into()),
        ("ports".into(), new_row_reference("port")),
    ]);
    Ok(vec![
        Operation::insert_named("Interface", "interface", interface),
        Operation::insert_named("Port", "port", port),
        Operation::insert_named("Bridge", "bridge", bridge),
        Operation::mutate("Open_vSwitch", id, vec![Mutation::insert("bridges", new_row_reference("bridge"))]),
    ])
}

pub(super) fn remove_bridge(tables: &Tables, name: &str) -> Result<Vec<Operation>, Error> {
    let (id, _) = root(tables)?;
    let Some((bridge, _)) = find_by_name(tables.table("Bridge"), name) else { return Ok(Vec::new()) };
    // The database deletes the bridge's row once nothing refers to it.
    Ok(vec![Operation::mutate("Open_vSwitch", id, vec![Mutation::delete("bridges", bridge)])])
}

fn new_row_reference(uuid_name: &str) -> Datum {
    Atom::Named(uuid_name.to_owned()).into()
}

pub(super) fn bind(tables: &Tables, binding: &Binding<'_>) -> Result<Vec<Operation>, Error> {
    let (bridge, row) = find_by_name(tables.table("Bridge"), binding.bridge)
        .ok_or_else(|| Error::NoBridge { bridge: binding.bridge.to_owned() })?;
    let mut operations = Vec::new();
    let mut is_bound = false;
    if let Some((port, _)) = find_by_name(tables.table("Port"), binding.interface) {
        let is_on_bridge = row.get("ports").is_some_and(|ports| ports.uuids().any(|p| p == port));
        match bound_logical_port(tables, binding.interface)? {
            Some(iface_id) if is_on_bridge && iface_id == binding.iface_id => is_bound = true,
            Some(_) | None => operations.extend(detach(tables, port)),
        }
    }
    // Another of Basalt's devices with the same logical port is stale and must go: ovn-controller would bind the
    // logical port to both devices alternately.
    for stale_port in
        ports(tables).iter().filter(|p| p.iface_id == binding.iface_id && p.interface != binding.interface)
    {
        if let Some((port, _)) = find_by_name(tables.table("Port"), &stale_port.interface) {
            operations.extend(detach(tables, port));
        }
    }
    if !is_bound {
        let external_ids = Datum::map([("iface-id", binding.iface_id), (PORT_TAG, binding.iface_id)]);
        let interface = Row::from([("name".into(), binding.interface.into()), ("external_ids".into(), external_ids)]);
        let port = Row::from([
            ("name".into(), binding.interface.into()),
            ("interfaces".into(), new_row_reference("interface")),
        ]);
        operations.push(Operation::insert_named("Interface", "interface", interface));
        operations.push(Operation::insert_named("Port", "port", port));
        operations.push(Operation::mutate(
            "Bridge",
            bridge,
            vec![Mutation::insert("ports", new_row_reference("port"))],
        ));
    }
    Ok(operations)
}

pub(super) fn unbind(tables: &Tables, interface: &str) -> Result<Vec<Operation>, Error> {
    let Some((port, _)) = find_by_name(tables.table("Port"), interface) else { return Ok(Vec::new()) };
    bound_logical_port(tables, interface)?;
    Ok(detach(tables, port))
}

/// The logical port that an interface is bound to. Fails if Basalt does not manage the interface.
fn bound_logical_port<'a>(tables: &'a Tables, interface: &str) -> Result<Option<&'a str>, Error> {
    let external_ids = find_by_name(tables.table("Interface"), interface).and_then(|(_, row)| row.get("external_ids"));
    match external_ids.filter(|ids| ids.get(PORT_TAG).is_some()) {
        Some(ids) => Ok(ids.get("iface-id")),
        None => Err(Error::UnmanagedPort { interface: interface.to_owned() }),
    }
}

fn detach(tables: &Tables, port: Uuid) -> Vec<Operation> {
    let bridges = tables.table("Bridge").iter();
    bridges
        .filter(|(_, row)| row.get("ports").is_some_and(|ports| ports.uuids().any(|p| p == port)))
        .map(|(bridge, _)| Operation::mutate("Bridge", *bridge, vec![Mutation::delete("ports", port)]))
        .collect()
}

/// Returns two operations that increment `next_cfg` and read it back. They must be the last of their transaction.
/// ovs-vswitchd copies this sequence number to `cur_cfg` once it has carried out the changes.
pub(super) fn increment_next_cfg(tables: &Tables) -> Result<[Operation; 2], Error> {
    let (id, _) = root(tables)?;
    let increment = Mutation { column: "next_cfg".into(), mutator: Mutator::Add, value: 1.into() };
    Ok([
        Operation::mutate("Open_vSwitch", id, vec![increment]),
        Operation::select("Open_vSwitch", Vec::new(), &["next_cfg"]),
    ])
}

/// Whether another client has just created a row with the same name.
pub(super) fn is_duplicate(error: &SessionError) -> bool {
    error.refusal().is_some_and(|r| r.error == "constraint violation" && r.details.contains("same value"))
}
