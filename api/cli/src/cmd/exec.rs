//! `basalt exec` and `basalt shell`: run a program in a guest, connect it to the standard streams of `basalt`, and
//! return its exit code.

use std::io::{self, IsTerminal};

use anyhow::Result;
use basalt_client::Session;
use basalt_types::instance;
use clap::{Args, ValueEnum};
use tokio::sync::mpsc;

use crate::cmd::state;
use crate::context::Context;
use crate::number::parse_number;
use crate::pairs;
use crate::terminal::{self, ModeGuard};

/// Starts a login shell: bash if the guest has it, else sh.
const LOGIN_SHELL_SCRIPT: &str = "cd; if command -v bash >/dev/null 2>&1; then exec bash -l; else exec sh -l; fi";

/// Whether the program gets a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Mode {
    /// Only when `basalt` runs on a terminal
    #[default]
    Auto,
    Interactive,
    NonInteractive,
}

#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// Name of the instance
    name: String,
    /// Set an environment variable
    #[arg(long, value_name = "KEY=VALUE")]
    env: Vec<String>,
    /// Working directory
    #[arg(long)]
    cwd: Option<String>,
    /// User ID to run as
    #[arg(long, default_value_t = 0, value_parser = parse_number::<u32>)]
    user: u32,
    /// Group ID to run as
    #[arg(long, default_value_t = 0, value_parser = parse_number::<u32>)]
    group: u32,
    /// Whether to allocate a terminal
    #[arg(long, value_enum, default_value_t, conflicts_with_all = ["force_interactive", "force_noninteractive"])]
    mode: Mode,
    /// Allocate a terminal
    #[arg(short = 't', long, conflicts_with = "force_noninteractive")]
    force_interactive: bool,
    /// Do not allocate a terminal
    #[arg(short = 'T', long)]
    force_noninteractive: bool,
    /// Do not read standard input
    #[arg(short = 'n', long)]
    disable_stdin: bool,
    /// Program and arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Shell {
    /// Name of the instance
    name: String,
}

pub(crate) async fn exec(context: &Context, args: Exec) -> Result<u8> {
    let is_interactive = match (args.mode, args.force_interactive, args.force_noninteractive) {
        (Mode::Interactive, ..) | (_, true, _) => true,
        (Mode::NonInteractive, ..) | (_, _, true) => false,
        (Mode::Auto, false, false) => terminal::is_interactive() && !args.disable_stdin,
    };
    let mut environment = pairs::parse_verbatim(&args.env)?;
    if is_interactive && let Some(term) = &context.terminal_type {
        environment.entry("TERM".to_owned()).or_insert_with(|| term.clone());
    }
    let (width, height) = if is_interactive { terminal::size() } else { (0, 0) };
    let request = instance::Exec {
        command: args.command,
        wait_for_websocket: true,
        interactive: is_interactive,
        environment,
        width,
        height,
        user: args.user,
        group: args.group,
        cwd: args.cwd.unwrap_or_default(),
        ..instance::Exec::default()
    };
    let session =
        context.client()?.exec(&args.name, &request).await.map_err(state::add_name_to_not_found_error(&args.name))?;
    attach(session, is_interactive, args.disable_stdin).await
}

pub(crate) async fn shell(context: &Context, args: Shell) -> Result<u8> {
    let command = ["sh", "-c", LOGIN_SHELL_SCRIPT].map(str::to_owned).to_vec();
    let env = vec!["HOME=/root".to_owned()];
    let exec = Exec {
        name: args.name,
        env,
        cwd: None,
        user: 0,
        group: 0,
        mode: Mode::Auto,
        force_interactive: false,
        force_noninteractive: false,
        disable_stdin: false,
        command,
    };
    Box::pin(self::exec(context, exec)).await
}

async fn attach(session: Session, is_interactive: bool, disable_stdin: bool) -> Result<u8> {
    // The channel carries control messages for the program: changes of the terminal size, or signals.
    let (control_sender, control) = mpsc::channel(16);
    let stdout_writer = tokio::io::stdout();
    let stderr_writer = tokio::io::stderr();
    let raw_mode = (is_interactive && io::stdin().is_terminal()).then(ModeGuard::enter_raw_mode).transpose()?;
    let forward_controls = async {
        if is_interactive {
            terminal::forward_size_changes(control_sender).await
        } else {
            terminal::forward_signals(control_sender).await
        }
    };
    let run_session = async {
        if disable_stdin {
            session.run(tokio::io::empty(), stdout_writer, stderr_writer, control).await
        } else {
            session.run(tokio::io::stdin(), stdout_writer, stderr_writer, control).await
        }
    };
    let final_operation = tokio::select! {
        final_operation = Box::pin(run_session) => final_operation?,
        forward_result = forward_controls => { forward_result?; unreachable!("it returns only on error") }
    };
    drop(raw_mode);
    let code = basalt_client::exit_code(&final_operation)?;
    Ok(u8::try_from(code).unwrap_or(u8::MAX))
}
