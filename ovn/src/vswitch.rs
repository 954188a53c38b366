//! The Open vSwitch of this host (database `Open_vSwitch`): its identity in OVN, its bridges, and the ports of Basalt's
//! instances ("our ports").
//!
//! ```text
//! bind_port --one transaction--> Interface{iface-id} + Port + Bridge.ports --> ovs-vswitchd attaches the device
//!                                     ^                                   '--> ovn-controller claims the logical port
//! wait_until_port_up <--event-- external_ids:ovn-installed="true"--------------'
//! ```
//! Invariants: each change is planned from the current tables and written in one transaction, so every call can be
//! repeated, and repeating it writes nothing. Our ports are tagged; a port without the tag is never changed or removed.
//! A device, and a logical port, has at most one binding: binding it elsewhere removes the old binding in the same
//! transaction.
//!
//! After a failure, either nothing was written, or the next call sees what was written. A wait that reaches its
//! deadline returns the state that the switch reports.

mod error;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info};

use crate::Error as SessionError;
use crate::monitor::Monitor;
use crate::ovsdb::op::{OpResult, Operation};
use crate::ovsdb::value::{Datum, Name};
use crate::session::{Remote, Session, SessionOptions};
use crate::tables::{MonitorTable, Table, Tables};

pub use error::Error;
pub use plan::ports;

/// The key in `external_ids` that marks our ports; its value is the logical port's name.
pub const PORT_TAG: &str = "basalt_port";
/// The monitored tables, each with its columns.
const TABLES: &[(&str, &[&str])] = &[
    ("Open_vSwitch", &["bridges", "external_ids", "ovs_version", "next_cfg", "cur_cfg"]),
    ("Bridge", &["name", "datapath_type", "ports", "fail_mode"]),
    ("Port", &["name", "interfaces"]),
    ("Interface", &["name", "external_ids", "ofport", "error", "admin_state"]),
];
/// How often a change is attempted when other clients write at the same time.
const MAX_ATTEMPTS: usize = 4;
/// How long loading the tables may take.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The switch of this host. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Switch {
    session: Session,
    monitor: Monitor,
}

/// OVN settings in the switch's root row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SwitchSettings {
    /// The chassis name.
    pub system_id: Option<String>,
    /// The tunnel protocol, such as `geneve`; comma-separated if there are several.
    pub encap_type: Option<String>,
    /// The address of the tunnel endpoint.
    pub encap_ip: Option<String>,
    /// The address of the southbound database.
    pub remote: Option<String>,
    /// The integration bridge; `br-int` unless set.
    pub integration_bridge: String,
    /// Bridges by uplink name.
    pub bridge_mappings: BTreeMap<String, String>,
    /// The version of Open vSwitch.
    pub version: Option<String>,
    /// All keys that are set, including those above.
    pub external_ids: BTreeMap<String, String>,
}

/// The datapath implementation of a bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datapath {
    /// The kernel module.
    System,
    /// Userspace, in the daemon `ovs-vswitchd`.
    Netdev,
}

/// One of our ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundPort {
    /// The bridge that the port is on; `None` if another client removed the port from its bridge.
    pub bridge: Option<String>,
    /// The network device.
    pub interface: String,
    /// The logical port.
    pub iface_id: String,
    /// The port number on the bridge; `None` until the switch has attached the device.
    pub ofport: Option<i64>,
    /// Why the switch could not attach the device.
    pub error: Option<String>,
    /// Whether the device is administratively down.
    pub is_down: bool,
    /// Whether the flows of the logical port are installed.
    pub has_flows_installed: bool,
}

impl Datapath {
    fn as_str(self) -> &'static str {
        match self {
            // In the schema, an empty value also means `system`, and tools write either.
            Datapath::System => "system",
            Datapath::Netdev => "netdev",
        }
    }
}

impl Switch {
    /// The options for a session with the switch's database.
    pub fn options() -> SessionOptions {
        let required_columns =
            TABLES.iter().map(|(t, columns)| ((*t).into(), columns.iter().map(|c| Name::from(*c)).collect()));
        SessionOptions { required_columns: required_columns.collect(), ..SessionOptions::new("Open_vSwitch") }
    }

    /// Connects in the background. The remote is usually `unix:/run/openvswitch/db.sock`.
    ///
    /// # Errors
    /// Only a remote that uses TLS can cause an error.
    pub fn connect(remote: Remote) -> Result<Self, SessionError> {
        Session::connect(vec![remote], Self::options()).map(Self::new)
    }

    /// Uses an existing session with the switch's database.
    pub fn new(session: Session) -> Self {
        let tables = TABLES.iter().map(|(table, columns)| MonitorTable::new(table, columns)).collect();
        let monitor = session.monitor(tables);
        Switch { session, monitor }
    }

