//! Restores firewall tables from the nft scripts that last loaded them, for times when the tables cannot be built from
//! the cluster's state.

use basalt_runtime::Invocation;
use tracing::info;

use super::Host;
use crate::table::{self, MARKER_TABLE};
use crate::{Error, state};

impl Host {
    /// Reloads those of Basalt's tables that another program has removed.
    ///
    /// # Errors
    /// The saved files cannot be read, or nft rejects a script. The other scripts are still loaded.
    pub async fn restore_tables(&self) -> Result<(), Error> {
        let _bridge_changes = self.bridge_lock.lock().await;
        let _acl_changes = self.acl_lock.lock().await;
        let _port_changes = self.port_lock.lock().await;
        // The scripts are sorted by path. The directories of the packet filters (`.acls`, `.ports` and `.tenants`) sort
        // before those of the bridges, so the filters are restored before the NAT rules of any bridge.
        let scripts = state::read_all(&self.state_dir, table::SCRIPT_FILE).await?;
        if scripts.is_empty() {
            return Ok(());
        }
        let listing = self.runner.run(Invocation::new("nft").args(["list", "tables"])).await;
        let listing = listing.map_err(|source| Error::Firewall { source })?.stdout_text();
        let mut outcome = Ok(());
        for script in scripts {
            let Some(table_name) = missing_table(&script, &listing) else { continue };
            info!(table = table_name, "the firewall table was missing; reloading it as it was");
            // If this is the script of the confinement, add the interfaces that were confined after it was saved.
            let script = self.with_late_interfaces(script).await?;
            // Each of Basalt's transactions creates and deletes the marker table, so that the task that watches the
            // firewall can tell them from changes by other programs.
            let marked_script = format!("{script}table inet {MARKER_TABLE}\ndelete table inet {MARKER_TABLE}\n");
            let load_result = self.runner.run(Invocation::new("nft").args(["-f", "-"]).stdin(marked_script)).await;
            outcome = outcome.and(load_result.map(drop).map_err(|source| Error::Firewall { source }));
        }
        outcome
    }
}

/// Returns the first table that a script defines, but that is not in the output of `nft list tables`.
fn missing_table<'a>(script: &'a str, listing: &str) -> Option<&'a str> {
    let definitions = script.lines().filter(|line| line.starts_with("table "));
    let mut tables = definitions.filter_map(|line| line.strip_suffix(" {"));
    tables.find(|table| !listing.lines().any(|line| line == *table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_needed_if_any_of_its_tables_is_missing() {
        let script =
            "table bridge a\ndelete table bridge a\ntable bridge a {\n\tchain c {\n\t}\n}\ntable inet a {\n}\n";
        assert_eq!(missing_table(script, "table inet a\ntable bridge a\n"), None);
        assert_eq!(missing_table(script, "table bridge a\ntable inet ab\n"), Some("table inet a"));
        assert_eq!(missing_table(script, ""), Some("table bridge a"));
    }
}
