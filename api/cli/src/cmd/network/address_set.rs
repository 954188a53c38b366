//! `basalt network address-set`: manages named sets of addresses for ACL rules.

use anyhow::{Result, bail};
use basalt_client::Path;
use basalt_types::address_set::AddressSet;
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("an address set", "Delete an unused address set")))]
pub(crate) enum Command {
    /// List address sets
    List(object::ListArgs),
    /// Create an address set, from YAML on standard input or without addresses
    Create {
        name: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most kinds of objects share, such as `show`, `edit` and `delete`.
    #[command(flatten)]
    Object(object::Command<object::Name>),
    /// Rename an unused address set
    Rename(object::RenameArgs),
    /// Add addresses and subnets, such as 192.0.2.9 2001:db8::/32
    Add {
        name: String,
        #[arg(required = true)]
        addresses: Vec<String>,
    },
    /// Remove addresses and subnets
    Remove {
        name: String,
        #[arg(required = true)]
        addresses: Vec<String>,
    },
}

fn path(name: &str) -> Path {
    Path::of_collection("network-address-sets").segment(name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, Path::of_collection("network-address-sets"), table).await,
        Command::Create { name, pairs, description } => {
            let request = AddressSet { name: name.clone(), ..resource::read_new_object(&pairs, description)? };
            resource::create(&client, Path::of_collection("network-address-sets"), &request).await?;
            context.report_success(format!("Created network address set {name}"))
        }
        Command::Object(command) => {
            command
                .run::<AddressSet>(context, |id| path(&id.name), |id| format!("network address set {}", id.name))
                .await
        }
        Command::Rename(rename) => rename.run(&client, path).await,
        Command::Add { name, addresses } => {
            object::change::<AddressSet>(&client, path(&name), |set| {
                set.addresses.extend(addresses);
                Ok(())
            })
            .await
        }
        Command::Remove { name, addresses } => {
            object::change::<AddressSet>(&client, path(&name), |set| remove_addresses(set, &addresses)).await
        }
    }
}

fn remove_addresses(set: &mut AddressSet, addresses: &[String]) -> Result<()> {
    if let Some(missing_address) = addresses.iter().find(|address| !set.addresses.contains(address)) {
        bail!("{missing_address} is not in the set");
    }
    set.addresses.retain(|address| !addresses.contains(address));
    Ok(())
}

fn table(sets: &[AddressSet]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "ADDRESSES", "USED BY"]);
    for set in sets {
        let user_count = set.used_by.len().to_string();
        table.add_row([&set.name, &set.description, &set.addresses.join("\n"), &user_count]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_existing_addresses_can_be_removed() {
        let texts = |all: &[&str]| all.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let mut set = AddressSet { addresses: texts(&["192.0.2.1", "192.0.2.2"]), ..AddressSet::default() };
        assert!(remove_addresses(&mut set, &texts(&["192.0.2.1", "192.0.2.3"])).is_err());
        assert_eq!(set.addresses.len(), 2);
        remove_addresses(&mut set, &texts(&["192.0.2.1"])).unwrap();
        assert_eq!(set.addresses, texts(&["192.0.2.2"]));
    }
}
