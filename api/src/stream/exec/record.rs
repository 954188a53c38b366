//! Runs programs in guests, for exec requests that use no websockets. The output is discarded, or recorded in memory
//! for later download. Recordings are limited in size and number, and are lost when the agent restarts.

use std::collections::VecDeque;
use std::sync::Arc;

use basalt_model::InstanceId;
use basalt_port::{ExecRequest, GuestIo, Guests};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::super::fd::Fd;
use super::super::output::Output;
use crate::error::Error;

/// Bytes recorded per stream; the rest is cut off.
const MAX_BYTES: usize = 4 << 20;
/// Streams recorded for all instances together; the oldest are dropped.
const MAX_STREAMS: usize = 64;

/// Recorded output of programs: the instance, name and content of each recording, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Recordings(Mutex<VecDeque<(InstanceId, String, Bytes)>>);

impl Recordings {
    fn store_stream(&self, id: InstanceId, name: String, bytes: Bytes) {
        let mut streams = self.0.lock();
        if streams.len() >= MAX_STREAMS {
            streams.pop_front();
        }
        streams.push_back((id, name, bytes));
    }

    /// Stores the output of a program if recording is requested, and returns the names of both streams.
    fn store_output(
        &self,
        id: InstanceId,
        recording_name: Option<String>,
        stdout: Bytes,
        stderr: Bytes,
    ) -> Option<[String; 2]> {
        let name = recording_name?;
        let names = [format!("exec_{name}.stdout"), format!("exec_{name}.stderr")];
        self.store_stream(id, names[0].clone(), stdout);
        self.store_stream(id, names[1].clone(), stderr);
        Some(names)
    }

    /// Returns the names of an instance's recordings.
    pub(crate) fn list(&self, id: InstanceId) -> Vec<String> {
        self.0.lock().iter().filter(|(instance_id, ..)| *instance_id == id).map(|(_, name, _)| name.clone()).collect()
    }

    pub(crate) fn get(&self, id: InstanceId, name: &str) -> Option<Bytes> {
        self.0
            .lock()
            .iter()
            .find(|(instance_id, n, _)| *instance_id == id && n == name)
            .map(|(.., bytes)| bytes.clone())
    }

    pub(crate) fn remove(&self, id: InstanceId, name: &str) -> bool {
        let mut streams = self.0.lock();
        let previous_count = streams.len();
        streams.retain(|(instance_id, n, _)| *instance_id != id || n != name);
        streams.len() < previous_count
    }
}

/// Runs a program without websockets. Returns its exit code and, with `recording_name`, the names of the recordings of
/// stdout and stderr.
pub(crate) async fn run_recorded(
    guests: &dyn Guests,
    recordings: &Recordings,
    id: InstanceId,
    request: ExecRequest,
    recording_name: Option<String>,
) -> Result<(i32, Option<[String; 2]>), Error> {
    let (io, mut process) = guests.exec(id, ExecRequest { terminal: None, ..request }).await?;
    let GuestIo::Pipes { stdin, stdout, stderr } = io else {
        return Err(Error::Internal("expected pipes for a program without a terminal".into()));
    };
    // Close stdin, so that the program reads end-of-file at once.
    drop(stdin);
    let exited = CancellationToken::new();
    let wait_for_exit = async {
        let code = process.wait().await;
        exited.cancel();
        Ok::<i32, Error>(code?)
    };
    let read_stream = |fd| {
        let exited = exited.clone();
        async move {
            let fd = Fd::new(fd).map_err(|e| Error::Internal(e.to_string()))?;
            Ok::<Bytes, Error>(read_bounded(Output::new(Arc::new(fd), exited)).await)
        }
    };
    let (code, stdout_bytes, stderr_bytes) = tokio::try_join!(wait_for_exit, read_stream(stdout), read_stream(stderr))?;
    Ok((code, recordings.store_output(id, recording_name, stdout_bytes, stderr_bytes)))
}

async fn read_bounded(mut output: Output) -> Bytes {
    let mut recording = Vec::new();
    let mut buffer = vec![0u8; 16 * 1024];
    while let Ok(count) = output.read(&mut buffer).await {
        if count == 0 {
            break;
        }
        let bytes_to_keep = MAX_BYTES.saturating_sub(recording.len()).min(count);
        recording.extend_from_slice(&buffer[..bytes_to_keep]);
    }
    recording.into()
}
