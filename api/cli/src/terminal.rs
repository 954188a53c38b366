//! The user's terminal: raw mode while it is attached to a guest, and changes of its size.

use std::io::{self, BufRead, IsTerminal, Read as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use anyhow::{Context as _, Result};
use basalt_client::Control;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

use crate::output;

/// Whether standard input and output are a terminal.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Asks a question, and returns whether the answer is `yes` or `y`.
pub(crate) fn confirm(question: &str) -> Result<bool> {
    output::eprint_text(format!("{question} (yes/no)? "));
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "yes"))
}

/// Asks for a secret without showing it. Without a terminal, reads a line of standard input.
pub(crate) fn read_secret(prompt: &str) -> Result<String> {
    let mut line = String::new();
    if io::stdin().is_terminal() {
        // Disable ISIG and make Ctrl-C an end-of-line character. Ctrl-C then cannot kill the program before the guard
        // has restored the terminal's mode.
        let _echo_guard = ModeGuard::change_mode(|mode| {
            mode.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
            mode.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
        })?;
        output::eprint_text(format!("{prompt}: "));
        let mut bytes = [0; 4096];
        let count = io::stdin().read(&mut bytes)?;
        output::eprint_line("");
        anyhow::ensure!(!bytes[..count].contains(&CTRL_C), "cancelled");
        line.push_str(std::str::from_utf8(&bytes[..count])?);
    } else {
        line = read_first_line(io::stdin().lock())?;
    }
    let line = line.lines().next().unwrap_or_default().trim_end_matches('\r');
    anyhow::ensure!(!line.is_empty(), "{prompt}: nothing was entered");
    Ok(line.to_owned())
}

/// Reads the first line that is not blank. Later lines are left unread, because they may answer other prompts.
fn read_first_line(mut input: impl BufRead) -> io::Result<String> {
    loop {
        let mut bytes = Vec::new();
        match input.fill_buf()? {
            [] => return Ok(String::new()),
            // The input begins with a UTF-16 byte order mark. UTF-16 cannot be split at a newline byte, so read all
            // input.
            [0xfe | 0xff, ..] => input.read_to_end(&mut bytes)?,
            _ => input.read_until(b'\n', &mut bytes)?,
        };
        if let Some(line) = basalt_client::text::decode_document(&bytes)?.lines().find(|line| !line.trim().is_empty()) {
            return Ok(line.to_owned());
        }
    }
}

/// Columns and rows of the terminal; 80 by 24 without one.
pub(crate) fn size() -> (u16, u16) {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col, size.ws_row),
        _ => (80, 24),
    }
}

/// Restores the terminal's original mode when it is dropped.
pub(crate) struct ModeGuard {
    original_mode: Termios,
}

impl ModeGuard {
    pub(crate) fn enter_raw_mode() -> Result<Self> {
        Self::change_mode(Termios::make_raw)
    }

    fn change_mode(change: impl FnOnce(&mut Termios)) -> Result<Self> {
        let original_mode = tcgetattr(io::stdin()).context("cannot read the terminal's mode")?;
        let mut new_mode = original_mode.clone();
        change(&mut new_mode);
        tcsetattr(io::stdin(), OptionalActions::Drain, &new_mode).context("cannot set the terminal to raw mode")?;
        Ok(Self { original_mode })
    }
}

impl Drop for ModeGuard {
    fn drop(&mut self) {
        // Fails only when the terminal has been closed, and then there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Drain, &self.original_mode);
    }
}

/// Sends each new size of the terminal to the guest. Returns only on an error.
pub(crate) async fn forward_size_changes(control: mpsc::Sender<Control>) -> Result<()> {
    let mut changes = signal(SignalKind::window_change())?;
    while changes.recv().await.is_some() {
        let (columns, rows) = size();
        if control.send(Control::Resize { columns, rows }).await.is_err() {
            break;
        }
    }
    std::future::pending().await
}

