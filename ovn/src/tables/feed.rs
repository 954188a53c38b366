//! The state of one monitor: its tables, and the last transaction they contain.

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

/// The monitor methods, newest first; older servers only know the later ones.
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

/// The tables of one monitor. Written by the link, read by the handles.
#[derive(Debug)]
pub(crate) struct Feed {
    id: u64,
    monitored_tables: Vec<MonitorTable>,
    state: Mutex<State>,
    generation: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    tables: Option<Arc<Tables>>,
    /// The ID of the last transaction in `tables`; nil if the server does not report it.
    last_transaction: Uuid,
    layout: Layout,
    refusal: Option<Refusal>,
}

/// The columns of each table as in the server's schema, sorted by name.
type Layout = BTreeMap<Name, Vec<Column>>;

#[derive(Debug, Clone, PartialEq)]
struct Column {
    name: Name,
    default: Datum,
    single: bool,
}

/// The request for one table: `{"columns": [..], "where": [..]}`
#[derive(Debug, Serialize)]
pub(crate) struct TableRequest {
    columns: Vec<Name>,
    #[serde(rename = "where", skip_serializing_if = "Vec::is_empty")]
    where_: Vec<Condition>,
}

impl Feed {
    pub(crate) fn new(id: u64, wanted: Vec<MonitorTable>) -> Self {
        Feed { id, monitored_tables: wanted, state: Mutex::default(), generation: watch::channel(0).0 }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn generations(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    pub(crate) fn tables(&self) -> Option<Arc<Tables>> {
        self.state.lock().tables.clone()
    }

    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.state.lock().refusal.clone()
    }

    /// The parameters for a server with this schema: the tables, and the last known transaction. If the schema has
    /// changed, everything is loaded again.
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
        let asked = self.monitored_tables.iter().filter_map(|wanted| {
            let columns = state.layout.get(&wanted.table)?.iter().map(|c| c.name.clone()).collect();
            let where_ = match method {
                MonitorMethod::Since | MonitorMethod::Cond => wanted.where_.clone(),
                MonitorMethod::Plain => Vec::new(),
            };
            Some((wanted.table.clone(), vec![TableRequest { columns, where_ }]))
        });
        (asked.collect(), state.last_transaction)
    }

    /// Applies the reply; true if it had only the changes since the last known transaction. Does not wake waiters yet:
    /// see [`Feed::notify_waiters`].
    pub(crate) fn apply_initial_reply(&self, method: MonitorMethod, answer: &[u8], epoch: u64) -> Result<bool, String> {
        let (is_resumed, last, updates) = match method {
            MonitorMethod::Since => parse::<(bool, Uuid, Updates)>(answer)?,
            MonitorMethod::Cond => (false, Uuid::nil(), parse(answer)?),
            MonitorMethod::Plain => (false, Uuid::nil(), parse::<OldUpdates>(answer)?.into()),
        };
        let mut state = self.state.lock();
        let mut tables = if is_resumed { state.tables.clone().unwrap_or_default() } else { Arc::default() };
        let updated = Arc::make_mut(&mut tables);
        updated.generation = state.tables.as_ref().map_or(0, |t| t.generation) + 1;
        updated.epoch = epoch;
        apply(updated, &state.layout, updates)?;
        state.tables = Some(tables);
        state.last_transaction = last;
        Ok(is_resumed)
    }

    /// Wakes everyone who waits for a change.
    pub(crate) fn notify_waiters(&self) {
        let generation = self.tables().map_or(0, |tables| tables.generation);
        self.generation.send_replace(generation);
    }

    /// Applies an update that arrives while the link is up.
    pub(crate) fn update(&self, last: Option<Uuid>, updates: Updates) -> Result<(), String> {
        let mut state = self.state.lock();
        let State { tables, layout, .. } = &mut *state;
        let Some(tables) = tables else { return Err("an update for tables that are not loaded yet".into()) };
        check(tables, layout, &updates)?;
        // Copies only if somebody still reads the old tables, and then only the tables that change.
        let updated = Arc::make_mut(tables);
        updated.generation += 1;
        apply(updated, layout, updates)?;
        state.last_transaction = last.unwrap_or_default();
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

fn layout(wanted: &[MonitorTable], schema: &Schema) -> Layout {
    let columns = |wanted: &MonitorTable| {
        let mut found: Vec<Column> = schema
            .columns(&wanted.table)
            .filter(|name| wanted.columns.is_empty() || wanted.columns.contains(name))
            .filter_map(|name| {
                let column = schema.column(&wanted.table, name)?;
                Some(Column { name: name.clone(), default: column.default_value(), single: column.is_single() })
            })
            .collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        found
    };
    wanted.iter().filter(|w| schema.has_table(&w.table)).map(|w| (w.table.clone(), columns(w))).collect()
}

/// Checks that the updates can be applied: all tables, and all rows to modify, must be known.
fn check(tables: &Tables, layout: &Layout, updates: &Updates) -> Result<(), String> {
    for (table, rows) in &updates.0 {
        if !layout.contains_key(table) {
            return Err(format!("an update for table {table}, which was not requested"));
        }
        let known = tables.table(table);
        for (row, change) in rows {
            match change {
                Change::Modify(_) if !known.contains_key(row) => {
                    return Err(format!("an update for unknown row {row} of {table}"));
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
                Change::Modify(changed) => {
                    if let Some(row) = table.get_mut(&id) {
                        modify(Arc::make_mut(row), columns, changed);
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

fn modify(row: &mut Row, columns: &[Column], changed: Row) {
    for (name, difference) in changed {
        let Ok(at) = columns.binary_search_by(|c| c.name.cmp(&name)) else { continue };
        if let (Some(column), Some(value)) = (columns.get(at), row.get_mut(&name)) {
            value.apply_difference(difference, column.single);
        }
    }
}

#[cfg(test)]
mod tests;
