//! `basaltd`: the Basalt agent.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use basalt_lxc::proxy;
use basalt_migration::lease::guard;
use basalt_node::Config;
use basalt_node::config::{Flags, Raw};
use basalt_qemu::holder;
use basalt_runtime::Shutdown;
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

/// mimalloc replaces glibc's allocator, with which an agent answers list requests more slowly after it has handled many
/// objects than just after its start.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const DEFAULT_CONFIG: &str = "/etc/basalt/basaltd.toml";

/// Time after which an idle thread of the runtime ends. A file call moves its async worker to another thread, and the
/// allocator keeps memory for each thread until that ends. Idle threads are woken in turn, so with Tokio's default of
/// 10 s, a busy agent keeps dozens of them. With a much shorter time, each request has to create its threads again.
const IDLE_THREAD_LIFETIME: Duration = Duration::from_millis(500);

fn main() -> std::process::ExitCode {
    match start() {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            // Print the chain of causes, which helps the operator, but no backtrace.
            eprintln!("basaltd: {}", error.chain().map(ToString::to_string).collect::<Vec<_>>().join(": "));
            std::process::ExitCode::FAILURE
        }
    }
}

fn start() -> anyhow::Result<()> {
    // The agent runs its own executable with these hidden subcommands, for helper processes that outlive it and for
    // rsync.
    if let Some(command) = std::env::args_os().nth(1) {
        let arguments = || std::env::args().skip(2).collect::<Vec<String>>();
        // Forwards the connections of a container's proxy device.
        if command == proxy::SUBCOMMAND {
            return Ok(proxy::serve::run(&arguments())?);
        }
        // The lease guard.
        if command == guard::COMMAND {
            return basalt_node::run_guard(&arguments());
        }
        // `holder` is a process that keeps the multifd sockets of a migrating VM open, even if the agent is killed.
        if command == holder::SUBCOMMAND {
            return Ok(holder::run(&arguments())?);
        }
        // A confined rsync, for the migration protocol of LXD and Incus. `run` returns only with an error.
        if command == basalt_lxd_migration::COMMAND {
            match basalt_lxd_migration::run(&arguments())? {}
        }
    }
    let flags = Flags::parse();
    let text = read_config_file(&flags)?;
    let config = match parse_config(&flags, &text) {
        // `--stop-guests` runs when the host shuts down. It must work despite an invalid configuration, which may be
        // the very reason why no agent is running that could stop the guests.
        Err(error) if flags.stop_guests => {
            eprintln!("basaltd: stopping the guests despite this error: {error:#}");
            Config::try_from(flags.override_file_settings(Raw::salvage_guest_settings(&text)))?
        }
        config => config?,
    };
    let warning = config.warning();
    if flags.check_config {
        if let Some(warning) = warning {
            anyhow::bail!(warning);
        }
        println!("{config:#?}");
        return Ok(());
    }
    if let Some(warning) = warning {
        // Print the warning directly: it is about the log filter, which may suppress it in the log.
        eprintln!("basaltd: {warning}");
    }
    if flags.doctor {
        return doctor(&config);
    }
    if let Some(report) = run_state_command(&flags, &config) {
        println!("{}", report?);
        return Ok(());
    }
    // Close inherited files only after reading the flags, which may name such a file, as in `--config <(...)`.
    basalt_runtime::inherited::close_files().context("cannot list the open files in /proc")?;
    let _log_guard = basalt_node::log::start(&config.log_filter);
    raise_file_limit();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().thread_keep_alive(IDLE_THREAD_LIFETIME).enable_all().build()?;
    let signal_result = runtime.block_on(async { basalt_runtime::inherited::catch_ignored_signals() });
    signal_result.context("cannot list the ignored signals in /proc")?;
    if flags.stop_guests {
        return runtime.block_on(basalt_node::stop_all_guests(&config));
    }
    runtime.block_on(async {
        let shutdown = Shutdown::new();
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let node = basalt_node::run(config, shutdown.clone());
        tokio::pin!(node);
        loop {
            tokio::select! {
                result = &mut node => return result,
                _ = terminate.recv() => shutdown.cancel(),
                _ = interrupt.recv() => shutdown.cancel(),
            }
        }
    })
}

/// Prints the checks of this host, and fails if they have found errors.
fn doctor(config: &Config) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let scratch_directory = tempfile::tempdir()?;
    let checkup = runtime.block_on(Box::pin(basalt_node::doctor(config, scratch_directory.path())))?;
    // Do not wait for blocking tasks: a check may hang on a disk.
    runtime.shutdown_background();
    std::io::stdout().write_all(checkup.text().as_bytes())?;
    anyhow::ensure!(checkup.healthy, "this host has errors");
    Ok(())
}

/// Saves, restores or recovers the replicated state, if a flag requests that. Returns the text to print.
fn run_state_command(flags: &Flags, config: &Config) -> Option<anyhow::Result<String>> {
    if let Some(file) = &flags.save_state {
        return Some(basalt_node::save_state(config, file));
    }
    if let Some(file) = &flags.restore_state {
        return Some(basalt_node::restore_state(config, file, &flags.members));
    }
    if flags.recover_majority {
        return Some(basalt_node::recover_majority(config));
    }
    flags.recover_log.then(|| basalt_node::recover_log(config).map(|report| report.to_string()))
}

/// Raises the soft limit on open files to the hard limit. Every connection is a file, and the default soft limit is low
/// for compatibility with old programs.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let result = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(soft, hard)| if soft < hard { setrlimit(Resource::RLIMIT_NOFILE, hard, hard) } else { Ok(()) });
    if let Err(error) = result {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

fn config_path(flags: &Flags) -> &Path {
    flags.config.as_deref().unwrap_or(Path::new(DEFAULT_CONFIG))
}

/// Reads the configuration file. A file named by a flag must exist; the default file is optional.
fn read_config_file(flags: &Flags) -> anyhow::Result<String> {
    match basalt_runtime::fs::read_text(config_path(flags)) {
        Err(error) if flags.config.is_none() && error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        text => text.with_context(|| format!("cannot read {}", config_path(flags).display())),
    }
}

fn parse_config(flags: &Flags, text: &str) -> anyhow::Result<Config> {
    let file = toml::from_str(text).with_context(|| config_path(flags).display().to_string())?;
    Ok(Config::try_from(flags.override_file_settings(file))?)
}
