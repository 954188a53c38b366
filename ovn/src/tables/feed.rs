//! A feed holds the state of one OVSDB monitor (a subscription to tables, RFC 7047): the local copy of the monitored
//! tables, and the id of the last transaction that this copy contains.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use uuid::Uuid;

use super::update::{Change, OldUpdates, Updates};
use super::{MonitorTable, Table, Tables};
use crate::Refusal;
use crate::ovsdb::op::Condition;
use crate::ovsdb::schema::Schema;
use crate::ovsdb::value::{Datum, Name, Row};

/// The monitor methods, newest first. Older servers lack the newer methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MonitorMethod {
    /// Sends what changed since a given transaction.
    Since,
    /// Sends differences.
    Cond,
    /// Sends whole rows (RFC 7047).
    Plain,
}

impl MonitorMethod {
    pub(crate) fn name(self) -> &'static str {
        match self {
            MonitorMethod::Since => "monitor_cond_since",
            MonitorMethod::Cond => "monitor_cond",
            MonitorMethod::Plain => "monitor",
        }
    }

    pub(crate) fn older(self) -> Option<Self> {
        match self {
            MonitorMethod::Since => Some(MonitorMethod::Cond),
            MonitorMethod::Cond => Some(MonitorMethod::Plain),
            MonitorMethod::Plain => None,
        }
    }
}

/// The tables of one monitor. The session's connection writes them, and `Monitor` handles read them.
#[derive(Debug)]
pub(crate) struct Feed {
    id: u64,
    monitored_tables: Vec<MonitorTable>,
    state: Mutex<State>,
    /// Publishes the generation of the tables, which increases with each change, to the tasks that wait for changes.
    generation: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    tables: Option<Arc<Tables>>,
    /// The ID of the last transaction in `tables`; nil if the server does not report it.
    last_transaction: Uuid,
    layout: Layout,
    /// The server's error, if it refused the latest monitor request.
    refusal: Option<Refusal>,
}

/// The columns of each table as in the server's schema, sorted by name.
type Layout = BTreeMap<Name, Vec<Column>>;

#[derive(Debug, Clone, PartialEq)]
struct Column {
    name: Name,
    default: Datum,
    /// Whether the column holds at most one value.
    is_single: bool,
}

/// The request for one table: `{"columns": [..], "where": [..]}`
#[derive(Debug, Serialize)]
pub(crate) struct TableRequest {
    columns: Vec<Name>,
    #[serde(rename = "where", skip_serializing_if = "Vec::is_empty")]
    where_: Vec<Condition>,
}

