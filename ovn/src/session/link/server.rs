//! Decides from the status in the database `_Server` whether a server can be used.

use std::collections::BTreeMap;

use super::Link;
use crate::ovsdb::value::{Datum, Row};
use crate::tables::OldUpdates;

impl Link {
    /// Checks the status in `_Server`: whether the server can be used for this database.
    pub(super) fn check_server(&self) -> Result<(), String> {
        let options = &self.shared.options;
        let named = |row: &&Row| row.get("name").and_then(Datum::as_str) == Some(options.database.as_str());
        let Some(row) = self.server_rows.iter().flat_map(BTreeMap::values).find(named) else { return Ok(()) };
        let flag = |column| row.get(column).and_then(Datum::as_bool).unwrap_or(true);
        match (flag("connected"), flag("leader")) {
            (false, _) => Err("it lost the connection to its cluster".into()),
            (true, false) if options.leader_only => Err("it is not the leader of its cluster".into()),
            (true, _) => self.check_index(row),
        }
    }

    /// Refuses a server whose log is behind what another one of its cluster has shown: its data would be older than
    /// what was read before. See ovsdb-server(5).
    fn check_index(&self, row: &Row) -> Result<(), String> {
        let cluster = row.get("cid").and_then(Datum::as_uuid);
        let index = row.get("index").and_then(Datum::as_integer);
        // Only databases of clusters have both.
        let Some((cluster, index)) = cluster.zip(index) else { return Ok(()) };
        let mut newest = self.shared.newest_log_index.lock();
        match newest.filter(|(known, seen)| *known == cluster && index < *seen) {
            Some((_, seen)) => Err(format!(
                "its data is older (entry {index}) than previously seen from its cluster (entry {seen}); after \
                 restoring the whole cluster from copies of its servers, restart basaltd"
            )),
            None => {
                *newest = Some((cluster, index));
                Ok(())
            }
        }
    }

    pub(super) fn apply_server_update(&mut self, updates: OldUpdates) -> Result<(), String> {
        let rows = self.server_rows.get_or_insert_default();
        for (row, change) in updates.0.into_values().flatten() {
            match change.new {
                Some(new) => drop(rows.insert(row, new)),
                None => drop(rows.remove(&row)),
            }
        }
        if self.serving { self.check_server() } else { Ok(()) }
    }
}
