//! `basalt config metadata` and `basalt config template`: the image metadata of an instance, and the templates from
//! which files in the guest are generated.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Read};

use anyhow::{Context as _, Result};
use basalt_client::{Method, Path};
use basalt_types::Map;
use clap::Subcommand;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::{edit, output};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print the image metadata of an instance as YAML
    Show { instance: String },
    /// Edit the image metadata of an instance as YAML
    Edit { instance: String },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TemplateCommand {
    /// List the templates of an instance
    #[command(visible_alias = "ls")]
    List { instance: String },
    /// Print a template
    Show { instance: String, name: String },
    /// Create an empty template; the metadata defines which file it generates, and when
    Create { instance: String, name: String },
    /// Edit a template, or replace it with standard input
    Edit { instance: String, name: String },
    /// Delete a template
    #[command(visible_alias = "rm")]
    Delete { instance: String, name: String },
}

/// The editable form of the metadata. Property values are strings, even if they look like numbers.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Metadata {
    architecture: String,
    creation_date: i64,
    expiry_date: i64,
    properties: Map,
    templates: BTreeMap<String, Template>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Template {
    when: Vec<String>,
    create_only: bool,
    template: String,
    properties: Map,
}

fn metadata_path(instance: &str) -> Path {
    Path::of_collection("instances").segment(instance).segment("metadata")
}

fn template_path(instance: &str, name: &str) -> Path {
    metadata_path(instance).segment("templates").with_query("path", name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::Show { instance } => {
            output::print(&output::to_yaml(&client.get::<Metadata>(metadata_path(&instance)).await?)?)
        }
        Command::Edit { instance } => {
            // `get_tagged` returns the metadata with its ETag, so that `replace` cannot overwrite a concurrent change.
            let tagged_metadata = client.get_tagged::<Metadata>(metadata_path(&instance)).await?;
            // All fields of the metadata are writable.
            let writable_fields = &tagged_metadata.value;
            let edited_metadata: Metadata =
                edit::edit(writable_fields, &tagged_metadata.value, context.editor.as_deref())?;
            Ok(client.replace(metadata_path(&instance), &edited_metadata, tagged_metadata.etag.as_deref()).await?)
        }
    }
}

pub(super) async fn run_template(context: &Context, command: TemplateCommand) -> Result<()> {
    let client = context.client()?;
    match command {
        TemplateCommand::List { instance } => {
            let names: Vec<String> = client.get(metadata_path(&instance).segment("templates")).await?;
            names.iter().try_for_each(output::print_line)
        }
        TemplateCommand::Show { instance, name } => {
            let content = client.get_bytes(template_path(&instance, &name)).await?;
            output::print(&String::from_utf8_lossy(&content))
        }
        TemplateCommand::Create { instance, name } => {
            client.post_bytes(template_path(&instance, &name), Vec::new()).await?;
            context.report_success(format!("Created template {name}"))
        }
        TemplateCommand::Edit { instance, name } => {
            let path = template_path(&instance, &name);
            let content = if io::stdin().is_terminal() {
                edit::edit_bytes(&client.get_bytes(path.clone()).await?, context.editor.as_deref())?
            } else {
                let mut content = Vec::new();
                io::stdin().read_to_end(&mut content).context("cannot read standard input")?;
                content
            };
            Ok(client.post_bytes(path, content).await?)
        }
        TemplateCommand::Delete { instance, name } => {
            client.submit_and_wait(Method::DELETE, template_path(&instance, &name), None::<&()>).await?;
            context.report_success(format!("Deleted template {name}"))
        }
    }
}
