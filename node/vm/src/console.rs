//! The first serial port of a VM: a byte stream for the attached client, and a log file of everything the guest prints.
//! The socket and the log files are in the VM's `Directory` on this host.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use async_trait::async_trait;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::Directory;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestIo, GuestProcess};
use basalt_model::InstanceId;
use basalt_runtime::{block_in_place, ignore_missing};
use tokio::net::UnixStream;

/// How much of the log is returned, in bytes.
const MAX_LOG_SIZE: u64 = 1 << 20;
/// Size above which the log is rotated, so that a guest cannot fill the disk. Only one old log is kept.
const ROTATION_SIZE: u64 = 2 * MAX_LOG_SIZE;
/// How many of the last console lines are added to the reason for a failure, and how many characters of each.
const REPORTED_LINES: usize = 5;
const MAX_LINE_LENGTH: usize = 200;

/// Returns the reason to report after the operating system of a guest has crashed.
pub fn panic_reason(directory: &Directory) -> String {
    with_console_tail(directory, "the guest's system has crashed (panic)".to_owned())
}

/// Adds the last lines of the console to a reason.
pub fn with_console_tail(directory: &Directory, reason: String) -> String {
    match console_tail(&log(directory).unwrap_or_default()) {
        tail if tail.is_empty() => reason,
        tail => format!("{reason}. Its console ended with: {tail}"),
    }
}

fn console_tail(log: &[u8]) -> String {
    let log = String::from_utf8_lossy(log);
    let lines = log.lines().rev().map(str::trim_end).filter(|line| !line.is_empty()).take(REPORTED_LINES).map(escaped);
    let mut lines: Vec<String> = lines.collect();
    lines.reverse();
    lines.join(" | ")
}

/// Escapes control characters: a guest could print sequences that manipulate the reader's terminal.
fn escaped(line: &str) -> String {
    let escape = |character: char| {
        if character.is_control() { character.escape_default().to_string() } else { character.to_string() }
    };
    line.chars().take(MAX_LINE_LENGTH).map(escape).collect()
}

/// Recent console output.
pub fn log(directory: &Directory) -> io::Result<Vec<u8>> {
    let mut log = read_tail(&directory.file("console.old"))?;
    log.extend(read_tail(&directory.file("console.log"))?);
    let excess = log.len().saturating_sub(usize::try_from(MAX_LOG_SIZE).unwrap_or(usize::MAX));
    log.drain(..excess);
    Ok(log)
}

/// Clears the log. The files are truncated instead of removed, because the engine keeps its log open in append mode.
pub fn clear(directory: &Directory) -> io::Result<()> {
    block_in_place(|| {
        let truncate = |name| File::options().write(true).open(directory.file(name)).and_then(|file| file.set_len(0));
        ["console.old", "console.log"].into_iter().try_for_each(|name| ignore_missing(truncate(name)))
    })
}

/// Rotates the log if it has grown too large. Output printed between reading and truncating is lost.
pub fn rotate(directory: &Directory) -> io::Result<()> {
    let path = directory.file("console.log");
    match std::fs::metadata(&path) {
        Ok(file) if file.len() > ROTATION_SIZE => {}
        Ok(_) => return Ok(()),
        Err(error) => return ignore_missing(Err(error)),
    }
    let mut old_log =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(directory.file("console.old"))?;
    old_log.write_all(&read_tail(&path)?)?;
    File::options().write(true).open(path)?.set_len(0)
}

fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    block_in_place(|| {
        let mut file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            result => result?,
        };
        let offset = file.metadata()?.len().saturating_sub(MAX_LOG_SIZE);
        file.seek(SeekFrom::Start(offset))?;
        let mut tail = Vec::new();
        file.take(MAX_LOG_SIZE).read_to_end(&mut tail)?;
        Ok(tail)
    })
}

/// Attaches to the serial port of a running VM. Its engine serves one client at a time: a second client gets the
/// guest's output only after the first has left.
pub async fn attach(
    id: InstanceId,
    directory: &Directory,
    vm: Process,
) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
    let stream = UnixStream::connect(directory.file("console.sock")).await;
    let stream = stream.and_then(UnixStream::into_std).map_err(step_error(id, "attach to the console"))?;
    Ok((GuestIo::Terminal(stream.into()), Box::new(ConsoleClient { id, vm_process: vm })))
}

/// A client of the guest's serial port, attached until the engine ends.
#[derive(Debug)]
struct ConsoleClient {
    id: InstanceId,
    vm_process: Process,
}

#[async_trait]
impl GuestProcess for ConsoleClient {
    fn signal(&self, _signal: i32) -> Result<(), Error> {
        Err(Error::Unsupported("a serial port does not accept signals".into()))
    }

    /// Does nothing, because a serial port has no window size.
    fn resize(&self, _columns: u16, _rows: u16) -> Result<(), Error> {
        Ok(())
    }

    async fn wait(&mut self) -> Result<i32, Error> {
        self.vm_process.wait_for_exit().await.map(|()| 0).map_err(step_error(self.id, "wait for exit"))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn the_log_is_bounded_and_keeps_its_end() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(root.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(directory.path()).unwrap();
        assert_eq!(log(&directory).unwrap(), b"");
        rotate(&directory).unwrap();
        let file = File::create(directory.file("console.log")).unwrap();
        file.write_all_at(b"last words", ROTATION_SIZE).unwrap();
        rotate(&directory).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);
        file.write_all_at(b", and more", 0).unwrap();
        let log_now = log(&directory).unwrap();
        assert!(log_now.ends_with(b"last words, and more") && log_now.len() == 1 << 20);
        clear(&directory).unwrap();
        assert_eq!(log(&directory).unwrap(), b"");
    }
}
