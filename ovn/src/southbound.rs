//! Reads the state of a network from the southbound database: its chassis, and where its ports are bound.
//!
//! The names of a network's rows begin with the network's prefix, such as `basalt-net7`.
//!
//! ```text
//!  bindings(basalt-net7) --query 1--> its datapaths, chassis, encapsulations, progress of northd
//!                        --query 2--> the ports of those datapaths
//!  backend_health(basalt-net7, addresses) --> results of health checks on backends
//! ```
//! **Nothing is monitored.** Requests are rare and can come to any member, and in an OVN deployment with many hosts
//! this database is the bottleneck. Receiving updates for every port of every host would cost both sides more than two
//! queries do. The connection stays open as long as a clone of [`Southbound`] exists.
//!
//! **Failure.** Each call returns within [`TIMEOUT`], or fails with the connection error of each server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use uuid::Uuid;

use crate::Error;
use crate::ovsdb::op::{Condition, OpResult, Operation};
use crate::ovsdb::schema::Schema;
use crate::ovsdb::value::{Datum, Name, Row};
use crate::session::{Remote, Session, SessionOptions, Tls};

const DATABASE: &str = "OVN_Southbound";
/// Time limit for connecting, and for each query.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The names of a network's datapaths, without the network's prefix: its router, and its internal and external switch.
const DATAPATHS: [&str; 3] = ["lr", "ls-int", "ls-ext"];
/// Columns to read. Those that the database lacks are omitted, unless they are in [`REQUIRED_COLUMNS`].
const CHASSIS_COLUMNS: &[&str] = &["_uuid", "name", "hostname", "encaps", "external_ids", "other_config"];
const CHASSIS_PRIVATE_COLUMNS: &[&str] = &["name", "nb_cfg"];
const ENCAP_COLUMNS: &[&str] = &["_uuid", "type", "ip"];
const PORT_COLUMNS: &[&str] = &["logical_port", "type", "chassis", "up"];
/// Available since OVN 20.03.
const MONITOR_TABLE: &str = "Service_Monitor";
const MONITOR_COLUMNS: &[&str] = &["ip", "port", "protocol", "logical_port", "status"];
const REQUIRED_COLUMNS: &[(&str, &[&str])] = &[
    ("Datapath_Binding", &["external_ids"]),
    ("Chassis", &["name", "hostname", "encaps"]),
    ("Encap", &["type", "ip"]),
    ("Port_Binding", &["logical_port", "type", "chassis", "datapath"]),
];

/// A southbound database. Cheap to clone; the connection closes with the last clone.
#[derive(Debug, Clone)]
pub struct Southbound {
    session: Session,
}

/// A host in OVN.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Chassis {
    pub hostname: String,
    /// Tunnel endpoints by encapsulation type.
    pub encaps: BTreeMap<String, String>,
    /// Bridges by uplink name.
    pub bridge_mappings: BTreeMap<String, String>,
    /// The sequence number (`nb_cfg`) of the last northbound configuration that it has applied; 0 if unknown.
    pub applied_nb_cfg: i64,
}

/// A logical port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Binding {
    /// Empty for an interface; otherwise `chassisredirect`, `patch`, `localnet`, ...
    pub kind: String,
    /// The chassis where it is bound.
    pub chassis: Option<String>,
    /// Whether the port's flows are installed on that chassis.
    pub up: bool,
}

/// The health of one backend of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendHealth {
    pub address: IpAddr,
    pub port: u16,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// `online`, `offline` or `error`; `None` before the first check.
    pub status: Option<String>,
}

/// The actual state of one network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bindings {
    /// By name.
    pub chassis: BTreeMap<String, Chassis>,
    /// By name.
    pub ports: BTreeMap<String, Binding>,
    /// The sequence number of the last northbound configuration that northd has translated.
    pub translated_nb_cfg: i64,
}

impl Bindings {
    /// The active gateway: the chassis through which the network reaches its uplink.
    pub fn active_gateway(&self, prefix: &str) -> Option<&str> {
        self.ports.get(&gateway_port(prefix))?.chassis.as_deref()
    }
}

/// Returns the name of the chassis-redirect port, which represents the router's external port on the gateway chassis.
/// OVN forms this name from `cr-` and the name of the external port.
pub fn gateway_port(prefix: &str) -> String {
    format!("cr-{prefix}-lr-lrp-ext")
}

