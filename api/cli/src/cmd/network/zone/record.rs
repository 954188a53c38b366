//! `basalt network zone record`: manages the DNS records that users add to a zone. A record is a name in the zone, and
//! each of its entries is one DNS resource record: a type, a value and a TTL.

use anyhow::{Result, bail};
use basalt_client::Path;
use basalt_types::zone::{Entry, Record};
use clap::Subcommand;

use crate::cmd::network::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::number::parse_number;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a record", "Delete a record")))]
pub(crate) enum Command {
    /// List records of a zone
    List {
        zone: String,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// Create a record, from YAML on standard input or without entries; @ stands for the zone itself
    Create {
        zone: String,
        record: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most kinds of objects share, such as `show`, `edit` and `delete`.
    #[command(flatten)]
    Object(object::Command<RecordName>),
    /// Manage the entries of a record
    #[command(subcommand)]
    Entry(EntryCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum EntryCommand {
    /// Add an entry, such as: lab.example www A 192.0.2.9
    Add {
        zone: String,
        record: String,
        /// Type: A, AAAA, CAA, CNAME, MX, NS, PTR, SRV, SSHFP, TLSA or TXT
        #[arg(value_name = "TYPE")]
        kind: String,
        value: String,
        /// Time to live (TTL) in seconds
        #[arg(long, default_value_t = 0, hide_default_value = true, value_parser = parse_number::<u64>)]
        ttl: u64,
    },
    /// Remove an entry
    Remove {
        zone: String,
        record: String,
        #[arg(value_name = "TYPE")]
        kind: String,
        value: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecordName {
    zone: String,
    record: String,
}

fn records_path(zone: &str) -> Path {
    super::path(zone).segment("records")
}

fn path(zone: &str, record: &str) -> Path {
    records_path(zone).segment(record)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { zone, list } => list.run(&client, records_path(&zone), table).await,
        Command::Create { zone, record, pairs, description } => {
            let request = Record { name: record.clone(), ..resource::read_new_object(&pairs, description)? };
            resource::create(&client, records_path(&zone), &request).await?;
            context.report_success(format!("Created record {record} of network zone {zone}"))
        }
        Command::Object(command) => {
            let format_label = |id: &RecordName| format!("record {} of network zone {}", id.record, id.zone);
            command.run::<Record>(context, |id| path(&id.zone, &id.record), format_label).await
        }
        Command::Entry(EntryCommand::Add { zone, record, kind, value, ttl }) => {
            object::change::<Record>(&client, path(&zone, &record), |record| {
                record.entries.push(Entry { kind, ttl, value });
                Ok(())
            })
            .await
        }
        Command::Entry(EntryCommand::Remove { zone, record, kind, value }) => {
            object::change::<Record>(&client, path(&zone, &record), |record| remove_entry(record, &kind, &value)).await
        }
    }
}

fn remove_entry(record: &mut Record, kind: &str, value: &str) -> Result<()> {
    let previous_count = record.entries.len();
    record.entries.retain(|entry| !entry.kind.eq_ignore_ascii_case(kind) || entry.value != value);
    if record.entries.len() == previous_count { bail!("no entry matches") } else { Ok(()) }
}

fn table(records: &[Record]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "ENTRIES"]);
    for record in records {
        let entries = record.entries.iter().map(|entry| format!("{} {}", entry.kind, entry.value));
        table.add_row([&record.name, &record.description, &entries.collect::<Vec<_>>().join("\n")]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_removed_by_its_type_and_value() {
        let entry = |kind: &str, value: &str| Entry { kind: kind.into(), ttl: 0, value: value.into() };
        let a = entry("A", "192.0.2.9");
        let b = entry("TXT", "192.0.2.9");
        let mut record = Record { entries: vec![a, b.clone()], ..Record::default() };
        assert!(remove_entry(&mut record, "A", "192.0.2.1").is_err());
        remove_entry(&mut record, "a", "192.0.2.9").unwrap();
        assert_eq!(record.entries, [b]);
    }
}
