//! The command line of `basalt-vmm`, and the startup of the monitor.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::machine::Machine;
use crate::protocol::{Config, Host};
use crate::{control, jail, kvm, sys};

const USAGE: &str = "\
Usage: basalt-vmm probe
  or:  basalt-vmm run CONFIG PID-FILE

Runs one microVM on KVM. basaltd starts it for virtual machines with vm.engine=micro.

Commands:
  probe      print what this host offers microVMs (JSON), or why it cannot run any
  run        create the VM that the file CONFIG describes (JSON), and take requests on descriptor 3, a listening Unix socket

Options:
  --help     print this text
  --version  print the version";

/// Runs the command given on the command line.
pub fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let output = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["probe"] => probe(),
        ["run", config, pid_file] => run(Path::new(config), Path::new(pid_file)).map(|()| String::new()),
        ["--help" | "-h"] => Ok(format!("{USAGE}\n")),
        ["--version" | "-V"] => Ok(format!("basalt-vmm {}\n", env!("CARGO_PKG_VERSION"))),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match output {
        Ok(text) => print!("{text}"),
        Err(error) => sys::exit_with_error(format_args!("{error:#}")),
    }
    ExitCode::SUCCESS
}

fn probe() -> Result<String> {
    let kvm = kvm::open()?;
    let processor =
        kvm::cpuid::describe(&kvm::cpuid::entries_for_host(&kvm)?, kvm::cpuid::read_arch_capabilities(&kvm)?);
    Ok(serde_json::to_string(&Host { version: env!("CARGO_PKG_VERSION").to_owned(), processor })? + "\n")
}

/// Runs a VM. Returns when the guest has powered off.
fn run(config: &Path, pid_file: &Path) -> Result<()> {
    // Do this first, before any opened file can get descriptor 3.
    let listener = sys::inherited_listener().context("descriptor 3 must be a listening Unix socket")?;
    // Leak a duplicate of the listener, so that the socket closes only when the process exits. Clients read the log as
    // soon as the socket closes, and by then the log must contain the reason for the exit.
    std::mem::forget(listener.try_clone()?);
    sys::tune_allocator();
    // A panic ends the process: otherwise, other threads would wait forever for the one that panicked.
    std::panic::set_hook(Box::new(|panic| sys::exit_with_error(panic)));
    std::fs::write(pid_file, std::process::id().to_string())
        .with_context(|| format!("write {}", pid_file.display()))?;
    let parse_result =
        std::fs::read(config).map_err(anyhow::Error::from).and_then(|text| Ok(serde_json::from_slice(&text)?));
    let config: Config = parse_result.with_context(|| format!("read {}", config.display()))?;
    let (machine, events) = Machine::new(&config)?;
    // The jail is the monitor's sandbox.
    jail::enter(&config).context("enter the jail")?;
    machine.spawn_threads()?;
    control::spawn_threads(&machine, listener)?;
    jail::restrict_thread(jail::Role::Control)?;
    machine.supervise(&events)
}
