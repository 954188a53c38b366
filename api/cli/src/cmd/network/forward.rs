//! `basalt network forward`: manages forwards from external addresses to instances, and their ports.

use anyhow::{Result, bail};
use basalt_client::{Client, Path};
use basalt_types::balance::{Forward, ForwardPort};
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a forward", "Delete a forward")))]
pub(crate) enum Command {
    /// List forwards of a network
    List {
        network: String,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// Create a forward for an external address; target_address=ADDRESS receives traffic for all other ports
    Create {
        network: String,
        listen_address: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most objects have, such as `show`, `edit` and `delete`. `ListenerArgs` identifies a forward
    // by its network and its listen address.
    #[command(flatten)]
    Object(object::Command<resource::ListenerArgs>),
    /// Manage the ports of a forward
    #[command(subcommand)]
    Port(PortCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum PortCommand {
    /// Forward ports, such as: tcp 80,8000-8010 10.1.0.2
    Add {
        network: String,
        listen_address: String,
        /// tcp or udp
        protocol: String,
        /// Comma-separated ports and ranges
        listen_ports: String,
        target_address: String,
        /// Target ports: one per listen port, or one for all [default: the listen ports]
        #[arg(default_value = "")]
        target_ports: String,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Stop forwarding ports
    Remove { network: String, listen_address: String, protocol: String, listen_ports: String },
}

fn path(network: &str, listen_address: &str) -> Path {
    resource::collection_path(network, "forwards").segment(listen_address)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { network, list } => {
            list.run(&client, resource::collection_path(&network, "forwards"), table).await
        }
        Command::Create { network, listen_address, pairs, description } => {
            let address_text = listen_address.clone();
            let request = Forward { listen_address, ..resource::read_new_object(&pairs, description)? };
            resource::create(&client, resource::collection_path(&network, "forwards"), &request).await?;
            context.report_success(format!("Created forward {address_text}"))
        }
        Command::Object(command) => {
            let format_label = |id: &resource::ListenerArgs| format!("forward {}", id.listen_address);
            command.run::<Forward>(context, |id| path(&id.network, &id.listen_address), format_label).await
        }
        Command::Port(command) => run_port_command(&client, command).await,
    }
}

async fn run_port_command(client: &Client, command: PortCommand) -> Result<()> {
    match command {
        PortCommand::Add {
            network,
            listen_address,
            protocol,
            listen_ports: listen_port,
            target_address,
            target_ports: target_port,
            description,
        } => {
            let port = ForwardPort { description, protocol, listen_port, target_port, target_address };
            object::change::<Forward>(client, path(&network, &listen_address), |forward| {
                forward.ports.push(port);
                Ok(())
            })
            .await
        }
        PortCommand::Remove { network, listen_address, protocol, listen_ports } => {
            object::change::<Forward>(client, path(&network, &listen_address), |forward| {
                let previous_count = forward.ports.len();
                forward.ports.retain(|port| port.protocol != protocol || port.listen_port != listen_ports);
                if forward.ports.len() == previous_count { bail!("no port matches") } else { Ok(()) }
            })
            .await
        }
    }
}

fn table(forwards: &[Forward]) -> Table {
    let mut table = Table::new(["LISTEN ADDRESS", "DESCRIPTION", "DEFAULT TARGET ADDRESS", "PORTS"]);
    for forward in forwards {
        let target = forward.config.get("target_address").map_or("", String::as_str);
        table.add_row([&forward.listen_address, &forward.description, target, &forward.ports.len().to_string()]);
    }
    table
}
