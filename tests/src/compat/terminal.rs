//! A program on a pseudo terminal: tests can type, resize the terminal, and read what it shows.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::pty::{OpenptyResult, Winsize, openpty};
use parking_lot::Mutex;

use crate::{host, wait};

/// The program is killed when this is dropped.
#[derive(Debug)]
pub struct Terminal {
    child: Child,
    master: File,
    /// Path of the program's side.
    path: String,
    shown: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
    /// How many bytes of the output [`Terminal::expect`] has passed.
    read: usize,
}

impl Terminal {
    /// Starts a command on a new terminal.
    ///
    /// # Errors
    /// If no terminal can be opened, or the program cannot be started.
    pub fn start(command: &Command, columns: u16, rows: u16) -> Result<Self> {
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let OpenptyResult { master, slave } = openpty(&size, None).context("a pseudo terminal")?;
        let path = nix::unistd::ttyname(&slave).context("the terminal's name")?.display().to_string();
        let mut on_terminal = Command::new("setsid");
        on_terminal.args(["--ctty", "--wait"]).arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => on_terminal.env(name, value),
                None => on_terminal.env_remove(name),
            };
        }
        if let Some(directory) = command.get_current_dir() {
            on_terminal.current_dir(directory);
        }
        let copy = || slave.try_clone().map(Stdio::from).context("share the terminal");
        let child = on_terminal.stdin(copy()?).stdout(copy()?).stderr(copy()?).spawn().context("start setsid")?;
        // The command also holds copies of the program's side: the end of the output is seen only when all are closed.
        drop((on_terminal, slave));
        let master = File::from(master);
        let shown = Arc::new(Mutex::new(Vec::new()));
        let mut output = master.try_clone().context("share the terminal")?;
        let seen = shown.clone();
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            // Reading fails (EIO) once the program's side is closed.
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                seen.lock().extend_from_slice(&buffer[..count]);
            }
        });
        Ok(Self { child, master, path, shown, reader, read: 0 })
    }

    /// Everything that was shown so far.
    pub fn shown(&self) -> String {
        String::from_utf8_lossy(&self.shown.lock()).into_owned()
    }

    /// Waits until `text` is shown, after the text of the last call.
    ///
    /// # Errors
    /// If it is not shown in time; the error holds the output.
    pub fn expect(&mut self, text: &str) -> Result<()> {
        let found = wait::until(&format!("{text:?} on the terminal"), Duration::from_secs(60), || {
            let shown = self.shown.lock();
            let at = shown[self.read..].windows(text.len()).position(|part| part == text.as_bytes());
            Ok(at.map(|at| self.read + at + text.len()))
        });
        match found {
            Ok(at) => self.read = at,
            Err(error) => bail!("{error:#}; it shows {:?}", self.shown()),
        }
        Ok(())
    }

    /// Types `text` into the terminal.
    ///
    /// # Errors
    /// If the terminal is closed.
    pub fn type_in(&mut self, text: &str) -> Result<()> {
        self.master.write_all(text.as_bytes()).context("type")
    }

    /// Changes the size of the terminal, which signals the program.
    ///
    /// # Errors
    /// If the terminal is closed.
    pub fn resize(&self, columns: u16, rows: u16) -> Result<()> {
        let columns = columns.to_string();
        let rows = rows.to_string();
        host::run(&["stty", "-F", self.path.as_str(), "cols", columns.as_str(), "rows", rows.as_str()]).map(drop)
    }

    /// The program's exit status, once it has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits for the program's end and its last output.
    ///
    /// # Errors
    /// If it does not end in time.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let ended =
            wait::until("the program on the terminal ends", Duration::from_secs(60), || Ok(self.child.try_wait()?));
        let status = ended.with_context(|| format!("it shows {:?}", self.shown()))?;
        // Another process may keep the terminal open, so the output may have no end.
        let _ = wait::until_true("all output is read", Duration::from_secs(5), || Ok(self.reader.is_finished()));
        Ok(status)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_sees_size_and_keys() {
        let mut command = Command::new("sh");
        command.args([
            "-c",
            "test -t 0 && test -t 1 && stty size; trap 'echo got it; exit 3' INT; while :; do read x; stty size; done",
        ]);
        let mut terminal = Terminal::start(&command, 90, 30).unwrap();
        terminal.expect("30 90").unwrap();
        terminal.resize(100, 40).unwrap();
        terminal.type_in("\r").unwrap();
        terminal.expect("40 100").unwrap();
        // Repeated, because a shell that is about to read handles a signal only after the next key.
        wait::until_true("the signal arrives", Duration::from_secs(20), || {
            terminal.type_in("\x03")?;
            Ok(terminal.shown().contains("got it"))
        })
        .unwrap();
        assert_eq!(terminal.wait().unwrap().code(), Some(3));
    }
}
