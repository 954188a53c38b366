//! The context of a command: the chosen remote (a cluster that the client knows by name) and project, and output to the
//! user.

use std::sync::Arc;

use anyhow::Result;
use basalt_client::{Client, Observer};
use basalt_types::operation::Operation;
use clap::Args;

use crate::conf::{Conf, Environment, LOCAL, Remotes};
use crate::notice::Notices;
use crate::{output, progress};

// Global options. A doc comment here would replace the description of the program.
#[derive(Debug, Clone, Args)]
pub(crate) struct GlobalOptions {
    /// Use this cluster (see `basalt remote list`)
    #[arg(long, global = true, env = "BASALT_REMOTE", value_name = "NAME")]
    remote: Option<String>,
    /// Use this project
    #[arg(long, global = true, env = "BASALT_PROJECT", value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Whether the project was given on the command line, as opposed to the environment.
    #[arg(skip)]
    pub(crate) names_project: bool,
    /// Print only errors and requested data
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Log each API request to standard error, with its status and duration
    #[arg(long, global = true)]
    debug: bool,
}

/// Settings and global options of one run.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    /// The configuration directory, and the socket of the local member.
    pub(crate) conf: Conf,
    /// The type of the terminal, from the environment.
    pub(crate) terminal_type: Option<String>,
    pub(crate) editor: Option<String>,
    options: GlobalOptions,
    /// Collects the warnings that are printed at the end of the command.
    notices: Arc<Notices>,
}

impl Context {
    pub(crate) fn new(environment: Environment, options: GlobalOptions) -> Self {
        let notices = Arc::new(Notices::new(options.debug));
        let conf = Conf::new(&environment).with_remote(options.remote.clone()).with_observer(notices.clone());
        Self { conf, terminal_type: environment.terminal_type, editor: environment.editor, options, notices }
    }

    /// A client of the chosen remote and project.
    pub(crate) fn client(&self) -> Result<Client> {
        let client = self.conf.connect(self.options.remote.as_deref())?;
        let project = self.options.project.as_deref();
        Ok(if project.is_some() { client.in_project(project) } else { client })
    }

    /// The same context with another remote.
    pub(crate) fn at_remote(&self, remote: &str) -> Self {
        let options = GlobalOptions { remote: Some(remote.to_owned()), ..self.options.clone() };
        Self { options, ..self.clone() }
    }

    /// The same context with `project` as its project. `None` keeps the current project.
    pub(crate) fn in_project(&self, project: Option<&str>) -> Self {
        let project = project.map(str::to_owned).or_else(|| self.options.project.clone());
        Self { options: GlobalOptions { project, ..self.options.clone() }, ..self.clone() }
    }

    /// The value of `--project`, if the command line has that option.
    pub(crate) fn explicit_project(&self) -> Option<&str> {
        if self.options.names_project { self.options.project.as_deref() } else { None }
    }

    /// Name of the chosen or default remote.
    pub(crate) fn remote_name(&self, remotes: &Remotes) -> String {
        self.options.remote.as_ref().or(remotes.default_remote.as_ref()).map_or(LOCAL, String::as_str).to_owned()
    }

    /// Waits for an operation and shows its progress. Its warnings are printed at the end of the command.
    pub(crate) async fn wait_for(&self, client: &Client, operation: &Operation, activity: &str) -> Result<Operation> {
        if self.options.quiet {
            return Ok(client.wait(operation).await?);
        }
        let final_operation = progress::wait_for(client, operation, activity).await?;
        let warnings = final_operation.metadata.as_ref().and_then(|metadata| metadata.get("warnings")?.as_array());
        warnings.into_iter().flatten().filter_map(|text| text.as_str()).for_each(|text| self.queue_warning(text));
        Ok(final_operation)
    }

    /// Reports a completed change, unless `--quiet` is set.
    pub(crate) fn report_success(&self, text: impl AsRef<str>) -> Result<()> {
        if self.options.quiet { Ok(()) } else { output::print_line(text) }
    }

    /// Warns about the result at the end of the command, unless `--quiet` is set.
    pub(crate) fn queue_warning(&self, text: &str) {
        self.notices.on_warning(text);
    }

    /// Discards the warnings collected so far.
    pub(crate) fn clear_warnings(&self) {
        self.notices.clear();
    }

    /// Prints what members have warned about, unless `--quiet` is set.
    pub(crate) fn print_warnings(&self) {
        if !self.options.quiet {
            self.notices.print();
        }
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.options.quiet
    }
}
