//! `basalt project`: manages projects, and selects the default one.

use anyhow::{Result, bail};
use basalt_client::{Client, Method, Object, Path};
use basalt_types::project::Project;
use clap::Subcommand;

use crate::cmd::object::{self, Configurable};
use crate::conf::Remotes;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;
use crate::{pairs, terminal};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List projects
    List(object::ListArgs),
    /// Print a project as YAML
    Show { name: String },
    /// Print limits and resource usage of a project
    Info {
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Create a project; reads YAML from standard input if that is not a terminal
    Create {
        name: String,
        #[arg(long, default_value = "")]
        description: String,
        #[arg(short, long, value_name = "KEY=VALUE")]
        config: Vec<String>,
    },
    /// Edit a project as YAML
    Edit { name: String },
    // The subcommands for single configuration keys: `get`, `set` and `unset`.
    #[command(flatten)]
    Key(object::KeyCommand<object::Name>),
    /// Rename a project
    Rename(object::RenameArgs),
    /// Delete an empty project
    #[command(visible_alias = "rm")]
    Delete {
        name: String,
        /// Also delete everything in the project: instances, images, networks and profiles
        #[arg(short, long)]
        force: bool,
    },
    /// Set the default project for the current remote
    Switch { name: String },
    /// Print the name of the current project
    GetCurrent,
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => {
            list.run(&client, Path::of_collection(Project::COLLECTION), |projects| table(projects, client.project()))
                .await
        }
        Command::Show { name } => object::show::<Project>(&client, Project::path(&name)).await,
        Command::Info { name, output } => info(&client, &name, output).await,
        Command::Create { name, description, config } => {
            let pairs = pairs::parse(&config)?;
            let mut request = Project { name: name.clone(), ..crate::edit::read_optional_object(&Project::default())? };
            request.config.extend(pairs);
            if !description.is_empty() {
                request.description = description;
            }
            client.create::<Project>(&request).await?;
            context.report_success(format!("Created project {name}"))
        }
        Command::Edit { name } => Project::edit(context, Project::path(&name)).await,
        Command::Key(command) => command.run::<Project>(&client, |id| Project::path(&id.name)).await,
        Command::Rename(rename) => rename.run(&client, Project::path).await,
        Command::Delete { name, force: false } => {
            client.delete::<Project>(&name).await?;
            reset_default_project(context, &name)?;
            context.report_success(format!("Deleted project {name}"))
        }
        Command::Delete { name, force: true } => {
            if terminal::is_interactive() && !terminal::confirm(&format!("Delete project {name} and all its contents"))?
            {
                bail!("{name} was not deleted");
            }
            let path = Path::of_collection("projects").segment(&name).with_query("force", "1");
            client.submit_and_wait(Method::DELETE, path, None::<&()>).await?;
            reset_default_project(context, &name)?;
            context.report_success(format!("Deleted project {name}"))
        }
        Command::Switch { name } => switch(context, &client, &name).await,
        Command::GetCurrent => output::print_line(client.project()),
    }
}

fn table(projects: &[Project], current_project: &str) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "USED BY"]);
    for project in projects {
        let current_marker = if project.name == current_project { " (current)" } else { "" };
        let name = format!("{}{current_marker}", project.name);
        table.add_row([&name, &project.description, &project.used_by.len().to_string()]);
    }
    table
}

async fn info(client: &Client, name: &str, output: Output) -> Result<()> {
    let state = client.project_state(name).await?;
    output.print_list(&[&state], || {
        let mut table = Table::new(["RESOURCE", "LIMIT", "USAGE"]);
        for (resource, limit_and_usage) in &state.resources {
            let is_bytes = matches!(resource.as_str(), "images" | "memory" | "traffic") || resource.starts_with("disk");
            let format_amount = |number: i64| match u64::try_from(number) {
                Ok(bytes) if is_bytes => output::format_bytes(bytes),
                _ => number.to_string(),
            };
            let limit =
                if limit_and_usage.limit < 0 { "UNLIMITED".to_owned() } else { format_amount(limit_and_usage.limit) };
            table.add_row([resource.to_uppercase(), limit, format_amount(limit_and_usage.usage)]);
        }
        table
    })
}

async fn switch(context: &Context, client: &Client, name: &str) -> Result<()> {
    // Fetch the project only to check that it exists.
    client.object::<Project>(name).await?;
    let mut remotes = context.conf.remotes()?;
    *default_project_mut(context, &mut remotes) = (name != "default").then(|| name.to_owned());
    context.conf.save_remotes(&remotes)
}

/// Returns the setting in the client's configuration that holds the default project of the current remote. A remote
/// without an entry of its own uses the top-level setting `remotes.project`.
fn default_project_mut<'a>(context: &Context, remotes: &'a mut Remotes) -> &'a mut Option<String> {
    let remote = context.remote_name(remotes);
    match remotes.remotes.get_mut(&remote) {
        Some(remote_config) => &mut remote_config.project,
        None => &mut remotes.project,
    }
}

/// Resets the default project of the current remote if it is the deleted project `name`.
fn reset_default_project(context: &Context, name: &str) -> Result<()> {
    let mut remotes = context.conf.remotes()?;
    let default_project = default_project_mut(context, &mut remotes);
    if default_project.as_deref() != Some(name) {
        return Ok(());
    }
    *default_project = None;
    context.conf.save_remotes(&remotes)
}
