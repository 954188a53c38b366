//! The control socket: answers the requests of `basaltd`, which are defined in [`crate::protocol`].

use std::fs::File;
use std::io::{self, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde_json::{Value, to_value};

use crate::jail::{self, Role};
use crate::machine::Machine;
use crate::memory::file::OverLimitError;
use crate::protocol::{Cause, Failure, MAX_MESSAGE_BYTES, Request};

/// Number of control threads. Three slow requests can run at once (sending memory, halting the guest's processors, and
/// waiting for a disk), and a fourth thread is then still free to report the status.
const CONTROL_THREADS: usize = 4;
/// How long a client may take to send its request, and to read the answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn spawn_threads(machine: &Arc<Machine>, listener: UnixListener) -> Result<()> {
    let listener = Arc::new(listener);
    for _ in 0..CONTROL_THREADS {
        let machine = Arc::clone(machine);
        let listener = Arc::clone(&listener);
        // Errors are ignored, because a client that has disconnected needs no answer.
        let serve_clients = move || listener.incoming().flatten().for_each(|client| drop(serve(&machine, client)));
        jail::spawn("control".to_owned(), Role::Control, serve_clients)?;
    }
    Ok(())
}

fn serve(machine: &Machine, mut client: UnixStream) -> Result<()> {
    client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    client.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let answer = match read_request(&client) {
        Ok((Request::Watch, _)) => {
            machine.add_watcher(client);
            return Ok(());
        }
        Ok((request, file)) => handle_request(machine, request, file),
        Err(error) => Err(error),
    };
    let line = serde_json::to_string(&answer.map_err(|error| to_failure(&error)))? + "\n";
    Ok(client.write_all(line.as_bytes())?)
}

/// Reads a request, and the descriptor that comes with it.
fn read_request(client: &UnixStream) -> Result<(Request, Option<OwnedFd>)> {
    let mut line = Vec::new();
    let mut file = None;
    while !line.ends_with(b"\n") {
        let mut bytes = [0; 1024];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let count = recvmsg(client, &mut [IoSliceMut::new(&mut bytes)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?.bytes;
        ensure!(count > 0 && line.len() < MAX_MESSAGE_BYTES, "the request is not a complete line");
        line.extend(&bytes[..count]);
        if let Some(RecvAncillaryMessage::ScmRights(mut files)) = ancillary.drain().next() {
            file = files.next();
        }
    }
    let request = serde_json::from_slice(&line);
    Ok((request.context("the monitor, possibly from an earlier release, does not know the request")?, file))
}

fn handle_request(machine: &Machine, request: Request, file: Option<OwnedFd>) -> Result<Value> {
    let file = || file.context("the request needs a descriptor");
    match request {
        Request::Status => return Ok(to_value(machine.status())?),
        Request::DescribeProcessor => return Ok(to_value(machine.describe_processor()?)?),
        // Returns the next byte ranges that the guest has written, on a disk for which `TrackDiskChanges` was called.
        Request::TakeDiskChanges { name, start_offset } => {
            return Ok(to_value(machine.disk(&name)?.take_changes(start_offset)?)?);
        }
        Request::SendMemory { sends_all_pages } => {
            return Ok(to_value(machine.send_memory(&file()?.into(), sends_all_pages)?)?);
        }
        // `serve` has handled this request.
        Request::Watch => {}
        Request::Boot => machine.boot()?,
        // Loads saved memory from a file.
        Request::Restore => machine.restore(&File::from(file()?))?,
        // Loads the state that another monitor sends to a socket in a live migration.
        Request::Receive => machine.receive(&file()?.into())?,
        Request::Resume => machine.resume()?,
        Request::Pause => machine.pause()?,
        Request::PressPowerButton => machine.press_power_button(),
        // Lets the switches learn where the guest's MAC addresses are.
        Request::Announce => machine.announce_on_networks(),
        Request::Balloon { target_bytes } => machine.set_balloon(target_bytes),
        Request::UpdateDisk { name, limits } => machine.update_disk(&name, limits)?,
        Request::Save { max_bytes } => machine.save(&File::from(file()?), max_bytes)?,
        Request::TrackDiskChanges { name } => machine.disk(&name)?.start_tracking()?,
        // Halts the processors for this time, to throttle a guest during a live migration.
        Request::HaltProcessors { milliseconds } => {
            machine.halt_processors_for(Duration::from_millis(milliseconds.into()))
        }
        Request::PauseToSend => machine.pause_to_send()?,
        Request::SendFinalState => machine.send_final_state(&file()?.into())?,
        Request::AbortMigration => machine.abort_migration()?,
    }
    Ok(Value::Null)
}

fn to_failure(error: &anyhow::Error) -> Failure {
    let cause = match error.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Cause::StorageFull,
        _ if error.is::<OverLimitError>() => Cause::LimitTooLow,
        _ => Cause::Other,
    };
    Failure { why: format!("{error:#}"), cause }
}