    /// A new monitor handle, to wait for changes of the switch's tables.
    pub fn watch(&self) -> Monitor {
        self.monitor.clone()
    }

    /// The host's OVN settings.
    ///
    /// # Errors
    /// The switch cannot be reached, or its database is empty.
    pub async fn settings(&self) -> Result<SwitchSettings, Error> {
        let tables = self.tables("read its facts").await?;
        plan::switch_settings(&tables).ok_or(Error::Uninitialised)
    }

    /// Our ports, including those of instances that are gone.
    pub async fn ports(&self) -> Result<Vec<BoundPort>, Error> {
        Ok(ports(&*self.tables("list its ports").await?))
    }

    /// Sets keys in the host's `external_ids`, and removes those without a value; other keys stay.
    pub async fn set_external_ids(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), Error> {
        self.plan_and_write("set its external ids", |tables| plan::set_external_ids(tables, values)).await.map(drop)
    }

    /// Maps an uplink to a bridge, or removes its mapping; other mappings stay.
    ///
    /// # Errors
    /// The switch cannot be reached, refuses, or a name contains `:` or `,`.
    pub async fn set_mapping(&self, uplink: &str, bridge: Option<&str>) -> Result<(), Error> {
        for name in [Some(uplink), bridge].into_iter().flatten() {
            if name.is_empty() || name.contains([':', ',']) {
                return Err(Error::InvalidMappingName { name: name.to_owned() });
            }
        }
        self.plan_and_write("set its mappings", |tables| plan::set_mapping(tables, uplink, bridge)).await.map(drop)
    }

    /// Creates a bridge, or changes its datapath, and waits until the daemon has applied it.
    ///
    /// # Errors
    /// The switch cannot be reached, refuses, or does not apply the change before the deadline.
    pub async fn ensure_bridge(&self, name: &str, datapath: Datapath, deadline: Duration) -> Result<(), Error> {
        let expires_at = Instant::now() + deadline;
        let action = "ensure a bridge";
        let written_cfg = self.plan_and_write(action, |tables| plan::ensure_bridge(tables, name, datapath)).await?;
        match written_cfg {
            Some(cfg_number) => {
                self.wait_until_applied(cfg_number, expires_at.saturating_duration_since(Instant::now())).await
            }
            None => Ok(()),
        }
    }

    /// Removes a bridge with its ports; succeeds if it does not exist.
    pub async fn remove_bridge(&self, name: &str) -> Result<(), Error> {
        self.plan_and_write("remove a bridge", |tables| plan::remove_bridge(tables, name)).await.map(drop)
    }

    /// Attaches a device to a bridge, as this logical port.
    ///
    /// # Errors
    /// The switch cannot be reached, refuses, or has no such bridge, or the device is a port that Basalt does not
    /// manage.
    pub async fn bind_port(&self, bridge: &str, interface: &str, iface_id: &str) -> Result<(), Error> {
        let binding = plan::Binding { bridge, interface, iface_id };
        let written_cfg = self.plan_and_write("bind a port", |tables| plan::bind(tables, &binding)).await?;
        if written_cfg.is_some() {
            info!(bridge, interface, iface_id, "port bound");
        }
        Ok(())
    }

    /// Detaches a device from its bridge; succeeds if it is not attached.
    ///
    /// # Errors
    /// The switch cannot be reached or refuses, or the device is a port that Basalt does not manage.
    pub async fn unbind_port(&self, interface: &str) -> Result<(), Error> {
        let written_cfg = self.plan_and_write("unbind a port", |tables| plan::unbind(tables, interface)).await?;
        if written_cfg.is_some() {
            info!(interface, "port unbound");
        }
        Ok(())
    }

    /// Waits until OVN has installed the flows of a logical port on this host.
    ///
    /// # Errors
    /// The port is not up before the deadline, for example because the switch cannot attach the device;
    /// [`Error::NotUp`] describes the state that the port has reached.
    pub async fn wait_until_port_up(&self, iface_id: &str, deadline: Duration) -> Result<(), Error> {
        let mut last_port_state = None;
        let mut monitor = self.watch();
        let wait = monitor.wait_for(deadline, |tables| {
            let port = plan::ports_of(tables, iface_id).into_iter().next();
            let is_up = port.as_ref().is_some_and(|p| p.has_flows_installed && p.error.is_none());
            last_port_state = port;
            is_up.then_some(())
        });
        match wait.await.map_err(|source| Error::Session { operation: "wait for a port", source })? {
            Some(()) => Ok(()),
            None => Err(Error::NotUp {
                iface_id: iface_id.to_owned(),
                timeout: deadline,
                why: plan::why_not_up(last_port_state.as_ref()),
            }),
        }
    }

