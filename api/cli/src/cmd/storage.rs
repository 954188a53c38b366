//! `basalt storage`: manages storage pools.

mod volume;

use anyhow::Result;
use basalt_client::{Object, Path};
use basalt_types::pool::{Pool, Post, Resources};
use clap::Subcommand;
use serde::Serialize;

use crate::cmd::object::{self, Configurable};
use crate::cmd::property::{Key, Pairs};
use crate::context::Context;
use crate::output::{self, Output};
use crate::pairs;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List storage pools
    List(object::ListArgs),
    /// Print a pool as YAML
    Show { name: String },
    /// Print used and total space of a pool on each member
    Info {
        name: String,
        /// Only show this member
        #[arg(long)]
        target: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Create a pool on all members; set member-specific keys first with --target
    ///
    /// Reads YAML from standard input if that is not a terminal.
    Create {
        name: String,
        /// btrfs, ceph, dir, shared or zfs
        driver: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long)]
        target: Option<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Edit a pool as YAML
    Edit { name: String },
    /// Print the value of a key
    Get {
        name: String,
        #[command(flatten)]
        key: Key,
        /// Print the value for this member
        #[arg(long)]
        target: Option<String>,
    },
    /// Set keys, such as a larger size
    Set {
        name: String,
        #[command(flatten)]
        pairs: Pairs,
        /// Member on which to resize the pool
        #[arg(long)]
        target: Option<String>,
    },
    /// Unset a key
    Unset {
        name: String,
        #[command(flatten)]
        key: Key,
    },
    /// Delete an empty pool
    #[command(visible_alias = "rm")]
    Delete { name: String },
    /// Manage volumes: persistent storage that instances can share
    #[command(subcommand)]
    Volume(volume::Command),
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, Path::of_collection(Pool::COLLECTION), table).await,
        Command::Show { name } => object::show::<Pool>(&client, Pool::path(&name)).await,
        Command::Info { name, target, output } => info(context, &name, target, output).await,
        Command::Create { name, driver, pairs, target, description } => {
            let pairs = pairs::parse(&pairs)?;
            let mut request =
                Post { name: name.clone(), driver, ..crate::edit::read_optional_object(&Pool::default())? };
            request.config.extend(pairs);
            if !description.is_empty() {
                request.description = description;
            }
            client.with_target(target.as_deref()).create::<Pool>(&request).await?;
            context.report_success(match target {
                Some(member) => {
                    format!("Storage pool {name} is pending on {member}: to finish, create it without --target")
                }
                None => format!("Created storage pool {name}"),
            })
        }
        Command::Edit { name } => Pool::edit(context, Pool::path(&name)).await,
        Command::Get { name, key, target } => {
            object::get::<Pool>(&client.with_target(target.as_deref()), Pool::path(&name), &key).await
        }
        Command::Set { name, pairs, target } => {
            object::set::<Pool>(&client.with_target(target.as_deref()), Pool::path(&name), &pairs).await
        }
        Command::Unset { name, key } => object::unset::<Pool>(&client, Pool::path(&name), &key).await,
        Command::Delete { name } => object::delete(context, Pool::path(&name), &format!("storage pool {name}")).await,
        Command::Volume(command) => Box::pin(volume::run(context, command)).await,
    }
}

fn table(pools: &[Pool]) -> Table {
    let mut table = Table::new(["NAME", "DRIVER", "DESCRIPTION", "USED BY", "STATE"]);
    for pool in pools {
        let used_by_count = pool.used_by.len().to_string();
        let state = pool.status.to_uppercase();
        table.add_row([&pool.name, &pool.driver, &pool.description, &used_by_count, &state]);
    }
    table
}

/// Space of a pool on one member.
#[derive(Debug, Serialize)]
struct MemberSpace {
    member: String,
    #[serde(flatten)]
    resources: Resources,
}

/// Prints the space of a pool on each member, and warns about members that cannot report it.
async fn info(context: &Context, name: &str, target: Option<String>, output: Output) -> Result<()> {
    let client = context.client()?;
    let members = match target {
        Some(member) => vec![member],
        None => client.object::<Pool>(name).await?.value.locations,
    };
    let mut spaces = Vec::new();
    let mut failures = Vec::new();
    for member in members {
        // A standalone host reports its location as `none`, and does not accept the parameter `target`.
        let target = Some(member.as_str()).filter(|member| *member != "none");
        let result = client.with_target(target).pool_resources(name).await;
        match result {
            Ok(resources) => spaces.push(MemberSpace { member, resources }),
            Err(error) => failures.push((member, error)),
        }
    }
    if spaces.is_empty()
        && let Some((_, error)) = failures.pop()
    {
        return Err(error.into());
    }
    for (member, error) in failures {
        context.queue_warning(&format!("member {member}: {error}"));
    }
    output.print_list(&spaces, || {
        let mut table = Table::new(["MEMBER", "USED", "TOTAL"]);
        for member_space in &spaces {
            let space = member_space.resources.space;
            table.add_row([
                member_space.member.clone(),
                output::format_bytes(space.used),
                output::format_bytes(space.total),
            ]);
        }
        table
    })
}
