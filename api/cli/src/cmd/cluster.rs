//! `basalt cluster`: members, join tokens, groups, roles and the certificate.

mod evacuation;
mod fence;
mod group;
pub(super) mod plan;
mod upgrade_check;

use std::path::{Path as FilePath, PathBuf};

use anyhow::Result;
use basalt_client::{Path, Token};
use basalt_types::cluster::{Certificate, Member, MemberPut, WebCertificate};
use clap::Subcommand;

use crate::cmd::property::{Key, Pairs};
use crate::cmd::{init, token};
use crate::context::Context;
use crate::output::{self, Output};
use crate::retry::retry_on_conflict;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a single-use join token for a new member
    #[command(visible_alias = "add")]
    Token { name: String },
    /// List unused join tokens
    ListTokens {
        #[command(flatten)]
        output: Output,
    },
    /// Revoke the token of a host that has not joined yet
    RevokeToken { name: String },
    /// Join this host to the cluster that issued the token
    Join {
        token: String,
        /// API address of this member, HOST or HOST:PORT
        #[arg(long)]
        address: Option<String>,
    },
    /// List members
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Show a member
    Show { name: String },
    /// Show the load and storage usage of a member
    Info { name: String },
    /// Remove a member from the cluster
    #[command(visible_alias = "rm")]
    Remove {
        name: String,
        /// Also remove its instances and any images stored only on it
        #[arg(short, long)]
        force: bool,
    },
    /// Evacuate a member for maintenance: move its instances away, or stop those that cannot be moved
    #[command(visible_alias = "evac")]
    Evacuate {
        name: String,
        /// Apply this action to all instances, overriding `cluster.evacuate`
        #[arg(long, value_name = "MODE", value_parser = ["migrate", "stop", "force-stop"])]
        action: Option<String>,
        /// Only list the planned action for each instance
        #[arg(long, conflicts_with = "from_plan")]
        plan: bool,
        #[command(flatten)]
        saved_plan: plan::SavedPlanArgs,
        #[command(flatten)]
        output: Output,
    },
    /// End an evacuation: move the instances back, and accept new ones again
    Restore {
        name: String,
        /// Only list the planned action for each instance
        #[arg(long, conflicts_with = "from_plan")]
        plan: bool,
        #[command(flatten)]
        saved_plan: plan::SavedPlanArgs,
        #[command(flatten)]
        output: Output,
    },
    /// Fail over the instances of a powered-off member to other members
    ///
    /// Instances with a standby copy on another member are taken over, with or without `replication.failover`. All others stay
    /// down.
    Fence(fence::Fence),
    /// Move running instances off members whose memory or CPU is loaded much more than on other members
    ///
    /// Containers restart at the end of their move. Instances that were placed on a member by name are not moved, nor
    /// are those that would have to be stopped.
    Rebalance {
        /// Only list the planned moves
        #[arg(long, conflicts_with = "from_plan")]
        plan: bool,
        #[command(flatten)]
        saved_plan: plan::SavedPlanArgs,
        #[command(flatten)]
        output: Output,
    },
    /// List what the upgrade from 0.1.0 changes for this cluster. Run it with the new client, before upgrading any member
    UpgradeCheck {
        #[command(flatten)]
        output: Output,
    },
    /// Rename a member
    #[command(visible_alias = "mv")]
    Rename { name: String, new_name: String },
    /// Edit a member as YAML: roles, failure domain, groups, configuration
    Edit { name: String },
    /// Print the value of a member configuration key
    Get {
        name: String,
        #[command(flatten)]
        key: Key,
    },
    /// Set member configuration keys
    Set {
        name: String,
        #[command(flatten)]
        pairs: Pairs,
    },
    /// Unset a member configuration key
    Unset {
        name: String,
        #[command(flatten)]
        key: Key,
    },
    /// Manage member groups
    #[command(subcommand)]
    Group(group::Command),
    /// Manage member roles: ovn-chassis, database-client
    #[command(subcommand)]
    Role(RoleCommand),
    /// Replace the CA by which members recognize each other, and the key of each member, without an outage
    RotateCa,
    /// Replace the API certificate on all members
    UpdateCertificate {
        /// Certificate file (PEM)
        certificate: PathBuf,
        /// Private key file (PEM)
        private_key: PathBuf,
    },
    /// Replace the certificate that all members present at core.web_address
    UpdateWebCertificate {
        /// Certificate file (PEM), with the intermediate certificates after the server's
        certificate: PathBuf,
        /// Private key file (PEM)
        private_key: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add roles to a member
    Add {
        member: String,
        #[arg(required = true, value_delimiter = ',', value_name = "ROLE")]
        roles: Vec<String>,
    },
    /// Remove roles from a member
    Remove {
        member: String,
        #[arg(required = true, value_delimiter = ',', value_name = "ROLE")]
        roles: Vec<String>,
    },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    match command {
        Command::Join { token, address } => {
            let plan = init::join_plan(&token, address.as_deref())?;
            return Box::pin(init::execute(context, &context.conf.local_client(), plan)).await;
        }
        Command::Group(command) => return group::run(context, command).await,
        Command::Role(command) => return run_role_command(context, command).await,
        Command::Fence(command) => return fence::run(context, command).await,
        Command::UpgradeCheck { output } => return Box::pin(upgrade_check::run(context, output)).await,
        Command::List { output } => return list(context, output).await,
        Command::Rebalance { plan, saved_plan, output } => return rebalance(context, plan, &saved_plan, output).await,
        Command::ListTokens { output } => {
            return token::list(&context.client()?, token::TokenKind::Member, output).await;
        }
        Command::RevokeToken { name } => {
            token::revoke(&context.client()?, token::TokenKind::Member, &name).await?;
            return context.report_success(format!("Revoked the token for {name}"));
        }
        Command::RotateCa => return rotate_ca(context).await,
        Command::UpdateCertificate { certificate, private_key } => {
            return update_certificate(context, &certificate, &private_key).await;
        }
        Command::UpdateWebCertificate { certificate, private_key } => {
            let request = WebCertificate {
                certificate: crate::edit::read_file(&certificate)?,
                key: crate::edit::read_file(&private_key)?,
            };
            context.client()?.replace(Path::of_collection("cluster/web-certificate"), &request, None).await?;
            return context.report_success("Replaced the web certificate");
        }
        Command::Token { .. }
        | Command::Show { .. }
        | Command::Info { .. }
        | Command::Remove { .. }
        | Command::Evacuate { .. }
        | Command::Restore { .. }
        | Command::Rename { .. }
        | Command::Edit { .. }
        | Command::Get { .. }
        | Command::Set { .. }
        | Command::Unset { .. } => {}
    }
    run_member_command(context, command).await
}

