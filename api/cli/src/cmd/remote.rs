//! `basalt remote`: manages remotes, the named clusters and image servers that this client knows. The
//! remote `LOCAL`, the cluster on this host, always exists.

use std::io::{self, IsTerminal};

use anyhow::{Result, bail};
use basalt_client::{Client, Token};
use basalt_types::certificate::AddToken;
use basalt_types::project::Project;
use clap::Subcommand;

use crate::conf::{LOCAL, Remote, SIMPLESTREAMS};
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;
use crate::terminal;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a cluster by trust token or member address, or add an image server
    Add {
        name: String,
        /// Token from `basalt trust token`, or an address: HOST, HOST:PORT or https://HOST:PORT
        #[arg(value_name = "TOKEN|URL")]
        target: String,
        /// Trust token to use with an address
        #[arg(long)]
        token: Option<String>,
        /// Accept the server certificate without prompting
        #[arg(long)]
        accept_certificate: bool,
        /// Protocol of an image server: simplestreams
        #[arg(long, value_parser = [SIMPLESTREAMS], conflicts_with_all = ["token", "switch"])]
        protocol: Option<String>,
        /// Make it the default remote
        #[arg(long)]
        switch: bool,
    },
    /// List remotes
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Set the default remote
    #[command(visible_alias = "set-default")]
    Switch { name: String },
    /// Print the name of the default remote
    GetDefault,
    /// Change the address of a remote, for example to use another member
    SetUrl { name: String, url: String },
    /// Rename a remote
    #[command(visible_alias = "mv")]
    Rename { name: String, new_name: String },
    /// Remove a remote
    #[command(visible_alias = "rm")]
    Remove { name: String },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let mut remotes = context.conf.remotes()?;
    match command {
        Command::Add { name, target, token, accept_certificate, protocol, switch } => {
            if name == LOCAL || remotes.remotes.contains_key(&name) {
                bail!("remote {name:?} already exists");
            }
            let remote = match AddToken::decode(&target) {
                _ if protocol.is_some() => image_server_remote(&target, protocol)?,
                Ok(_) => connect_with_token(context, &target).await?,
                Err(_) => connect_to_address(context, &target, token.as_deref(), accept_certificate).await?,
            };
            let project = remote.project.as_ref().map(|project| format!(", project {project}")).unwrap_or_default();
            context.report_success(format!("Added remote {name}: {}{project}", remote.address))?;
            if switch {
                remotes.default_remote = Some(name.clone());
            }
            // Earlier releases of this client kept the stored credential when they removed a remote. Delete any such
            // credential, so that it is not sent to the new remote of the same name.
            context.conf.set_credential(&name, None)?;
            remotes.remotes.insert(name, remote);
        }
        Command::List { output } => return list(context, output),
        Command::GetDefault => return output::print_line(context.remote_name(&remotes)),
        Command::SetUrl { name, url } => {
            let Some(remote) = remotes.remotes.get_mut(&name) else { bail!("there is no remote {name:?}") };
            // Only image servers have a `protocol`.
            remote.address = match remote.protocol {
                Some(_) => image_server_remote(&url, None)?.address,
                None => context.conf.client_at(&url, &remote.fingerprint)?.endpoint(),
            };
        }
        Command::Switch { name } => {
            check_exists(&remotes.remotes, &name)?;
            if remotes.remotes.get(&name).is_some_and(|remote| remote.protocol.is_some()) {
                bail!("{name} is an image server, not a cluster");
            }
            remotes.default_remote = (name != LOCAL).then_some(name);
        }
        Command::Rename { name, new_name } => {
            if new_name == LOCAL || remotes.remotes.contains_key(&new_name) {
                bail!("remote {new_name:?} already exists");
            }
            let Some(remote) = remotes.remotes.remove(&name) else { bail!("there is no remote {name:?}") };
            if remotes.default_remote.as_deref() == Some(&name) {
                remotes.default_remote = Some(new_name.clone());
            }
            context.conf.set_credential(&new_name, context.conf.credential(&name)?)?;
            context.conf.set_credential(&name, None)?;
            remotes.remotes.insert(new_name, remote);
        }
        Command::Remove { name } => {
            if remotes.remotes.remove(&name).is_none() {
                bail!("there is no remote {name:?}");
            }
            context.conf.set_credential(&name, None)?;
            remotes.default_remote = remotes.default_remote.filter(|default| *default != name);
        }
    }
    context.conf.save_remotes(&remotes)
}