impl Feed {
    pub(crate) fn new(id: u64, monitored_tables: Vec<MonitorTable>) -> Self {
        Feed { id, monitored_tables, state: Mutex::default(), generation: watch::channel(0).0 }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn watch_generation(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    pub(crate) fn tables(&self) -> Option<Arc<Tables>> {
        self.state.lock().tables.clone()
    }

    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.state.lock().refusal.clone()
    }

    /// Returns the parameters of the monitor request for a server with this schema: the request for each table, and the
    /// id of the last known transaction. If the schema has changed, the id is nil, so that everything is loaded again.
    pub(crate) fn prepare_request(
        &self,
        schema: &Schema,
        method: MonitorMethod,
    ) -> (BTreeMap<Name, Vec<TableRequest>>, Uuid) {
        let layout = layout(&self.monitored_tables, schema);
        let mut state = self.state.lock();
        state.refusal = None;
        if state.layout != layout || state.tables.is_none() {
            state.last_transaction = Uuid::nil();
            state.layout = layout;
        }
        let table_requests = self.monitored_tables.iter().filter_map(|monitored_table| {
            let columns = state.layout.get(&monitored_table.table)?.iter().map(|c| c.name.clone()).collect();
            let where_ = match method {
                MonitorMethod::Since | MonitorMethod::Cond => monitored_table.where_.clone(),
                MonitorMethod::Plain => Vec::new(),
            };
            Some((monitored_table.table.clone(), vec![TableRequest { columns, where_ }]))
        });
        (table_requests.collect(), state.last_transaction)
    }

    /// Applies the reply to the monitor request, received over the connection with this `link_number`. Returns true if
    /// the reply had only the changes since the last known transaction. Does not wake waiters: see
    /// [`Feed::notify_waiters`].
    pub(crate) fn apply_initial_reply(
        &self,
        method: MonitorMethod,
        reply: &[u8],
        link_number: u64,
    ) -> Result<bool, String> {
        let (is_resumed, last_transaction, updates) = match method {
            MonitorMethod::Since => parse::<(bool, Uuid, Updates)>(reply)?,
            MonitorMethod::Cond => (false, Uuid::nil(), parse(reply)?),
            MonitorMethod::Plain => (false, Uuid::nil(), parse::<OldUpdates>(reply)?.into()),
        };
        let mut state = self.state.lock();
        let mut tables = if is_resumed { state.tables.clone().unwrap_or_default() } else { Arc::default() };
        let new_tables = Arc::make_mut(&mut tables);
        new_tables.generation = state.tables.as_ref().map_or(0, |t| t.generation) + 1;
        new_tables.epoch = link_number;
        apply(new_tables, &state.layout, updates)?;
        state.tables = Some(tables);
        state.last_transaction = last_transaction;
        Ok(is_resumed)
    }

    /// Wakes everyone who waits for a change.
    pub(crate) fn notify_waiters(&self) {
        let generation = self.tables().map_or(0, |tables| tables.generation);
        self.generation.send_replace(generation);
    }

    /// Applies an update notification.
    pub(crate) fn update(&self, last_transaction: Option<Uuid>, updates: Updates) -> Result<(), String> {
        let mut state = self.state.lock();
        let State { tables, layout, .. } = &mut *state;
        let Some(tables) = tables else { return Err("an update for tables that are not loaded yet".into()) };
        check(tables, layout, &updates)?;
        // `make_mut` copies only if a reader still holds the old tables, and only the tables that change are copied.
        let new_tables = Arc::make_mut(tables);
        new_tables.generation += 1;
        apply(new_tables, layout, updates)?;
        state.last_transaction = last_transaction.unwrap_or_default();
        drop(state);
        self.notify_waiters();
        Ok(())
    }

    /// Records that the server refused the monitor.
    pub(crate) fn record_refusal(&self, refusal: Refusal) {
        self.state.lock().refusal = Some(refusal);
        self.notify_waiters();
    }
}

fn parse<'a, T: serde::Deserialize<'a>>(text: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(text).map_err(|e| format!("cannot parse a monitor update: {e}"))
}

fn layout(monitored_tables: &[MonitorTable], schema: &Schema) -> Layout {
    let monitored_columns = |monitored_table: &MonitorTable| {
        let mut columns: Vec<Column> = schema
            .columns(&monitored_table.table)
            .filter(|name| monitored_table.columns.is_empty() || monitored_table.columns.contains(name))
            .filter_map(|name| {
                let column = schema.column(&monitored_table.table, name)?;
                Some(Column {
                    name: name.clone(),
                    default: column.default_value(),
                    is_single: column.holds_at_most_one_value(),
                })
            })
            .collect();
        columns.sort_by(|a, b| a.name.cmp(&b.name));
        columns
    };
    monitored_tables
        .iter()
        .filter(|t| schema.has_table(&t.table))
        .map(|t| (t.table.clone(), monitored_columns(t)))
        .collect()
}

/// Checks that the updates can be applied: all tables, and all rows to modify, must be known.
fn check(tables: &Tables, layout: &Layout, updates: &Updates) -> Result<(), String> {
    for (table, rows) in &updates.0 {
        if !layout.contains_key(table) {
            return Err(format!("an update for table {table}, which was not requested"));
        }
        let known_rows = tables.table(table);
        for (uuid, change) in rows {
            match change {
                Change::Modify(_) if !known_rows.contains_key(uuid) => {
                    return Err(format!("an update for unknown row {uuid} of {table}"));
                }
                Change::Initial(_) | Change::Insert(_) | Change::Delete(()) | Change::Modify(_) => {}
            }
        }
    }
    Ok(())
}

fn apply(tables: &mut Tables, layout: &Layout, updates: Updates) -> Result<(), String> {
    check(tables, layout, &updates)?;
    for (name, rows) in updates.0 {
        let Some((name, columns)) = layout.get_key_value(&name) else { continue };
        let table: &mut Table = Arc::make_mut(tables.tables.entry(name.clone()).or_default());
        for (id, change) in rows {
            match change {
                Change::Initial(row) | Change::Insert(row) => {
                    drop(table.insert(id, Arc::new(with_default_columns(columns, row))))
                }
                Change::Delete(()) => drop(table.remove(&id)),
                Change::Modify(differences) => {
                    if let Some(row) = table.get_mut(&id) {
                        modify(Arc::make_mut(row), columns, differences);
                    }
                }
            }
        }
    }
    Ok(())
}

/// A row with all its columns. All rows share the column names of the layout.
fn with_default_columns(columns: &[Column], mut row: Row) -> Row {
    columns.iter().map(|c| (c.name.clone(), row.remove(&c.name).unwrap_or_else(|| c.default.clone()))).collect()
}

fn modify(row: &mut Row, columns: &[Column], differences: Row) {
    for (name, difference) in differences {
        let Ok(index) = columns.binary_search_by(|c| c.name.cmp(&name)) else { continue };
        if let (Some(column), Some(value)) = (columns.get(index), row.get_mut(&name)) {
            value.apply_difference(difference, column.is_single);
        }
    }
}

#[cfg(test)]
mod tests;
