//! `basalt network peer`: manages peerings, which connect two logical networks.

use anyhow::Result;
use basalt_client::Path;
use basalt_types::peer::Peer;
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a peering", "Delete one side of a peering")))]
pub(crate) enum Command {
    /// List peerings of a network
    List {
        network: String,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// Create one side of a peering; traffic flows once both sides exist
    Create {
        network: String,
        name: String,
        /// Peer network, in the same project unless one is given
        #[arg(value_name = "[PROJECT/]NETWORK")]
        target: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most kinds of objects share, such as `show`, `edit` and `delete`.
    #[command(flatten)]
    Object(object::Command<PeerName>),
}

#[derive(Debug, clap::Args)]
pub(crate) struct PeerName {
    network: String,
    name: String,
}

fn path(network: &str, name: &str) -> Path {
    resource::collection_path(network, "peers").segment(name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { network, list } => list.run(&client, resource::collection_path(&network, "peers"), table).await,
        Command::Create { network, name, target, pairs, description } => {
            let (target_project, target_network) = target.split_once('/').unwrap_or(("", target.as_str()));
            let request = Peer {
                name: name.clone(),
                target_project: target_project.to_owned(),
                target_network: target_network.to_owned(),
                ..resource::read_new_object(&pairs, description)?
            };
            resource::create(&client, resource::collection_path(&network, "peers"), &request).await?;
            let created_peer: Peer = client.get(path(&network, &name)).await?;
            context.report_success(format!("Peering {name} is {}", created_peer.status.to_lowercase()))
        }
        Command::Object(command) => {
            command.run::<Peer>(context, |id| path(&id.network, &id.name), |id| format!("peering {}", id.name)).await
        }
    }
}

fn table(peers: &[Peer]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "PEER", "STATE"]);
    for peer in peers {
        let target = format!("{}/{}", peer.target_project, peer.target_network);
        table.add_row([&peer.name, &peer.description, &target, &peer.status.to_uppercase()]);
    }
    table
}