impl Southbound {
    /// Starts to connect in the background. If the database is clustered, any of its servers will do, because a query
    /// only needs a recent state.
    ///
    /// # Errors
    /// There is no remote, or a remote with TLS but no certificates.
    pub fn connect(remotes: Vec<Remote>, tls: Option<Tls>) -> Result<Self, Error> {
        let to_names = |columns: &[&str]| columns.iter().map(|column| Name::from(*column)).collect();
        let required_columns =
            REQUIRED_COLUMNS.iter().map(|(table, columns)| ((*table).into(), to_names(columns))).collect();
        // The shortest and the longest delay between attempts to connect.
        let retry_delays = (Duration::from_millis(100), Duration::from_secs(1));
        let options = SessionOptions {
            required_columns,
            tls,
            request_timeout: TIMEOUT,
            retry_delays,
            ..SessionOptions::new(DATABASE)
        };
        Session::connect(remotes, options).map(|session| Southbound { session })
    }

    /// The actual state of the network whose rows have the prefix `prefix` (`basalt-net7`).
    pub async fn bindings(&self, prefix: &str) -> Result<Bindings, Error> {
        let schema = self.session.wait_until_connected(TIMEOUT).await?;
        let answers = self.session.transact(initial_queries(&schema, prefix)).await?;
        let (datapaths, chassis_results) = answers.split_at_checked(DATAPATHS.len()).unwrap_or_default();
        let datapaths: Vec<Uuid> = datapaths.iter().flat_map(OpResult::rows).filter_map(uuid).collect();
        let ports = datapaths.iter().map(|datapath| {
            let where_ = vec![Condition::equal("datapath", *datapath)];
            Operation::select("Port_Binding", where_, &existing_columns(&schema, "Port_Binding", PORT_COLUMNS))
        });
        let ports: Vec<Operation> = ports.collect();
        // A network that northd has not translated yet has no datapath. An empty transaction would be pointless.
        let ports = if ports.is_empty() { Vec::new() } else { self.session.transact(ports).await? };
        Ok(parse_bindings(chassis_results, &ports))
    }

    /// The health of the backends at these addresses, in the network whose rows have the prefix `prefix`.
    pub async fn backend_health(&self, prefix: &str, addresses: &[IpAddr]) -> Result<Vec<BackendHealth>, Error> {
        let schema = self.session.wait_until_connected(TIMEOUT).await?;
        if addresses.is_empty() || !schema.has_table(MONITOR_TABLE) {
            return Ok(Vec::new());
        }
        let columns = existing_columns(&schema, MONITOR_TABLE, MONITOR_COLUMNS);
        let queries = addresses.iter().map(|address| {
            Operation::select(MONITOR_TABLE, vec![Condition::equal("ip", address.to_string())], &columns)
        });
        let answers = self.session.transact(queries.collect()).await?;
        // Other networks may use the same addresses.
        let port_prefix = format!("{prefix}-");
        let rows = answers.iter().flat_map(OpResult::rows);
        Ok(rows
            .filter(|row| text(row, "logical_port").starts_with(&port_prefix))
            .filter_map(parse_backend_health)
            .collect())
    }
}

/// Queries for the network's datapaths, followed by those for the tables `Chassis`, `Encap`, `SB_Global` and
/// `Chassis_Private`.
fn initial_queries(schema: &Schema, prefix: &str) -> Vec<Operation> {
    let select_datapath = |suffix: &&str| {
        let name = Datum::map([("name", format!("{prefix}-{suffix}"))]);
        Operation::select("Datapath_Binding", vec![Condition::includes("external_ids", name)], &["_uuid"])
    };
    let select_all =
        |table: &str, columns: &[&str]| Operation::select(table, Vec::new(), &existing_columns(schema, table, columns));
    let mut queries: Vec<Operation> = DATAPATHS.iter().map(select_datapath).collect();
    queries.extend([
        select_all("Chassis", CHASSIS_COLUMNS),
        select_all("Encap", ENCAP_COLUMNS),
        select_all("SB_Global", &["nb_cfg"]),
    ]);
    // Databases before OVN 20.09 do not have this table.
    queries.extend(schema.has_table("Chassis_Private").then(|| select_all("Chassis_Private", CHASSIS_PRIVATE_COLUMNS)));
    queries
}

/// The columns that exist in this database.
fn existing_columns<'a>(schema: &Schema, table: &str, columns: &[&'a str]) -> Vec<&'a str> {
    columns.iter().copied().filter(|c| *c == "_uuid" || schema.column(table, c).is_some()).collect()
}