fn check_exists(remotes: &std::collections::BTreeMap<String, Remote>, name: &str) -> Result<()> {
    if name == LOCAL || remotes.contains_key(name) { Ok(()) } else { bail!("there is no remote {name:?}") }
}

fn image_server_remote(url: &str, protocol: Option<String>) -> Result<Remote> {
    if !url.starts_with("https://") {
        bail!("{url:?} is not the URL of an image server: it must begin with https://");
    }
    let address = url.trim_end_matches('/').to_owned();
    Ok(Remote { address, fingerprint: String::new(), protocol, project: None })
}

async fn connect_with_token(context: &Context, token: &str) -> Result<Remote> {
    // Redeeming the trust token makes the cluster trust this client's certificate.
    let redemption = basalt_client::redeem(token, &context.conf.load_or_create_identity()?).await?;
    let address = redemption.client.endpoint();
    let project = initial_project(context, &redemption.client).await;
    Ok(Remote { address, fingerprint: redemption.fingerprint, protocol: None, project })
}

/// Returns the project to select for a new remote, if the client may use exactly one project and that project is not
/// `default`.
pub(super) async fn initial_project(context: &Context, client: &Client) -> Option<String> {
    // The trust token is already consumed, so a failure here must not prevent saving the remote.
    let names: Vec<String> = client.list::<Project>().await.ok()?.into_iter().map(|project| project.name).collect();
    match &names[..] {
        _ if names.iter().any(|name| name == "default") => None,
        [] => None,
        [only_project] => Some(only_project.clone()),
        _ => {
            context.queue_warning(&format!(
                "choose one of the projects {} with `basalt project switch`",
                names.join(", ")
            ));
            None
        }
    }
}

async fn connect_to_address(
    context: &Context,
    address: &str,
    token: Option<&str>,
    accept_certificate: bool,
) -> Result<Remote> {
    let certificate = basalt_client::server_certificate(address).await?;
    let fingerprint = basalt_client::pem_fingerprint(&certificate)?;
    if !accept_certificate {
        confirm_certificate(address, &fingerprint)?;
    }
    let client = context.conf.client_at(address, &fingerprint)?;
    if let Some(token) = token {
        client.redeem_trust_token(token).await?;
    }
    if client.server().await?.value.auth != "trusted" {
        bail!(
            "{address} does not trust this client: create a token there with `basalt trust token NAME`, and use it here"
        );
    }
    let project = initial_project(context, &client).await;
    Ok(Remote { address: client.endpoint(), fingerprint, protocol: None, project })
}

pub(super) fn confirm_certificate(address: &str, fingerprint: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        bail!("no terminal to confirm the certificate of {address}: use a token, or --accept-certificate");
    }
    let is_trusted = terminal::confirm(&format!("{address} presented the certificate {fingerprint}. Trust it"))?;
    if is_trusted { Ok(()) } else { bail!("the remote was not added") }
}

fn list(context: &Context, output: Output) -> Result<()> {
    let remotes = context.conf.remotes()?;
    let current_remote = context.remote_name(&remotes);
    output.print_list(&[&remotes], || {
        let mut table = Table::new(["NAME", "ADDRESS", "FINGERPRINT", "PROJECT", "CURRENT"]);
        let current_marker = |name: &str| if name == current_remote { "YES" } else { "" };
        let project = remotes.project.as_deref().unwrap_or_default();
        table.add_row([LOCAL, &context.conf.local_client().endpoint(), "", project, current_marker(LOCAL)]);
        for (name, remote) in &remotes.remotes {
            let short_fingerprint = remote.fingerprint.get(..12).unwrap_or_default();
            table.add_row([
                name,
                &remote.address,
                short_fingerprint,
                remote.project.as_deref().unwrap_or_default(),
                current_marker(name),
            ]);
        }
        table
    })
}
