//! `basalt console`: attach this terminal to the console of a guest, or a viewer to its screen.

mod viewer;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use basalt_client::ScreenProtocol;
use basalt_types::instance;
use clap::{Args, ValueEnum};
use tokio::sync::mpsc;

use crate::cmd::state;
use crate::context::Context;
use crate::output;
use crate::terminal::{self, DetachableInput, ModeGuard};

/// The consoles of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Kind {
    /// Text console
    #[default]
    Console,
    /// Graphical console of a VM, with keyboard and mouse
    Vga,
    /// Graphical console for a VNC viewer
    Vnc,
}

#[derive(Debug, Args)]
pub(crate) struct Console {
    /// Name of the instance
    name: String,
    /// Which console to attach to
    #[arg(short = 't', long = "type", value_enum, default_value_t)]
    kind: Kind,
    /// Open the graphical console of a VM in a viewer; same as --type vga
    #[arg(long, conflicts_with = "kind")]
    vga: bool,
    /// Listen on this port of 127.0.0.1 instead of starting a viewer; 0 picks a free port. Any local user can connect
    /// to it
    #[arg(long, conflicts_with_all = ["screenshot", "show_log"])]
    port: Option<u16>,
    /// Save a screenshot of a virtual machine as a PNG image
    #[arg(long, value_name = "FILE", conflicts_with = "show_log")]
    screenshot: Option<PathBuf>,
    /// Print the text console log instead of attaching
    #[arg(long)]
    show_log: bool,
    /// Disconnect another user from the console
    #[arg(short, long)]
    force: bool,
}

pub(crate) async fn console(context: &Context, args: Console) -> Result<()> {
    let client = context.client()?;
    if args.show_log {
        let log = client.console_log(&args.name).await.map_err(state::add_name_to_not_found_error(&args.name))?;
        return output::print(&String::from_utf8_lossy(&log));
    }
    if let Some(file) = args.screenshot {
        let picture = client.screenshot(&args.name).await?;
        let open_result = File::options().write(true).create(true).truncate(true).mode(0o600).open(&file);
        let write_result = open_result.and_then(|mut writer| writer.write_all(&picture));
        return write_result.with_context(|| format!("cannot write {}", file.display()));
    }
    let protocol = match args.kind {
        Kind::Console => args.vga.then_some(ScreenProtocol::Spice),
        Kind::Vga => Some(ScreenProtocol::Spice),
        Kind::Vnc => Some(ScreenProtocol::Vnc),
    };
    if let Some(protocol) = protocol {
        let screen = client.attach_screen(&args.name, protocol, args.force).await?;
        return match args.port {
            Some(port) => viewer::serve_on_port(screen, protocol, port).await,
            None => viewer::show(screen, protocol).await,
        };
    }
    if args.port.is_some() {
        bail!("--port is for screens: add --type vnc or --type vga");
    }
    if !io::stdin().is_terminal() {
        bail!("the console needs a terminal: use `basalt exec` to run a program, or --show-log to print the log");
    }
    let (width, height) = terminal::size();
    let request = instance::Console { width, height, kind: "console".to_owned(), force: args.force };
    let session =
        client.attach_console(&args.name, &request).await.map_err(state::add_name_to_not_found_error(&args.name))?;
    output::eprint_line("Attached to the console. Press Ctrl-A q to detach.");
    let (control_sender, control) = mpsc::channel(16);
    let (input, detach_signal) = DetachableInput::new(tokio::io::stdin());
    let raw_mode = ModeGuard::enter_raw_mode()?;
    let session_result = tokio::select! {
        session_result = Box::pin(session.run(input, tokio::io::stdout(), tokio::io::sink(), control)) => session_result.map(drop),
        _ = detach_signal => Ok(()),
        resize_result = terminal::forward_size_changes(control_sender) => { resize_result?; unreachable!("it returns only on error") }
    };
    drop(raw_mode);
    output::eprint_line("");
    Ok(session_result?)
}
