//! The `console` command.

use std::time::Duration;

use basalt_tests::compat::{Rows, Terminal};
use basalt_tests::wait;

use super::{Bed, TIMEOUT};

/// Time for a client to read a key by itself.
const BETWEEN_KEYS: Duration = Duration::from_millis(300);

pub(crate) fn rows(rows: &mut Rows, bed: &Bed) {
    rows.row("console: attach, type, detach", || attach(bed));
    rows.row("console: log", || log(bed, "c1"));
}

/// Attaches a terminal to the console of an instance; `None` if that is refused.
pub(crate) fn attach_terminal(bed: &Bed, name: &str) -> Option<Terminal> {
    let mut terminal = Terminal::start(&bed.command(&["console", name]), 80, 24).unwrap();
    let hint = if bed.ours() { "Attached" } else { "To detach from the console" };
    let attached = wait::until("the console is attached or refused", TIMEOUT, || {
        let exited = terminal.exit_status().is_some();
        Ok(if terminal.shown().contains(hint) { Some(true) } else { exited.then_some(false) })
    });
    attached.unwrap().then_some(terminal)
}

fn attach(bed: &Bed) {
    let mut terminal = attach_terminal(bed, "c1").unwrap();
    terminal.type_in("\r").unwrap();
    terminal.expect("c1 login:").unwrap();
    // Input reaches the guest: it takes a name, and asks again, as it has no passwords.
    terminal.type_in("somebody\r").unwrap();
    terminal.expect("somebody").unwrap();
    terminal.expect("c1 login:").unwrap();
    // Only one user can be attached.
    let refused = bed.refused(&["console", "c1"]);
    assert!(!refused.is_empty());
    detach(&mut terminal);
    // The console is free again once its owner knows that the first user has disconnected.
    let mut terminal = wait::until("the console is free again", TIMEOUT, || Ok(attach_terminal(bed, "c1"))).unwrap();
    detach(&mut terminal);
}

/// Types Ctrl-A and q in separate writes, like a user: the stock clients check only the first byte of what they read.
pub(crate) fn detach(terminal: &mut Terminal) {
    let status = wait::until("the client detaches", TIMEOUT, || {
        terminal.type_in("\x01")?;
        std::thread::sleep(BETWEEN_KEYS);
        terminal.type_in("q")?;
        // Do not repeat immediately: stock clients crash on a detach request while they are already detaching.
        wait::until("the client exits", TIMEOUT / 6, || Ok(terminal.exit_status())).map(Some)
    });
    let status = status.unwrap();
    assert!(status.success(), "{status}: {}", terminal.shown());
}

pub(crate) fn log(bed: &Bed, name: &str) {
    // Another client may have used the instance before.
    let line = format!("for the record of {}", bed.client);
    bed.run(&["exec", name, "--", "sh", "-c", &format!("echo {line} > /dev/console")]);
    // The engine writes the log with a delay.
    wait::until("the log has the line", TIMEOUT, || {
        let shown = bed.try_run(&["console", name, "--show-log"])?;
        anyhow::ensure!(shown.contains(&line), "{shown}");
        Ok(Some(()))
    })
    .unwrap();
}