/// Forwards this process's signals to a program that runs in the guest without a terminal. Returns only on an error.
pub(crate) async fn forward_signals(control: mpsc::Sender<Control>) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut user1 = signal(SignalKind::user_defined1())?;
    let mut user2 = signal(SignalKind::user_defined2())?;
    loop {
        // `recv` is cancel-safe: a signal that arrives in the meantime is received in the next iteration.
        let kind = tokio::select! {
            _ = interrupt.recv() => SignalKind::interrupt(),
            _ = terminate.recv() => SignalKind::terminate(),
            _ = hangup.recv() => SignalKind::hangup(),
            _ = quit.recv() => SignalKind::quit(),
            _ = user1.recv() => SignalKind::user_defined1(),
            _ = user2.recv() => SignalKind::user_defined2(),
        };
        if control.send(Control::Signal(kind.as_raw_value())).await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Waits for SIGINT (Ctrl-C), SIGTERM or SIGHUP.
pub(crate) async fn termination_signal() -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    }
}

const CTRL_A: u8 = 1;
const CTRL_C: u8 = 3;

/// Terminal input in which Ctrl-A q detaches from the guest. Ctrl-A twice sends one Ctrl-A.
pub(crate) struct DetachableInput<R> {
    inner: R,
    is_after_ctrl_a: bool,
    on_detach: Option<oneshot::Sender<()>>,
}

impl<R> DetachableInput<R> {
    /// Wraps `inner`. The receiver gets a message when the user detaches.
    pub(crate) fn new(inner: R) -> (Self, oneshot::Receiver<()>) {
        let (sender, receiver) = oneshot::channel();
        (Self { inner, is_after_ctrl_a: false, on_detach: Some(sender) }, receiver)
    }

    /// The part of `bytes` to send to the guest; `None` when the user detaches.
    fn filter(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut guest_bytes = Vec::with_capacity(bytes.len() + 1);
        for &byte in bytes {
            if std::mem::take(&mut self.is_after_ctrl_a) {
                match byte {
                    b'q' | b'Q' => return None,
                    CTRL_A => guest_bytes.push(CTRL_A),
                    other => guest_bytes.extend([CTRL_A, other]),
                }
            } else if byte == CTRL_A {
                self.is_after_ctrl_a = true;
            } else {
                guest_bytes.push(byte);
            }
        }
        Some(guest_bytes)
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for DetachableInput<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        output_buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            // Read at most half of the free space, because `filter` can output two bytes for one input byte: a Ctrl-A
            // that it has held back, and the byte itself.
            let mut bytes = [0; 4096];
            let length = bytes.len().min(output_buffer.remaining() / 2).max(1);
            let mut buffer = ReadBuf::new(&mut bytes[..length]);
            std::task::ready!(Pin::new(&mut this.inner).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            match this.filter(buffer.filled()) {
                // Keep reading: the caller would interpret a return without data as the end of the input.
                Some(guest_bytes) if guest_bytes.is_empty() => {}
                Some(guest_bytes) => {
                    output_buffer.put_slice(&guest_bytes);
                    return Poll::Ready(Ok(()));
                }
                None => {
                    if let Some(detach_sender) = this.on_detach.take() {
                        // Fails only when the session has already ended.
                        let _ = detach_sender.send(());
                    }
                    return Poll::Pending;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ctrl_a_q_detaches_and_ctrl_a_twice_is_one() {
        let (mut input, _detached) = DetachableInput::new(tokio::io::empty());
        assert_eq!(input.filter(b"ls\n").unwrap(), b"ls\n");
        assert_eq!(input.filter(&[b'x', CTRL_A]).unwrap(), b"x");
        assert_eq!(input.filter(&[CTRL_A, b'y']).unwrap(), [CTRL_A, b'y']);
        assert_eq!(input.filter(&[CTRL_A, b'z']).unwrap(), [CTRL_A, b'z']);
        assert!(input.filter(&[CTRL_A, b'q']).is_none());
    }

    #[test]
    fn blank_lines_before_a_secret_are_skipped() {
        let mut input = "\u{feff}\r\n \n pass word\r\n123456\n\n".as_bytes();
        assert_eq!([(); 3].map(|()| read_first_line(&mut input).unwrap()), [" pass word", "123456", ""]);
    }
}