async fn run_member_command(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::Token { name } => {
            let token = client.create_join_token(&name).await?;
            if !context.is_quiet() {
                output::eprint_line(format!(
                    "Single-use token for {name}, valid until {}:",
                    output::format_date_time(&token.expires_at)
                ));
            }
            output::print_line(token.encode())
        }
        Command::Show { name } => output::print(&output::to_yaml(&client.member(&name).await?.value)?),
        Command::Info { name } => output::print(&output::to_yaml(&client.member_state(&name).await?)?),
        Command::Remove { name, force } => {
            client.remove_member(&name, force).await?;
            context.report_success(format!("Removed {name}"))
        }
        Command::Evacuate { name, action, plan, saved_plan, output } => {
            let mode = action.unwrap_or_default();
            if plan {
                return plan::list(client.plan_evacuation(&name, &mode).await?, output);
            }
            let operation = client.start_member_action(&name, "evacuate", &mode, saved_plan.read().await?).await?;
            evacuation::wait_and_report(
                context,
                &operation,
                &format!("Evacuating {name}"),
                &format!("Evacuated {name}"),
                output,
            )
            .await
        }
        Command::Restore { name, plan: true, output, .. } => plan::list(client.plan_restore(&name).await?, output),
        Command::Restore { name, saved_plan, output, .. } => {
            let no_mode = "";
            let operation = client.start_member_action(&name, "restore", no_mode, saved_plan.read().await?).await?;
            evacuation::wait_and_report(
                context,
                &operation,
                &format!("Restoring {name}"),
                &format!("Restored {name}"),
                output,
            )
            .await
        }
        Command::Rename { name, new_name } => Ok(client.rename_member(&name, &new_name).await?),
        Command::Edit { name } => {
            let member_with_etag = client.member(&name).await?;
            let request = crate::edit::edit(
                &writable_fields(member_with_etag.value.clone()),
                &member_with_etag.value,
                context.editor.as_deref(),
            )?;
            Ok(client.replace_member(&name, &request, member_with_etag.etag.as_deref()).await?)
        }
        Command::Get { name, key } => {
            let member = client.member(&name).await?.value;
            key.print(&member, &member.config)
        }
        Command::Set { name, pairs } => {
            // With `--property`, `keys_or_set_properties` sets the member's properties itself and returns `None`.
            // Otherwise it returns the configuration keys to set.
            let Some(keys) = pairs.keys_or_set_properties(&client, member_path(&name)).await? else { return Ok(()) };
            modify_member(context, &name, |member| member.config.extend(keys)).await
        }
        Command::Unset { name, key } => {
            if key.unset_if_property(&client, member_path(&name)).await? {
                return Ok(());
            }
            modify_member(context, &name, |member| key.remove(&mut member.config)).await?
        }
        Command::Join { .. }
        | Command::ListTokens { .. }
        | Command::RevokeToken { .. }
        | Command::Group(_)
        | Command::Role(_)
        | Command::Fence(_)
        | Command::List { .. }
        | Command::UpgradeCheck { .. }
        | Command::Rebalance { .. }
        | Command::RotateCa
        | Command::UpdateWebCertificate { .. }
        | Command::UpdateCertificate { .. } => unreachable!("handled by the caller"),
    }
}

