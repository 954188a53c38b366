//! One module for each group of commands. Each function takes the parsed arguments and the [`Context`].

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod create;
pub(crate) mod device;
mod doctor;
pub(crate) mod exec;
pub(crate) mod export;
pub(crate) mod file;
// Moves an instance or volume between Basalt and LXD or Incus as a backup file.
mod file_transfer;
mod history;
pub(crate) mod image;
pub(crate) mod import;
pub(crate) mod import_vm;
pub(crate) mod info;
pub(crate) mod init;
pub(crate) mod list;
pub(crate) mod login;
pub(crate) mod manpage;
// `config metadata` and `config template`: the image metadata and templates of an instance.
mod metadata;
pub(crate) mod migration;
pub(crate) mod monitor;
pub(crate) mod network;
// The commands that all kinds of objects share, such as `show` and `edit`.
pub(crate) mod object;
pub(crate) mod operation;
pub(crate) mod profile;
pub(crate) mod project;
// The arguments of `get`, `set` and `unset`.
pub(crate) mod property;
pub(crate) mod publish;
// Builds the body of the `PUT` request that updates an instance.
mod put_instance;
pub(crate) mod query;
pub(crate) mod rebuild;
pub(crate) mod recover;
// `copy` and `move`.
pub(crate) mod relocate;
pub(crate) mod remote;
// Copies and moves between clusters.
pub(crate) mod remote_copy;
pub(crate) mod snapshot;
// Starts, stops, pauses, deletes and renames instances.
pub(crate) mod state;
pub(crate) mod storage;
// Unused join tokens and trust tokens.
mod token;
pub(crate) mod top;
pub(crate) mod trust;
pub(crate) mod version;
pub(crate) mod warning;
mod watch;
pub(crate) mod web;

use anyhow::Result;
use clap::Subcommand;

use crate::context::Context;

