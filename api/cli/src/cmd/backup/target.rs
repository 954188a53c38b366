//! `basalt backup target`: manages the destinations of scheduled backups.

use anyhow::Result;
use basalt_client::{Client, Object};
use basalt_types::backup_target::{BackupTarget, Post};
use clap::Subcommand;

use crate::cmd::object;
use crate::context::Context;
use crate::output::{self, Output};
use crate::pairs;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("a target", "Remove an unused target; its backups are kept")))]
#[command(mut_subcommand("show", |show| show.about("Print a target as YAML, with the latest backup results")))]
pub(crate) enum Command {
    /// List backup targets
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Create a target, or reuse one with existing backups
    ///
    /// Its key is in /etc/basalt/backup/NAME.key on each member: see `basalt backup key`. For an
    /// S3 store, NAME.s3 beside it has the lines aws_access_key_id = ... and
    /// aws_secret_access_key = ...
    ///
    /// The directory must exist, and must not be shared with another cluster:
    ///
    ///     basalt backup target create nas dir path=/mnt/nas --target node1
    ///     basalt backup target create far s3 s3.endpoint=https://s3.example.org s3.bucket=safe
    ///
    /// By default, backups are made each night, and seven daily, four weekly and six monthly
    /// ones are kept:
    ///
    ///     basalt backup target set nas schedule=@hourly keep.hourly=24
    #[command(verbatim_doc_comment)]
    Create {
        name: String,
        /// dir or s3
        driver: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        /// Member that has the directory [default: the member handling the request]
        #[arg(long, value_name = "MEMBER")]
        target: Option<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    #[command(flatten)]
    Object(object::Command<object::Name>),
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List { output } => list(&client, output).await,
        Command::Create { name, driver, pairs, target, description } => {
            let request = Post { name: name.clone(), description, driver, config: pairs::parse(&pairs)? };
            client.with_target(target.as_deref()).create::<BackupTarget>(&request).await?;
            context.report_success(format!("Created backup target {name}"))
        }
        Command::Object(command) => {
            let format_label = |id: &object::Name| format!("backup target {}", id.name);
            command.run::<BackupTarget>(context, |id| BackupTarget::path(&id.name), format_label).await
        }
    }
}

async fn list(client: &Client, output: Output) -> Result<()> {
    let targets = client.list::<BackupTarget>().await?;
    output.print_list(&targets, || {
        // CSV has only the first six columns, without STATUS, because scripts depend on the positions of its fields.
        let is_csv = matches!(output.format, output::Format::Csv | output::Format::HeadedCsv);
        let headings = ["NAME", "DRIVER", "LOCATION", "DESCRIPTION", "FAILING", "VERIFIED AT", "STATUS"];
        let mut table = Table::new(headings.into_iter().take(if is_csv { 6 } else { headings.len() }));
        for target in &targets {
            // `runs` has the result of the last backup of each instance and volume.
            let failure_count = target.runs.iter().filter(|run| !run.error.is_empty()).count().to_string();
            let verification_text = match &target.verified {
                Some(verification) if verification.error.is_empty() => output::format_date_time(&verification.at),
                Some(_) => "FAILED".to_owned(),
                None => String::new(),
            };
            let BackupTarget { name, driver, location, description, .. } = target;
            table.add_row([
                name,
                driver,
                location,
                description,
                &failure_count,
                &verification_text,
                &target.verdict.summary.to_uppercase(),
            ]);
        }
        table
    })
}
