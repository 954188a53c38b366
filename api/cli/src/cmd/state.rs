//! Start, stop, pause, delete and rename instances. Several instances are processed in parallel. All failures are
//! printed, and any of them makes the command fail.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Path};
use basalt_types::Map;
use basalt_types::instance::{self, Instance, StatePut};
use basalt_types::state::Action;
use clap::Args;
use futures_util::future::join_all;

use crate::cmd::property;
use crate::context::Context;
use crate::number::parse_number;
use crate::{output, terminal};

/// The timeout value that means no limit, which is the default of a clean shutdown.
const NO_TIMEOUT: i64 = -1;
/// Status codes of instances in the API.
pub(super) const STOPPED: u16 = 102;
const RUNNING: u16 = 103;
const FROZEN: u16 = 110;
pub(super) const ERROR: u16 = 112;

#[derive(Debug, Args)]
pub(crate) struct InstanceNames {
    /// Names of the instances
    #[arg(required_unless_present = "all")]
    names: Vec<String>,
    /// All instances of the project
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Start {
    #[command(flatten)]
    names: InstanceNames,
    /// Cold-boot virtual machines, discarding the state saved by `stop --stateful`
    #[arg(long)]
    stateless: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    // A stop takes the same options as a restart.
    #[command(flatten)]
    shutdown: Restart,
    /// Save the memory of virtual machines and restore it at the next start
    #[arg(long, conflicts_with_all = ["force", "timeout"])]
    stateful: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Restart {
    #[command(flatten)]
    names: InstanceNames,
    /// Kill the instances immediately
    #[arg(short, long)]
    force: bool,
    /// Seconds to wait for a clean shutdown [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = parse_number::<u32>)]
    timeout: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Names of the instances
    #[arg(required = true)]
    names: Vec<String>,
    /// Kill and delete running instances. Those on an offline member are deleted when it is back online
    #[arg(short, long)]
    force: bool,
    /// Prompt before each deletion
    #[arg(short, long)]
    interactive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Rename {
    name: String,
    new_name: String,
}

pub(crate) async fn start(context: &Context, args: Start) -> Result<()> {
    let client = context.client()?;
    let jobs = resolve_names(&client, args.names, Action::Start)
        .await?
        .into_iter()
        .map(|name| start_one(context, client.clone(), name, args.stateless));
    combine_results(join_all(jobs).await)
}

async fn start_one(context: &Context, client: Client, name: String, stateless: bool) -> Result<()> {
    let instance = client.instance(&name).await.map_err(|e| error_with_name(&name, e))?.value;
    let request = if instance.status_code == FROZEN {
        state_request(Action::Unfreeze)
    } else {
        StatePut { stateful: instance.stateful && !stateless, ..state_request(Action::Start) }
    };
    change_state(context, &client, &name, request, "Starting").await
}

pub(crate) async fn stop(context: &Context, args: Stop) -> Result<()> {
    change_each(context, args.shutdown, Action::Stop, args.stateful, "Stopping").await
}

pub(crate) async fn restart(context: &Context, args: Restart) -> Result<()> {
    let stateful = false;
    change_each(context, args, Action::Restart, stateful, "Restarting").await
}

pub(crate) async fn pause(context: &Context, names: InstanceNames) -> Result<()> {
    let stateful = false;
    change_each(context, Restart { names, force: false, timeout: None }, Action::Freeze, stateful, "Pausing").await
}

pub(crate) async fn resume(context: &Context, names: InstanceNames) -> Result<()> {
    let stateful = false;
    change_each(context, Restart { names, force: false, timeout: None }, Action::Unfreeze, stateful, "Resuming").await
}

/// Applies `action` to the selected instances in parallel. `Restart` serves as the options of every action. `activity`
/// is the verb in the progress message.
async fn change_each(context: &Context, args: Restart, action: Action, stateful: bool, activity: &str) -> Result<()> {
    let client = context.client()?;
    let timeout = args.timeout.map_or(NO_TIMEOUT, i64::from);
    let request = StatePut { force: args.force, timeout, stateful, ..state_request(action) };
    let names = resolve_names(&client, args.names, action).await?;
    combine_results(
        join_all(names.iter().map(|name| change_state(context, &client, name, request.clone(), activity))).await,
    )
}

pub(crate) async fn delete(context: &Context, mut args: Delete) -> Result<()> {
    let client = context.client()?;
    if args.interactive {
        let mut confirmed_names = Vec::new();
        for name in args.names {
            if terminal::confirm(&format!("Delete {name}"))? {
                confirmed_names.push(name);
            }
        }
        args.names = confirmed_names;
    }
    combine_results(join_all(args.names.iter().map(|name| delete_one(context, &client, name, args.force))).await)
}

async fn delete_one(context: &Context, client: &Client, name: &str, force: bool) -> Result<()> {
    let status = client.instance(name).await.map_err(|e| error_with_name(name, e))?.value.status_code;
    if needs_stop(status) && !force {
        bail!("{name} is running: stop it first, or use --force");
    }
    // An instance on an unreachable member has the status `ERROR`. It cannot be stopped, so with `force`, the API is
    // asked to delete it when the member returns. Any other running instance is killed below, and then deleted.
    let may_defer = force && status == ERROR;
    let mut delete_result = client.delete_instance(name, may_defer).await;
    if force && is_refused_as_running(&delete_result, instance::running::DELETE) {
        kill(context, client, name)
            .await
            .with_context(|| format!("{name} is not deleted: it cannot be stopped now"))?;
        let may_defer = false;
        delete_result = client.delete_instance(name, may_defer).await;
    }
    // With `force`, a missing instance is no error: an ephemeral instance is deleted when it stops.
    match delete_result {
        Ok(operation) => match context.wait_for(client, &operation, &format!("Deleting {name}")).await {
            Ok(_) => Ok(()),
            Err(error) => Err(error.context(name.to_owned())),
        },
        Err(error) if force && error.is_not_found() => Ok(()),
        Err(error) => Err(error_with_name(name, error)),
    }
}

pub(crate) async fn rename(context: &Context, args: Rename) -> Result<()> {
    let client = context.client()?;
    let request = instance::Rename { name: args.new_name, ..instance::Rename::default() };
    let operation = client.move_instance(&args.name, &request).await?;
    context.wait_for(&client, &operation, &format!("Renaming {}", args.name)).await.map(drop)
}

/// Names of the instances; with `--all`, those in a state that the action applies to.
async fn resolve_names(client: &Client, selection: InstanceNames, action: Action) -> Result<Vec<String>> {
    if !selection.all {
        return Ok(selection.names);
    }
    let filter = None;
    let all_projects = false;
    let mut instances = client.instances(filter, all_projects).await?;
    instances.retain(|full| applies_to(action, full.instance.status_code));
    Ok(instances.into_iter().map(|full| full.instance.name).collect())
}

fn applies_to(action: Action, status: u16) -> bool {
    match action {
        Action::Start => status != RUNNING,
        Action::Stop | Action::Restart => status == RUNNING || status == FROZEN,
        Action::Freeze => status == RUNNING,
        Action::Unfreeze => status == FROZEN,
    }
}

/// Whether the status code means that the guest is running or paused.
pub(super) fn is_active(code: u16) -> bool {
    code == RUNNING || code == FROZEN
}

/// Whether an instance with this status code must be stopped first.
pub(super) fn needs_stop(code: u16) -> bool {
    code != STOPPED && code != ERROR
}

/// Whether a request was refused with the message `refusal`, a constant of `instance::running`. Such a refusal means
/// that the running guest is the only obstacle.
pub(super) fn is_refused_as_running<T>(result: &basalt_client::Result<T>, refusal: &str) -> bool {
    matches!(result, Err(basalt_client::Error::Api { text, .. }) if text == refusal)
}

/// Stops an instance immediately.
async fn kill(context: &Context, client: &Client, name: &str) -> Result<()> {
    change_state(context, client, name, StatePut { force: true, ..state_request(Action::Stop) }, "Stopping").await
}

/// Kills an instance that [`restart_killed`] will start again.
pub(super) async fn kill_for_restart(context: &Context, client: &Client, instance: &Instance) -> Result<()> {
    let name = &instance.name;
    if !instance.ephemeral {
        return kill(context, client, name).await;
    }
    // An ephemeral instance would be deleted when it stops, so clear its `ephemeral` flag during the kill.
    let set_ephemeral = |value: &str| {
        let request = Map::from([("ephemeral".to_owned(), value.to_owned())]);
        property::set(client, Path::of_collection("instances").segment(name), request)
    };
    set_ephemeral("false").await?;
    let kill_result = kill(context, client, name).await;
    combine_results(vec![kill_result, set_ephemeral("true").await])
}

/// Starts an instance again after [`kill_for_restart`] has stopped it for a command such as `rebuild --force`.
pub(super) async fn restart_killed(context: &Context, client: &Client, name: &str) -> Result<()> {
    change_state(context, client, name, state_request(Action::Start), "Starting").await
}

fn state_request(action: Action) -> StatePut {
    StatePut { action: Some(action), timeout: NO_TIMEOUT, ..StatePut::default() }
}

async fn change_state(context: &Context, client: &Client, name: &str, request: StatePut, activity: &str) -> Result<()> {
    let operation = client.set_instance_state(name, &request).await.map_err(|e| error_with_name(name, e))?;
    let result = context.wait_for(client, &operation, &format!("{activity} {name}")).await;
    result.map(drop).map_err(|error| error.context(name.to_owned()))
}

fn error_with_name(name: &str, error: basalt_client::Error) -> anyhow::Error {
    anyhow::Error::from(error).context(name.to_owned())
}

/// Adds the instance name to a not-found error. The API's message has no name, because scripts match the exact message
/// of LXD and Incus.
pub(super) fn add_name_to_not_found_error(name: &str) -> impl FnOnce(basalt_client::Error) -> anyhow::Error {
    move |error| if error.is_not_found() { error_with_name(name, error) } else { error.into() }
}

/// Prints all failures but the first, which is returned and printed by the caller.
pub(super) fn combine_results(results: Vec<Result<()>>) -> Result<()> {
    let mut errors = results.into_iter().filter_map(Result::err);
    let first_error = errors.next();
    for error in errors {
        output::eprint_line(format!("Error: {error:#}"));
    }
    first_error.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_selects_instances_that_the_action_applies_to() {
        let chosen = |action| [STOPPED, RUNNING, FROZEN, ERROR].map(|status| applies_to(action, status));
        assert_eq!(chosen(Action::Start), [true, false, true, true]);
        assert_eq!(chosen(Action::Stop), [false, true, true, false]);
        assert_eq!(chosen(Action::Freeze), [false, true, false, false]);
        assert_eq!(chosen(Action::Unfreeze), [false, false, true, false]);
    }
}