/// All commands, in the order of the help.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster on this host, or join one
    Init(init::Init),
    /// Manage cluster members and groups
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Recover instances and volumes of a lost cluster from the storage pools of the members
    Recover(recover::Recover),
    /// List instances
    #[command(visible_alias = "ls")]
    List(list::List),
    /// Create and start an instance
    Launch(create::Create),
    /// Create an instance without starting it
    Create(create::Create),
    /// Start instances, or resume paused ones
    Start(state::Start),
    /// Stop instances
    Stop(state::Stop),
    /// Restart instances
    Restart(state::Restart),
    /// Pause instances
    #[command(visible_alias = "freeze")]
    Pause(state::InstanceNames),
    /// Resume paused instances
    #[command(visible_alias = "unfreeze")]
    Resume(state::InstanceNames),
    /// Delete instances
    #[command(visible_alias = "rm")]
    Delete(state::Delete),
    /// Rename a stopped instance
    Rename(state::Rename),
    /// Copy an instance, or one of its snapshots
    #[command(visible_alias = "cp")]
    Copy(relocate::Copy),
    /// Move an instance to another member, pool, project or cluster, or rename it
    #[command(visible_alias = "mv")]
    Move(relocate::Move),
    /// Manage instance moves in progress
    #[command(subcommand)]
    Migration(migration::Command),
    /// Replace the root disk of an instance with an image or an empty one; its data is lost
    Rebuild(rebuild::Rebuild),
    /// Export an instance and its snapshots to a backup file
    Export(export::Export),
    /// Create an instance from a backup file
    Import(import::Import),
    /// Create an instance from a VMware, VirtualBox, Hyper-V or Proxmox VM, or from a disk image
    ///
    /// For example, `basalt import-vm web.ova --plan` shows what would be created, and `basalt import-vm web.ova --network
    /// "VM Network=lan"` creates it, connected to the network lan.
    ImportVm(import_vm::ImportVm),
    /// Manage instance snapshots
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Manage scheduled, encrypted backups to external storage
    ///
    /// A backup target is a directory of any member, such as a mounted disk, or a bucket of an S3 store.
    /// Instances and storage volumes are backed up to the target named in their key backups.target.
    /// The first backup of each month is full; the others are incremental.
    ///
    /// To begin, create a key, and copy that file to all members and to a safe place. Without it, the backups cannot be restored:
    ///
    ///     basalt backup key /etc/basalt/backup/nas.key
    ///     basalt backup target create nas dir path=/mnt/nas
    ///     basalt profile set default backups.target=nas
    ///
    /// Verify the backups regularly:
    ///
    ///     basalt backup verify nas
    #[command(subcommand, verbatim_doc_comment)]
    Backup(backup::Command),
    /// Run a program in an instance
    Exec(exec::Exec),
    /// Open a shell in an instance
    Shell(exec::Shell),
    /// Attach to the console of an instance
    Console(console::Console),
    /// Manage files in instances
    #[command(subcommand)]
    File(file::Command),
    /// Show details of an instance or of the server
    Info(info::Info),
    /// Manage the configuration of instances and of the server
    #[command(subcommand)]
    Config(config::Command),
    /// Manage profiles: configuration shared by instances
    #[command(subcommand)]
    Profile(profile::Command),
    /// Manage projects: namespaces with limits
    #[command(subcommand)]
    Project(project::Command),
    /// Manage images
    #[command(subcommand)]
    Image(image::Command),
    /// Create an image from a stopped instance or a snapshot
    Publish(publish::Publish),
    /// Manage networks
    #[command(subcommand)]
    Network(network::Command),
    /// Manage storage pools
    #[command(subcommand)]
    Storage(storage::Command),
    /// Manage running operations
    #[command(subcommand)]
    Operation(operation::Command),
    /// Manage cluster warnings
    #[command(subcommand)]
    Warning(warning::Command),
    /// Check the hosts and the cluster, and print the remedy for each problem
    ///
    /// The exit status is 1 if there are errors. If the agent does not answer, run `basaltd --doctor` on its host.
    Doctor(doctor::Doctor),
    /// Show the audit log: who did what, newest first
    ///
    /// Without --project, it covers all projects that you may see.
    Audit(audit::Audit),
    /// Print events as they happen
    Monitor(monitor::Monitor),
    /// Show the live resource usage of members and instances
    Top(top::Top),
    /// List instances, then print their changes as they happen
    Watch(watch::Watch),
    /// Show the past resource usage of an instance, a member or a storage pool
    History(history::History),
    /// Manage remotes: clusters and image servers
    #[command(subcommand)]
    Remote(remote::Command),
    /// Print a link that logs in to the web console
    Web(web::Web),
    /// Log in to a remote with an API token or a password, instead of using a certificate
    ///
    /// Secrets are read from the terminal, or from standard input. A token in BASALT_TOKEN is used instead of any stored
    /// credential. For OpenID Connect, use the stock incus client, or an API token made in the console.
    Login(login::Login),
    /// End and forget the login to a remote
    Logout(login::Logout),
    /// Manage trusted clients
    #[command(subcommand)]
    Trust(trust::Command),
    /// Manage identities, groups and permissions
    #[command(subcommand)]
    Auth(auth::Auth),
    /// Print a shell completion script
    ///
    /// For bash, add this line to ~/.bashrc: source <(basalt completion bash)
    Completion(completion::Completion),
    /// Write a manual page for each command
    #[command(hide = true)]
    Manpage(manpage::Manpage),
    /// Send a request to the API
    Query(query::Query),
    /// Show the client and server versions
    Version(version::Version),
}

