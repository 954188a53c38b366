//! `basalt network load-balancer`: manages load balancers, their backends and their ports.

use anyhow::{Result, bail};
use basalt_client::{Client, Path};
use basalt_types::balance::{Backend, Balancer, BalancerPort, BalancerState};
use clap::Subcommand;

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a load balancer", "Delete a load balancer")))]
pub(crate) enum Command {
    /// List load balancers of a network
    List {
        network: String,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// Print the health of the backends
    Info { network: String, listen_address: String },
    /// Create a load balancer on an external address
    Create {
        network: String,
        listen_address: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most objects have, such as `show` and `delete`. `ListenerArgs` selects the load balancer by
    // its network and listen address.
    #[command(flatten)]
    Object(object::Command<resource::ListenerArgs>),
    /// Manage the backends of a load balancer
    #[command(subcommand)]
    Backend(BackendCommand),
    /// Manage the ports of a load balancer
    #[command(subcommand)]
    Port(PortCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackendCommand {
    /// Add a backend
    Add {
        network: String,
        listen_address: String,
        name: String,
        target_address: String,
        /// Target ports: one per listen port, or one for all [default: the listen ports]
        #[arg(default_value = "")]
        target_ports: String,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Remove an unused backend
    Remove { network: String, listen_address: String, name: String },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PortCommand {
    /// Listen on ports, such as: tcp 80 web1,web2
    Add {
        network: String,
        listen_address: String,
        /// tcp or udp
        protocol: String,
        /// Comma-separated ports and ranges
        listen_ports: String,
        /// Comma-separated backend names
        backends: String,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Stop listening on ports
    Remove { network: String, listen_address: String, protocol: String, listen_ports: String },
}

fn path(network: &str, listen_address: &str) -> Path {
    resource::collection_path(network, "load-balancers").segment(listen_address)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { network, list } => {
            list.run(&client, resource::collection_path(&network, "load-balancers"), table).await
        }
        Command::Info { network, listen_address } => {
            print_health(context, &client, path(&network, &listen_address)).await
        }
        Command::Create { network, listen_address, pairs, description } => {
            let address_text = listen_address.clone();
            // The other fields come from the options, and from standard input if it provides an object.
            let request = Balancer { listen_address, ..resource::read_new_object(&pairs, description)? };
            resource::create(&client, resource::collection_path(&network, "load-balancers"), &request).await?;
            context.report_success(format!("Created load balancer {address_text}"))
        }
        Command::Object(command) => {
            let format_label = |id: &resource::ListenerArgs| format!("load balancer {}", id.listen_address);
            command.run::<Balancer>(context, |id| path(&id.network, &id.listen_address), format_label).await
        }
        Command::Backend(command) => run_backend_command(&client, command).await,
        Command::Port(command) => run_port_command(&client, command).await,
    }
}

async fn print_health(context: &Context, client: &Client, path: Path) -> Result<()> {
    let state: BalancerState = client.get(path.segment("state")).await?;
    if state.backend_health.is_empty() {
        return context.report_success("Health checks are off: set healthcheck=true to enable them (IPv4 only)");
    }
    context.report_success("Backend health:")?;
    for (name, backend) in state.backend_health {
        context.report_success(format!("  {name} ({}):", backend.address))?;
        for port in backend.ports {
            context.report_success(format!("    - {}/{}: {}", port.protocol, port.port, port.status))?;
        }
    }
    Ok(())
}

async fn run_backend_command(client: &Client, command: BackendCommand) -> Result<()> {
    match command {
        BackendCommand::Add { network, listen_address, name, target_address, target_ports, description } => {
            let backend = Backend { name, description, target_port: target_ports, target_address };
            object::change::<Balancer>(client, path(&network, &listen_address), |balancer| {
                balancer.backends.push(backend);
                Ok(())
            })
            .await
        }
        BackendCommand::Remove { network, listen_address, name } => {
            object::change::<Balancer>(client, path(&network, &listen_address), |balancer| {
                let previous_count = balancer.backends.len();
                balancer.backends.retain(|backend| backend.name != name);
                if balancer.backends.len() == previous_count { bail!("there is no backend {name}") } else { Ok(()) }
            })
            .await
        }
    }
}

async fn run_port_command(client: &Client, command: PortCommand) -> Result<()> {
    match command {
        PortCommand::Add { network, listen_address, protocol, listen_ports, backends, description } => {
            let target_backend = backends.split(',').map(|name| name.trim().to_owned()).collect();
            let port = BalancerPort { description, protocol, listen_port: listen_ports, target_backend };
            object::change::<Balancer>(client, path(&network, &listen_address), |balancer| {
                balancer.ports.push(port);
                Ok(())
            })
            .await
        }
        PortCommand::Remove { network, listen_address, protocol, listen_ports } => {
            object::change::<Balancer>(client, path(&network, &listen_address), |balancer| {
                let previous_count = balancer.ports.len();
                balancer.ports.retain(|port| port.protocol != protocol || port.listen_port != listen_ports);
                if balancer.ports.len() == previous_count { bail!("no port matches") } else { Ok(()) }
            })
            .await
        }
    }
}

fn table(balancers: &[Balancer]) -> Table {
    let mut table = Table::new(["LISTEN ADDRESS", "DESCRIPTION", "BACKENDS", "PORTS"]);
    for balancer in balancers {
        let backends = balancer.backends.len().to_string();
        let ports = balancer.ports.len().to_string();
        table.add_row([&balancer.listen_address, &balancer.description, &backends, &ports]);
    }
    table
}
