//! `basalt auth identity`: manages the identities that may use the API, and their groups.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use basalt_client::{Method, Path, Token};
use basalt_types::auth::{Current, Identity, IdentityPut, TlsPost};
use clap::{Args, Subcommand};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cmd::object;
use crate::cmd::trust::der_base64;
use crate::context::Context;
use crate::output;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List identities
    List(object::ListArgs),
    /// Print your own identity and rights as YAML
    Info,
    /// Print an identity as YAML
    Show(IdentityArgs),
    /// Trust a client certificate, with the rights of its groups; without a file, print a token for `basalt remote add`
    Create {
        /// tls/NAME
        identity: String,
        /// PEM file with the certificate
        file: Option<PathBuf>,
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
    },
    /// Refuse an identity and the tokens that it made, and end its logins
    Disable(IdentityArgs),
    /// Accept a disabled identity again
    Enable(IdentityArgs),
    /// Delete an identity, with its logins and the tokens that it made
    #[command(visible_alias = "rm")]
    Delete(IdentityArgs),
    /// Add an identity to a group, or remove it
    #[command(subcommand)]
    Group(GroupCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Add an identity to a group
    Add {
        #[command(flatten)]
        identity: IdentityArgs,
        group: String,
    },
    /// Remove an identity from a group
    #[command(visible_alias = "rm")]
    Remove {
        #[command(flatten)]
        identity: IdentityArgs,
        group: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct IdentityArgs {
    /// METHOD/NAME or METHOD/ID, where METHOD is tls, oidc, local or bearer
    identity: String,
}

impl IdentityArgs {
    fn path(&self) -> Result<Path> {
        match self.identity.split_once('/') {
            Some((method @ ("tls" | "oidc" | "local" | "bearer"), name)) if !name.is_empty() => {
                Ok(Path::of_collection("auth/identities").segment(method).segment(name))
            }
            _ => bail!("{:?} is not METHOD/NAME, such as local/NAME: see `basalt auth identity list`", self.identity),
        }
    }
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let patch = async |args: &IdentityArgs, change: IdentityPut| -> Result<()> {
        Ok(client.submit_and_wait(Method::PATCH, args.path()?, Some(&change)).await?)
    };
    match command {
        Command::List(list) => list.run(&client, Path::of_collection("auth/identities"), table).await,
        Command::Info => object::show::<Current>(&client, Path::of_collection("auth/identities/current")).await,
        Command::Show(args) => object::show::<Identity>(&client, args.path()?).await,
        Command::Create { identity, file, groups } => create(context, &identity, file, groups).await,
        Command::Disable(args) => patch(&args, IdentityPut { disabled: Some(true), ..IdentityPut::default() }).await,
        Command::Enable(args) => patch(&args, IdentityPut { disabled: Some(false), ..IdentityPut::default() }).await,
        Command::Delete(args) => object::delete(context, args.path()?, &format!("identity {}", args.identity)).await,
        Command::Group(GroupCommand::Add { identity: args, group }) => {
            // A `PATCH` adds these groups to those that the identity has.
            patch(&args, IdentityPut { groups: Some(vec![group]), ..IdentityPut::default() }).await
        }
        Command::Group(GroupCommand::Remove { identity: args, group }) => {
            let tagged_identity = client.get_tagged::<Identity>(args.path()?).await?;
            ensure!(tagged_identity.value.groups.contains(&group), "{} is not in group {group}", args.identity);
            let groups = Some(tagged_identity.value.groups.into_iter().filter(|name| *name != group).collect());
            Ok(client
                .replace(
                    args.path()?,
                    &IdentityPut { groups, ..IdentityPut::default() },
                    tagged_identity.etag.as_deref(),
                )
                .await?)
        }
    }
}

async fn create(context: &Context, identity: &str, file: Option<PathBuf>, groups: Vec<String>) -> Result<()> {
    let Some(name) = identity.strip_prefix("tls/") else {
        bail!("{identity:?} is not tls/NAME: `basalt auth user` adds local users, and `basalt auth token` API tokens");
    };
    let client = context.client()?;
    let request = TlsPost { name: name.to_owned(), groups, ..TlsPost::default() };
    let Some(file) = file else {
        let token = client.create_pending_identity(&request).await?;
        output::eprint_line(format!(
            "Token for {identity}, valid once; on the client, run `basalt remote add NAME TOKEN`:"
        ));
        return output::print_line(token.encode());
    };
    let pem = crate::edit::read_file(&file)?;
    let request = TlsPost { certificate: der_base64(&pem)?, ..request };
    client.submit_and_wait(Method::POST, Path::of_collection("auth/identities/tls"), Some(&request)).await?;
    context.report_success(format!("Created identity {identity}"))
}

/// Returns the text of the STATE column. The maker of an API token is the identity that created it.
pub(super) fn state_text(identity: &Identity) -> &'static str {
    // `format_date_time` returns an empty text for the time by which the API means "never".
    let expiry = identity.expires_at.as_deref().filter(|time| !output::format_date_time(time).is_empty());
    let expiry = expiry.and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok());
    if identity.disabled {
        "disabled"
    } else if expiry.is_some_and(|time| time <= OffsetDateTime::now_utc()) {
        "expired"
    } else if identity.maker_disabled == Some(true) {
        "maker disabled"
    } else if identity.maker_logged_out == Some(true) {
        "maker logged out"
    } else {
        "enabled"
    }
}

fn table(identities: &[Identity]) -> Table {
    let mut table = Table::new(["METHOD", "NAME", "TYPE", "ID", "GROUPS", "STATE"]);
    for identity in identities {
        let Identity { authentication_method, name, kind, id, groups, .. } = identity;
        table.add_row([authentication_method, name, kind, id, &groups.join("\n"), state_text(identity)]);
    }
    table
}