/// Runs a command and returns the exit code. `build_command_tree` returns clap's description of all commands, from
/// which the manual pages are generated.
pub(crate) async fn run(context: &Context, command: Command, build_command_tree: fn() -> clap::Command) -> Result<u8> {
    match command {
        Command::Exec(args) => return Box::pin(exec::exec(context, args)).await,
        Command::Shell(args) => return Box::pin(exec::shell(context, args)).await,
        Command::Query(args) => return query::query(context, args).await,
        Command::Network(command) => return Box::pin(network::run(context, command)).await,
        Command::Doctor(args) => return Box::pin(doctor::doctor(context, args)).await,
        Command::Init(args) => Box::pin(init::init(context, args)).await,
        Command::Cluster(command) => Box::pin(cluster::run(context, command)).await,
        Command::Recover(args) => Box::pin(recover::recover(context, args)).await,
        Command::List(args) => list::list(context, &args).await,
        // The last argument says whether to start the new instance.
        Command::Launch(args) => Box::pin(create::create(context, args, true)).await,
        Command::Create(args) => Box::pin(create::create(context, args, false)).await,
        Command::Start(args) => Box::pin(state::start(context, args)).await,
        Command::Stop(args) => Box::pin(state::stop(context, args)).await,
        Command::Restart(args) => Box::pin(state::restart(context, args)).await,
        Command::Pause(args) => Box::pin(state::pause(context, args)).await,
        Command::Resume(args) => Box::pin(state::resume(context, args)).await,
        Command::Delete(args) => Box::pin(state::delete(context, args)).await,
        Command::Rename(args) => Box::pin(state::rename(context, args)).await,
        Command::Copy(args) => Box::pin(relocate::copy(context, args)).await,
        Command::Move(args) => Box::pin(relocate::relocate(context, args)).await,
        Command::Migration(command) => Box::pin(migration::run(context, command)).await,
        Command::Rebuild(args) => Box::pin(rebuild::rebuild(context, args)).await,
        Command::Export(args) => Box::pin(export::export(context, args)).await,
        Command::Import(args) => Box::pin(import::import(context, args)).await,
        Command::ImportVm(args) => Box::pin(import_vm::import(context, args)).await,
        Command::Snapshot(command) => Box::pin(snapshot::run(context, command)).await,
        Command::Backup(command) => Box::pin(backup::run(context, command)).await,
        Command::Console(args) => Box::pin(console::console(context, args)).await,
        Command::File(command) => Box::pin(file::run(context, &context.client()?, command)).await,
        Command::Info(args) => info::info(context, args).await,
        Command::Config(command) => Box::pin(config::run(context, command)).await,
        Command::Profile(command) => Box::pin(profile::run(context, command)).await,
        Command::Project(command) => Box::pin(project::run(context, command)).await,
        Command::Image(command) => Box::pin(image::run(context, command)).await,
        Command::Publish(args) => Box::pin(publish::publish(context, args)).await,
        Command::Storage(command) => Box::pin(storage::run(context, command)).await,
        Command::Operation(command) => Box::pin(operation::run(context, command)).await,
        Command::Warning(command) => Box::pin(warning::run(context, command)).await,
        Command::Audit(args) => Box::pin(audit::audit(context, args)).await,
        Command::Monitor(args) => monitor::monitor(context, args).await,
        Command::Top(args) => Box::pin(top::top(context, args)).await,
        Command::Watch(args) => Box::pin(watch::watch(context, args)).await,
        Command::History(args) => Box::pin(history::history(context, args)).await,
        Command::Remote(command) => Box::pin(remote::run(context, command)).await,
        Command::Web(args) => Box::pin(web::web(context, args)).await,
        Command::Login(args) => Box::pin(login::login(context, args)).await,
        Command::Logout(args) => Box::pin(login::logout(context, args)).await,
        Command::Trust(command) => Box::pin(trust::run(context, command)).await,
        Command::Auth(command) => Box::pin(auth::run(context, command)).await,
        Command::Completion(args) => completion::completion(&args),
        Command::Manpage(args) => manpage::write(&args, build_command_tree()),
        Command::Version(args) => version::version(context, args).await,
    }?;
    Ok(0)
}
