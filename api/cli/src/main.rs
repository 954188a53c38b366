//! `basalt`: the command line of a Basalt cluster.
//!
//! ```text
//!   target ──> args (clap) ──> cmd::<object> ──> basalt-client ──> any member
//!                                   │
//!                                   ├── yaml, edit        files that people write, and their editor
//!                                   ├── output, table     tables, JSON, YAML, CSV on standard output
//!                                   ├── progress          progress of operations, on standard error, only on a terminal
//!                                   ├── notice            warnings of members, on standard error
//!                                   └── terminal          raw mode, window size, signals for exec and console
//! ```
//!
//! The diagram shows the modules through which a command line passes. `target` first removes the prefix `REMOTE:` from
//! the names in it, and `cmd` has a submodule for each command or kind of object.
//!
//! Exit codes: 0 success, 1 failure, 2 wrong usage; `exec` and `shell` return the exit code of the program. Errors are
//! printed on standard error with their causes and, where one is known, a hint.

mod args;
// Commands that act on the whole cluster, and so refuse `--project`.
mod cluster_wide;
mod cmd;
mod complete;
// The client's configuration, such as its remotes, and its environment variables.
mod conf;
mod context;
mod edit;
// Rewords the server's error messages in terms of command-line options.
mod flags;
mod notice;
mod number;
mod output;
// Arguments of the form `key=value`.
mod pairs;
mod progress;
// Looks up the documentation of configuration keys.
mod reference;
mod retry;
mod table;
// Names of the form `REMOTE:NAME`.
mod target;
mod terminal;
mod text;
mod yaml;

use std::ffi::OsString;
use std::io;
use std::mem::ManuallyDrop;
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::CompleteEnv;

use args::Cli;
use conf::{Conf, Environment};
use context::Context;

fn main() -> ExitCode {
    let completion = CompleteEnv::with_factory(complete::command).var(cmd::completion::COMPLETION_VARIABLE);
    completion.shells(cmd::completion::SHELLS).complete();
    let environment = Environment::read();
    let mut words: Vec<OsString> = std::env::args_os().collect();
    // Building and dropping the tree of commands takes most of a short command's time, so it is built once and never
    // dropped.
    let mut program = ManuallyDrop::new(Cli::command());
    let remote = match target::take_remote(&program, &mut words, || Conf::new(&environment).remotes()) {
        Ok(remote) => remote,
        Err(error) => return report_failure(&error),
    };
    let cli = match Cli::read(&mut program, &words) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_failure(&anyhow::Error::new(error).context("cannot start")),
    };
    // `selection` holds the global options, such as `--remote` and `--project`.
    let context = Context::new(environment, cli.selection);
    let context = remote.map_or(context.clone(), |remote| context.at_remote(&remote));
    if context.is_quiet() {
        progress::hide();
    }
    let result = runtime.block_on(Box::pin(cmd::run(&context, cli.command, Cli::command)));
    // Do not wait for the thread that may still be blocked in a read of standard input.
    runtime.shutdown_background();
    context.print_warnings();
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => report_failure(&error),
    }
}

/// Whether the error means that the reader of our output has closed the pipe, as `head` does.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let client_error = match error.downcast_ref::<basalt_client::Error>() {
        Some(basalt_client::Error::Io { source, .. }) => Some(source),
        _ => None,
    };
    let io_error = error.downcast_ref::<io::Error>().or(client_error);
    io_error.is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe)
}

fn report_failure(error: &anyhow::Error) -> ExitCode {
    let mut text = format!("Error: {}", flags::reword_error(&error.to_string()));
    let mut previous_cause = error.to_string();
    for cause in error.chain().skip(1) {
        let cause = cause.to_string();
        if cause != previous_cause {
            text.push_str(&format!(": {}", flags::reword_error(&cause)));
        }
        previous_cause = cause;
    }
    output::eprint_line(text);
    let hint = error.chain().find_map(|cause| cause.downcast_ref::<basalt_client::Error>()?.hint());
    if let Some(hint) = hint {
        output::eprint_line(format!("Hint: {hint}"));
    }
    ExitCode::FAILURE
}