async fn rotate_ca(context: &Context) -> Result<()> {
    let client = context.client()?;
    let operation =
        client.start_operation(basalt_client::Method::POST, Path::of_collection("cluster/ca"), None::<&()>).await?;
    context.wait_for(&client, &operation, "Replacing the CA").await?;
    context.report_success(
        "Replaced the CA and the keys of all members; save the state again. If a state backup has leaked, also run \
         `basalt cluster update-certificate`",
    )
}

async fn update_certificate(context: &Context, certificate: &FilePath, private_key: &FilePath) -> Result<()> {
    let cluster_certificate = crate::edit::read_file(certificate)?;
    let cluster_certificate_key = crate::edit::read_file(private_key)?;
    let fingerprint = basalt_client::pem_fingerprint(&cluster_certificate)?;
    let request = Certificate { cluster_certificate, cluster_certificate_key };
    context.client()?.replace(Path::of_collection("cluster/certificate"), &request, None).await?;
    // Pin the new fingerprint, or this client would refuse the new certificate.
    let mut remotes = context.conf.remotes()?;
    let name = context.remote_name(&remotes);
    if let Some(remote) = remotes.remotes.get_mut(&name) {
        remote.fingerprint = fingerprint;
        context.conf.save_remotes(&remotes)?;
    }
    context.report_success("Replaced the certificate; other clients must add this remote again")
}

async fn list(context: &Context, output: Output) -> Result<()> {
    let mut members = context.client()?.members().await?;
    members.sort_by(|a, b| a.server_name.cmp(&b.server_name));
    output.print_list(&members, || {
        let headings = ["NAME", "URL", "ROLES", "ARCHITECTURE", "FAILURE DOMAIN", "DESCRIPTION", "STATE", "MESSAGE"];
        let mut table = Table::new(headings);
        for member in &members {
            let roles = member.roles.join("\n");
            let status = member.status.to_uppercase();
            let row = [
                &member.server_name,
                &member.url,
                &roles,
                &member.architecture,
                &member.failure_domain,
                &member.description,
                &status,
            ];
            table.add_row(row.into_iter().chain([&member.message]));
        }
        table
    })
}

/// With `is_plan_only`, only lists the planned moves. `saved_plan` may name a list of moves that the user has
/// confirmed; the server moves nothing if that list is out of date.
async fn rebalance(
    context: &Context,
    is_plan_only: bool,
    saved_plan: &plan::SavedPlanArgs,
    output: Output,
) -> Result<()> {
    let client = context.client()?;
    if is_plan_only {
        return plan::list(client.plan_rebalance().await?, output);
    }
    let operation = client.rebalance(saved_plan.read().await?).await?;
    let final_operation = context.wait_for(&client, &operation, "Rebalancing").await?;
    match final_operation.metadata.as_ref().and_then(|metadata| metadata.get("moved")?.as_u64()) {
        Some(1..) => context.report_success("Moved instances: see `basalt list`"),
        Some(0) | None => context.report_success("There is nothing to move"),
    }
}

async fn run_role_command(context: &Context, command: RoleCommand) -> Result<()> {
    match command {
        RoleCommand::Add { member, roles } => {
            modify_member(context, &member, |member| {
                let added_roles: Vec<String> = roles.into_iter().filter(|role| !member.roles.contains(role)).collect();
                member.roles.extend(added_roles);
            })
            .await
        }
        RoleCommand::Remove { member, roles } => {
            modify_member(context, &member, |member| member.roles.retain(|role| !roles.contains(role))).await
        }
    }
}

fn member_path(member: &str) -> Path {
    Path::of_collection("cluster/members").segment(member)
}

/// Reads a member, applies `change` and writes it back. Returns the result of `change`.
async fn modify_member<T>(context: &Context, name: &str, change: impl Clone + FnOnce(&mut Member) -> T) -> Result<T> {
    let client = context.client()?;
    retry_on_conflict(async || {
        let member_with_etag = client.member(name).await?;
        let mut member = member_with_etag.value;
        let result = change.clone()(&mut member);
        client.replace_member(name, &writable_fields(member), member_with_etag.etag.as_deref()).await?;
        Ok(result)
    })
    .await
}

fn writable_fields(member: Member) -> MemberPut {
    MemberPut {
        roles: Some(member.roles),
        failure_domain: Some(member.failure_domain),
        description: Some(member.description),
        config: Some(member.config),
        groups: Some(member.groups),
    }
}
