//! Decides whether an OVSDB server can be used, from the status that it reports in its database `_Server`. A `Link` is
//! one connection to the server. The links of a session, which reconnects after a failure, share `self.shared`.
//!
//! In this file, "cluster" and "leader" refer to the Raft cluster of the OVSDB servers, and not to Basalt's cluster.

use std::collections::BTreeMap;

use super::Link;
use crate::ovsdb::value::{Datum, Row};
use crate::tables::OldUpdates;

impl Link {
    /// Checks that the server can be used for the session's database, according to the status in `_Server`.
    pub(super) fn check_server(&self) -> Result<(), String> {
        let options = &self.shared.options;
        let is_our_database = |row: &&Row| row.get("name").and_then(Datum::as_str) == Some(options.database.as_str());
        let Some(row) = self.server_rows.iter().flat_map(BTreeMap::values).find(is_our_database) else { return Ok(()) };
        let read_flag = |column| row.get(column).and_then(Datum::as_bool).unwrap_or(true);
        match (read_flag("connected"), read_flag("leader")) {
            (false, _) => Err("it lost the connection to its cluster".into()),
            (true, false) if options.leader_only => Err("it is not the leader of its cluster".into()),
            (true, _) => self.check_index(row),
        }
    }

    /// Refuses a server whose log index is lower than one that another server of its cluster has reported: its data
    /// would be older than the data that the session has read. See ovsdb-server(5).
    fn check_index(&self, row: &Row) -> Result<(), String> {
        let cluster = row.get("cid").and_then(Datum::as_uuid);
        let index = row.get("index").and_then(Datum::as_integer);
        // Only clustered databases have a cluster id and a log index.
        let Some((cluster, index)) = cluster.zip(index) else { return Ok(()) };
        let mut newest_log_index = self.shared.newest_log_index.lock();
        match newest_log_index
            .filter(|(known_cluster, newest_index)| *known_cluster == cluster && index < *newest_index)
        {
            Some((_, newest_index)) => Err(format!(
                "its data is older (entry {index}) than previously seen from its cluster (entry {newest_index}); after \
                 restoring the whole cluster from copies of its servers, restart basaltd"
            )),
            None => {
                *newest_log_index = Some((cluster, index));
                Ok(())
            }
        }
    }

    /// Applies a change of `_Server`, and checks the server again. `OldUpdates` is the notification format of the
    /// original `monitor` method of OVSDB, which sends each changed row in full.
    pub(super) fn apply_server_update(&mut self, updates: OldUpdates) -> Result<(), String> {
        let rows = self.server_rows.get_or_insert_default();
        for (uuid, change) in updates.0.into_values().flatten() {
            match change.new {
                Some(new_row) => drop(rows.insert(uuid, new_row)),
                None => drop(rows.remove(&uuid)),
            }
        }
        if self.is_handshake_complete { self.check_server() } else { Ok(()) }
    }
}
