//! nftables tables, each replaced as a whole in one transaction.
//!
//! nft lists rules in its own wording, which cannot be compared with the script that loaded them. So the script and the
//! listing that it produced are both stored; while both still match, nothing is changed. The script is stored before
//! loading, the listing after: a crash in between causes a reload.

use std::fmt::Write;

use basalt_runtime::{CommandRunner, ExecError, Invocation};

use crate::{Error, IfName, error::command_error, state::StateDirectory};

/// The script that replaces a table. [`crate::Host::restore_tables`] loads every file of this name.
pub(crate) const SCRIPT_FILE: &str = "firewall.nft";
const LISTING_FILE: &str = "firewall.listed";
/// A table that each of Basalt's nftables transactions creates and deletes again. The task that watches for changes to
/// the firewall can thus tell Basalt's transactions from those of other programs.
pub(crate) const MARKER_TABLE: &str = "basaltd";

/// One of Basalt's tables, and the state directory for its script and listing.
#[derive(Debug)]
pub(crate) struct Table<'a> {
    pub(crate) family: &'static str,
    pub(crate) name: String,
    pub(crate) state_directory: &'a StateDirectory,
    /// The network interface that error messages about this table mention.
    pub(crate) interface_for_errors: &'a IfName,
}

impl Table<'_> {
    /// Makes the table contain exactly these chains; removes it if there are none.
    pub(crate) async fn ensure(&self, runner: &dyn CommandRunner, chains: &[String]) -> Result<(), Error> {
        if chains.is_empty() {
            return match self.state_directory.read(SCRIPT_FILE)? {
                Some(_) => self.remove(runner).await,
                None => Ok(()),
            };
        }
        let script = self.replacement_script(chains);
        // Listing a large table is slow, and pointless if the table is replaced anyway.
        if self.last_loaded_script()?.is_none_or(|last_script| last_script == script) {
            let listing = self.list(runner).await?;
            let recorded_listing = self.state_directory.read(LISTING_FILE)?;
            if listing.is_some() && listing == recorded_listing {
                return Ok(());
            }
            if listing.is_none() && recorded_listing.is_some() {
                tracing::info!(table = self.name, "the firewall table was missing; reloading it");
            }
        }
        self.state_directory.remove_file(LISTING_FILE)?;
        self.state_directory.write(SCRIPT_FILE, &script)?;
        self.load(runner, &script, "load firewall rules").await?;
        if let Some(listing) = self.list(runner).await? {
            self.state_directory.write(LISTING_FILE, &listing)?;
        }
        Ok(())
    }

    /// The script that was loaded last; `None` if the table was removed since.
    pub(crate) fn last_loaded_script(&self) -> Result<Option<String>, Error> {
        self.state_directory.read(SCRIPT_FILE)
    }

    /// Removes the table, if it exists.
    pub(crate) async fn remove(&self, runner: &dyn CommandRunner) -> Result<(), Error> {
        match self.load(runner, &self.deletion_script(), "remove firewall rules").await {
            // Without nft, the table was never loaded.
            Err(Error::MissingProgram { .. }) if self.state_directory.read(SCRIPT_FILE)?.is_none() => {}
            result => result?,
        }
        self.state_directory.remove_file(LISTING_FILE)?;
        self.state_directory.remove_file(SCRIPT_FILE)
    }

    /// A script that replaces the table, whether it exists or not.
    pub(crate) fn replacement_script(&self, chains: &[String]) -> String {
        let family = self.family;
        let name = &self.name;
        format!("{}table {family} {name} {{\n{}}}\n", self.deletion_script(), chains.join("\n"))
    }

    /// Returns a script that deletes the table. Deleting a missing table fails, so the script creates it first.
    fn deletion_script(&self) -> String {
        let family = self.family;
        let name = &self.name;
        format!("table {family} {name}\ndelete table {family} {name}\n")
    }

    /// Runs a script with nft. `step` names the action in errors.
    async fn load(&self, runner: &dyn CommandRunner, script: &str, step: &'static str) -> Result<(), Error> {
        let marked_script = format!("{script}table inet {MARKER_TABLE}\ndelete table inet {MARKER_TABLE}\n");
        let nft = Invocation::new("nft").args(["-f", "-"]).stdin(marked_script);
        runner.run(nft).await.map(drop).map_err(|source| command_error(self.interface_for_errors, step, source))
    }

    /// The table as nft lists it, without counters; `None` if it does not exist.
    pub(crate) async fn list(&self, runner: &dyn CommandRunner) -> Result<Option<String>, Error> {
        let nft = Invocation::new("nft").args(["-s", "list", "table", self.family, &self.name]);
        match runner.run(nft).await {
            Ok(output) => Ok(Some(output.stdout_text())),
            Err(error @ ExecError::Failed { .. }) if error.stderr().contains("No such file or directory") => Ok(None),
            Err(error) => Err(command_error(self.interface_for_errors, "list firewall rules", error)),
        }
    }
}

/// Formats a base chain, which the kernel calls; `None` without rules. `hook` has the chain's type, hook and priority,
/// such as `nat hook postrouting priority srcnat`.
pub(crate) fn base_chain(name: &str, hook: &str, rules: &[String]) -> Option<String> {
    (!rules.is_empty()).then(|| format_chain(name, &format!("\t\ttype {hook}; policy accept;\n"), rules))
}

/// Formats an anonymous set or map. `elements` must not be empty.
pub(crate) fn set<T: ToString>(elements: impl IntoIterator<Item = T>) -> String {
    format!("{{ {} }}", elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}

/// Formats a regular chain, which other chains call.
pub(crate) fn chain(name: &str, rules: &[String]) -> String {
    format_chain(name, "", rules)
}

fn format_chain(name: &str, head: &str, rules: &[String]) -> String {
    let mut text = format!("\tchain {name} {{\n{head}");
    for rule in rules {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "\t\t{rule}");
    }
    text.push_str("\t}\n");
    text
}
