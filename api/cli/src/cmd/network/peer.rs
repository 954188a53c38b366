//! `basalt network peer`.

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::peer::Peer;
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::output::Output;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List peerings of a network
    #[command(visible_alias = "ls")]
    List {
        network: String,
        #[command(flatten)]
        output: Output,
    },
    /// Print a peering as YAML
    Show { network: String, name: String },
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
    /// Edit a peering as YAML
    Edit { network: String, name: String },
    #[command(flatten)]
    Key(object::KeyCommand<PeerName>),
    /// Delete one side of a peering
    #[command(visible_alias = "rm")]
    Delete { network: String, name: String },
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
        Command::List { network, output } => list(&client, &network, output).await,
        Command::Show { network, name } => object::show::<Peer>(&client, path(&network, &name)).await,
        Command::Create { network, name, target, pairs, description } => {
            let (target_project, target_network) = target.split_once('/').unwrap_or(("", target.as_str()));
            let wanted = Peer {
                name: name.clone(),
                target_project: target_project.to_owned(),
                target_network: target_network.to_owned(),
                ..resource::new_object(&pairs, description)?
            };
            resource::create(&client, resource::collection_path(&network, "peers"), &wanted).await?;
            let created: Peer = client.get(path(&network, &name)).await?;
            context.say(format!("Peering {name} is {}", created.status.to_lowercase()))
        }
        Command::Edit { network, name } => {
            resource::edit::<Peer>(&client, path(&network, &name), context.editor.as_deref()).await
        }
        Command::Key(command) => command.run::<Peer>(&client, |id| path(&id.network, &id.name)).await,
        Command::Delete { network, name } => {
            resource::delete(&client, path(&network, &name)).await?;
            context.say(format!("Deleted peering {name}"))
        }
    }
}

async fn list(client: &Client, network: &str, output: Output) -> Result<()> {
    let peers: Vec<Peer> = client.get(resource::collection_path(network, "peers").with("recursion", "1")).await?;
    output.list(&peers, || {
        let mut table = Table::new(["NAME", "DESCRIPTION", "PEER", "STATE"]);
        for peer in &peers {
            let target = format!("{}/{}", peer.target_project, peer.target_network);
            table.row([&peer.name, &peer.description, &target, &peer.status.to_uppercase()]);
        }
        table
    })
}