/// `chassis_results` holds the rows of `Chassis`, `Encap`, `SB_Global` and `Chassis_Private`, in this order.
fn parse_bindings(chassis_results: &[OpResult], ports: &[OpResult]) -> Bindings {
    let rows = |index: usize| chassis_results.get(index).map(OpResult::rows).unwrap_or_default();
    let [chassis_rows, encap_rows, global_rows, private_rows] = [0, 1, 2, 3].map(rows);
    let encaps: BTreeMap<Uuid, (String, String)> =
        encap_rows.iter().filter_map(|row| Some((uuid(row)?, (text(row, "type"), text(row, "ip"))))).collect();
    let applied_nb_cfgs: BTreeMap<String, i64> =
        private_rows.iter().map(|row| (text(row, "name"), number(row, "nb_cfg"))).collect();
    let mut chassis_names = BTreeMap::new();
    let mut chassis = BTreeMap::new();
    for row in chassis_rows {
        let name = text(row, "name");
        chassis_names.extend(uuid(row).map(|id| (id, name.clone())));
        let tunnel_endpoints =
            row.get("encaps").into_iter().flat_map(Datum::uuids).filter_map(|id| encaps.get(&id).cloned());
        let parsed_chassis = Chassis {
            hostname: text(row, "hostname"),
            encaps: tunnel_endpoints.collect(),
            bridge_mappings: mappings(row),
            applied_nb_cfg: applied_nb_cfgs.get(&name).copied().unwrap_or_default(),
        };
        chassis.insert(name, parsed_chassis);
    }
    let ports = ports.iter().flat_map(OpResult::rows).map(|row| {
        let bound_chassis = row.get("chassis").and_then(Datum::as_uuid).and_then(|id| chassis_names.get(&id).cloned());
        let is_up = row.get("up").map_or(bound_chassis.is_some(), |datum| datum.as_bool() == Some(true));
        (text(row, "logical_port"), Binding { kind: text(row, "type"), chassis: bound_chassis, up: is_up })
    });
    Bindings {
        ports: ports.collect(),
        chassis,
        translated_nb_cfg: global_rows.first().map(|row| number(row, "nb_cfg")).unwrap_or_default(),
    }
}

/// Parses a chassis' bridge mappings, `uplink:bridge,...`. Older versions of OVN store them in `external_ids`.
fn mappings(row: &Row) -> BTreeMap<String, String> {
    let mappings_text =
        ["other_config", "external_ids"].iter().find_map(|column| row.get(*column)?.get("ovn-bridge-mappings"));
    let pairs = mappings_text.unwrap_or_default().split(',').filter_map(|pair| pair.split_once(':'));
    pairs.map(|(uplink, bridge)| (uplink.trim().to_owned(), bridge.trim().to_owned())).collect()
}

fn parse_backend_health(row: &Row) -> Option<BackendHealth> {
    Some(BackendHealth {
        address: text(row, "ip").parse().ok()?,
        port: number(row, "port").try_into().ok()?,
        protocol: text(row, "protocol"),
        status: row.get("status").and_then(Datum::as_str).map(str::to_owned),
    })
}

fn uuid(row: &Row) -> Option<Uuid> {
    row.get("_uuid").and_then(Datum::as_uuid)
}

fn text(row: &Row, column: &str) -> String {
    row.get(column).and_then(Datum::as_str).unwrap_or_default().to_owned()
}

fn number(row: &Row, column: &str) -> i64 {
    row.get(column).and_then(Datum::as_integer).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rows(value: serde_json::Value) -> OpResult {
        OpResult::Rows(serde_json::from_value(value).unwrap())
    }

    #[test]
    fn results_are_combined() {
        let id = |n: u128| json!(["uuid", Uuid::from_u128(n)]);
        let rest = [
            rows(json!([{"_uuid": id(1), "name": "node1", "hostname": "host1", "encaps": id(9),
                "external_ids": ["map", []], "other_config": ["map", [["ovn-bridge-mappings", "up:br-up, a:b"]]]}])),
            rows(json!([{"_uuid": id(9), "type": "geneve", "ip": "10.0.0.1"}])),
            rows(json!([{"nb_cfg": 7}])),
            rows(json!([{"name": "node1", "nb_cfg": 6}])),
        ];
        let ports = [rows(json!([
            {"logical_port": "cr-basalt-net7-lr-lrp-ext", "type": "chassisredirect", "chassis": id(1), "up": true},
            {"logical_port": "p1", "type": "", "chassis": ["set", []], "up": false},
            {"logical_port": "p2", "type": "", "chassis": id(1)},
        ]))];
        let found = parse_bindings(&rest, &ports);
        assert_eq!(found.active_gateway("basalt-net7"), Some("node1"));
        assert_eq!(found.active_gateway("basalt-net8"), None);
        let node = &found.chassis["node1"];
        assert_eq!(
            (node.bridge_mappings["up"].as_str(), node.bridge_mappings["a"].as_str(), node.applied_nb_cfg),
            ("br-up", "b", 6)
        );
        assert_eq!(node.encaps["geneve"], "10.0.0.1");
        assert_eq!((found.ports["p1"].up, found.ports["p2"].up, found.translated_nb_cfg), (false, true, 7));
    }
}
