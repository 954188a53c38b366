//! `basalt network`: manages networks and the objects that belong to them.

mod acl;
mod address_set;
mod attach;
mod balancer;
mod doctor;
mod forward;
mod info;
mod peer;
// What the commands for access control lists, address sets, forwards, load balancers, peerings and zones share.
mod resource;
mod zone;

use anyhow::Result;
use basalt_client::{Client, Object, Path};
use basalt_types::network::{Allocation, Network, Post};
use clap::Subcommand;

use crate::cmd::device::{self, DeviceParent};
use crate::cmd::object;
use crate::context::Context;
use crate::output::Output;
use crate::pairs;
use crate::table::Table;

/// The default type of a new network.
const DEFAULT_TYPE: &str = "bridge";

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a network", "Delete an unused network")))]
pub(crate) enum Command {
    /// List networks
    List {
        #[arg(long)]
        all_projects: bool,
        #[command(flatten)]
        list: object::ListArgs,
    },
    /// Create a network on all members; reads YAML from standard input if that is not a terminal
    Create {
        name: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        /// bridge, ovn or physical [default: bridge]
        #[arg(short = 't', long = "type", value_name = "TYPE")]
        kind: Option<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    // The subcommands that most objects have, such as `show`, `edit` and `delete`.
    #[command(flatten)]
    Object(object::Command<object::Name>),
    /// Rename an unused network
    Rename(object::RenameArgs),
    /// Connect an instance to a network
    Attach(attach::Attach),
    /// Connect the instances of a profile to a network
    #[command(mut_args(device::use_profile_placeholder))]
    AttachProfile(attach::Attach),
    /// Disconnect an instance from a network
    Detach(attach::Detach),
    /// Disconnect the instances of a profile from a network
    #[command(mut_args(device::use_profile_placeholder))]
    DetachProfile(attach::Detach),
    /// List the addresses of instances on a network
    #[command(visible_alias = "list-leases")]
    Leases {
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// List the addresses of all networks, routers and instances
    #[command(visible_alias = "list-allocations")]
    Allocations {
        #[command(flatten)]
        output: Output,
    },
    /// Show the live state of a network
    Info { name: String },
    /// Diagnose a logical network and suggest fixes
    Doctor {
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Trace the path of a packet from an instance through logical networks
    Trace(doctor::TraceArgs),
    /// Manage access control lists
    #[command(subcommand)]
    Acl(acl::Command),
    /// Manage address sets for the rules of access control lists
    #[command(subcommand)]
    AddressSet(address_set::Command),
    /// Manage forwards from external addresses to instances
    #[command(subcommand)]
    Forward(forward::Command),
    /// Manage load balancers, which distribute traffic from an external address to instances
    #[command(subcommand)]
    LoadBalancer(balancer::Command),
    /// Manage peerings, which connect logical networks
    #[command(subcommand)]
    Peer(peer::Command),
    /// Manage DNS zones for instance names
    #[command(subcommand)]
    Zone(zone::Command),
}

/// Runs a command and returns the exit code.
pub(crate) async fn run(context: &Context, command: Command) -> Result<u8> {
    let client = context.client()?;
    match command {
        Command::Doctor { name, output } => return doctor::doctor(&client, &name, output).await,
        Command::Trace(args) => return doctor::trace(&client, &args).await,
        Command::List { all_projects, list } if !all_projects => {
            list.run(&client, Path::of_collection(Network::COLLECTION), |networks| table(networks, all_projects)).await
        }
        Command::List { all_projects, list } => {
            let collection = Path::of_collection(Network::COLLECTION).with_query("all-projects", "true");
            list.run(&client.in_project(None), collection, |networks| table(networks, all_projects)).await
        }
        Command::Create { name, pairs, kind, description } => {
            let pairs = pairs::parse(&pairs)?;
            let mut request: Post = crate::edit::read_optional_object(&Network::default())?;
            request.name.clone_from(&name);
            request.config.extend(pairs);
            request.kind =
                kind.or(Some(request.kind).filter(|kind| !kind.is_empty())).unwrap_or_else(|| DEFAULT_TYPE.into());
            if !description.is_empty() {
                request.description = description;
            }
            client.create::<Network>(&request).await?;
            context.report_success(format!("Created network {name}"))
        }
        Command::Object(command) => {
            command.run::<Network>(context, |id| Network::path(&id.name), |id| format!("network {}", id.name)).await
        }
        Command::Rename(rename) => rename.run(&client, Network::path).await,
        Command::Attach(request) => attach::attach(&client, request, DeviceParent::Instance).await,
        Command::AttachProfile(request) => attach::attach(&client, request, DeviceParent::Profile).await,
        Command::Detach(request) => attach::detach(&client, request, DeviceParent::Instance).await,
        Command::DetachProfile(request) => attach::detach(&client, request, DeviceParent::Profile).await,
        Command::Leases { name, output } => list_leases(&client, &name, output).await,
        Command::Allocations { output } => list_allocations(&client, output).await,
        Command::Info { name } => info::info(&client, &name).await,
        Command::Acl(command) => acl::run(context, command).await,
        Command::AddressSet(command) => address_set::run(context, command).await,
        Command::Forward(command) => forward::run(context, command).await,
        Command::LoadBalancer(command) => balancer::run(context, command).await,
        Command::Peer(command) => peer::run(context, command).await,
        Command::Zone(command) => zone::run(context, command).await,
    }?;
    Ok(0)
}

fn table(networks: &[Network], all_projects: bool) -> Table {
    let headings = ["PROJECT", "NAME", "TYPE", "MANAGED", "IPV4", "IPV6", "DESCRIPTION", "USED BY", "STATE"];
    let skipped_columns = usize::from(!all_projects);
    let mut table = Table::new(headings.into_iter().skip(skipped_columns));
    for network in networks {
        let config_value = |key: &str| network.config.get(key).map_or("", String::as_str);
        let managed = if network.managed { "YES" } else { "NO" };
        let user_count = network.used_by.len().to_string();
        let state = network.status.to_uppercase();
        let ipv4_address = config_value("ipv4.address");
        let ipv6_address = config_value("ipv6.address");
        let cells = [
            &network.project,
            &network.name,
            &network.kind,
            managed,
            ipv4_address,
            ipv6_address,
            &network.description,
            &user_count,
            &state,
        ];
        table.add_row(cells.into_iter().skip(skipped_columns));
    }
    table
}

async fn list_leases(client: &Client, name: &str, output: Output) -> Result<()> {
    let leases = client.leases(name).await?;
    output.print_list(&leases, || {
        let mut table = Table::new(["HOSTNAME", "MAC ADDRESS", "IP ADDRESS", "TYPE", "LOCATION"]);
        for lease in &leases {
            let kind = lease.kind.to_uppercase();
            table.add_row([&lease.hostname, &lease.hwaddr, &lease.address, &kind, &lease.location]);
        }
        table
    })
}

async fn list_allocations(client: &Client, output: Output) -> Result<()> {
    let allocations: Vec<Allocation> = client.get(Path::of_collection("network-allocations")).await?;
    output.print_list(&allocations, || {
        let mut table = Table::new(["USED BY", "ADDRESS", "TYPE", "NAT", "MAC ADDRESS", "NETWORK"]);
        for allocation in &allocations {
            let nat = if allocation.nat { "YES" } else { "NO" };
            table.add_row([
                &allocation.used_by,
                &allocation.addresses,
                &allocation.kind,
                nat,
                &allocation.hwaddr,
                &allocation.network,
            ]);
        }
        table
    })
}