    /// Makes ovs-vswitchd confirm its configuration, which shows that both the daemon and its database work.
    ///
    /// # Errors
    /// The switch cannot be reached, or does not confirm before the deadline.
    pub async fn probe(&self, deadline: Duration) -> Result<(), Error> {
        let plan_read_only = |_: &Tables| Ok(vec![Operation::select("Open_vSwitch", Vec::new(), &["cur_cfg"])]);
        let cfg_number = self.plan_and_write("probe it", plan_read_only).await?;
        self.wait_until_applied(cfg_number.unwrap_or_default(), deadline).await
    }

    async fn tables(&self, action: &'static str) -> Result<Arc<Tables>, Error> {
        self.watch()
            .wait_until_loaded(LOAD_TIMEOUT)
            .await
            .map_err(|source| Error::Session { operation: action, source })
    }

    /// Plans a change from the current tables and writes it; retries if the tables were out of date. Returns the number
    /// of the configuration (`next_cfg`) that includes the change, or `None` if there was nothing to write. `action`
    /// describes the change in error messages.
    async fn plan_and_write(
        &self,
        action: &'static str,
        plan: impl Fn(&Tables) -> Result<Vec<Operation>, Error>,
    ) -> Result<Option<i64>, Error> {
        let mut attempts = 0;
        loop {
            let tables = self.tables(action).await?;
            let mut operations = plan(&tables)?;
            if operations.is_empty() {
                return Ok(None);
            }
            // `increment_next_cfg` appends two operations. The second reads the new number back.
            let select_index = operations.len() + 1;
            operations.extend(plan::increment_next_cfg(&tables)?);
            attempts += 1;
            // The change was planned from these tables, so it is sent only over the connection that they came from.
            match self.session.transact_on_link(tables.link_number(), operations).await {
                Ok(results) => return Ok(Some(next_cfg_of(&results, select_index))),
                // Another client has written a conflicting change. The server sends the update with that change before
                // this refusal, so the next attempt sees current tables.
                Err(error) if attempts < MAX_ATTEMPTS && (error.is_conflict() || plan::is_duplicate(&error)) => {
                    debug!(doing = action, %error, "conflicting change; retrying");
                }
                // The connection that the tables came from is lost; wait for the tables of the next connection.
                Err(error @ SessionError::NotSent { .. }) if attempts < MAX_ATTEMPTS => {
                    let connection = self.session.wait_until_connected(LOAD_TIMEOUT).await;
                    connection.map_err(|_| Error::Session { operation: action, source: error })?;
                    self.wait_for_reload(action, tables.link_number()).await?;
                }
                Err(source) => return Err(Error::Session { operation: action, source }),
            }
        }
    }

    /// Waits for tables from a connection whose number is higher than `old_link_number`.
    async fn wait_for_reload(&self, action: &'static str, old_link_number: u64) -> Result<(), Error> {
        let mut monitor = self.watch();
        let result =
            monitor.wait_for(LOAD_TIMEOUT, |tables| (tables.link_number() > old_link_number).then_some(())).await;
        result.map(drop).map_err(|source| Error::Session { operation: action, source })
    }

    /// Waits until the daemon has applied a configuration.
    async fn wait_until_applied(&self, cfg_number: i64, deadline: Duration) -> Result<(), Error> {
        let mut monitor = self.watch();
        let wait = monitor.wait_for(deadline, |tables| {
            let root = tables.table("Open_vSwitch").values().next()?;
            let applied_cfg = root.get("cur_cfg").and_then(Datum::as_integer)?;
            (applied_cfg >= cfg_number).then_some(())
        });
        match wait.await.map_err(|source| Error::Session { operation: "wait for the switch", source })? {
            Some(()) => Ok(()),
            None => Err(Error::NotApplied { timeout: deadline }),
        }
    }
}

/// `next_cfg` as read at the end of the transaction.
fn next_cfg_of(results: &[OpResult], select_index: usize) -> i64 {
    let rows = results.get(select_index).map_or(&[][..], OpResult::rows);
    rows.first().and_then(|row| row.get("next_cfg")).and_then(Datum::as_integer).unwrap_or_default()
}

/// The first row with this name; in tables with unique names there is at most one.
fn find_by_name<'a>(table: &'a Table, name: &str) -> Option<(uuid::Uuid, &'a crate::ovsdb::value::Row)> {
    let has_name = |row: &crate::ovsdb::value::Row| row.get("name").and_then(Datum::as_str) == Some(name);
    table.iter().find(|(_, row)| has_name(row)).map(|(id, row)| (*id, row.as_ref()))
}
