//! Group commit: commands that arrive during a commit enter the log together after it.
//!
//! Most of what a commit costs, on all members, is the same for one entry and for many: syncs, messages, wake-ups. A command
//! that finds no commit under way does not wait.

use std::time::Duration;

use basalt_runtime::Task;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Raft;
use super::thread::EngineThread;
use crate::types::{Fatal, Request, TypeConfig};

/// Longest wait for the commit under way. With slow disks or links, several then overlap.
const LINGER: Duration = Duration::from_millis(3);
/// Commands that may be queued; further callers wait.
const QUEUED: usize = 256;

type Written = Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;
type Queued = (Request, oneshot::Sender<Written>);

#[derive(Debug)]
pub(crate) struct Batcher {
    queue: mpsc::Sender<Queued>,
    _task: Task<()>,
}

impl Batcher {
    pub(super) fn start(thread: &EngineThread, raft: Raft) -> Self {
        let (queue, queued) = mpsc::channel(QUEUED);
        // On its thread, the engine does not run before it has the whole batch.
        Batcher { queue, _task: thread.spawn("raft-batches", submit(raft, queued)) }
    }

    /// Has the engine commit and apply a command. If this is dropped, the command may enter the log or not.
    pub(crate) async fn write(&self, request: Request) -> Written {
        let (reply, written) = oneshot::channel();
        self.queue.send((request, reply)).await.map_err(|_| Fatal::Stopped)?;
        written.await.map_err(|_| Fatal::Stopped)?
    }
}

async fn submit(raft: Raft, mut queued: mpsc::Receiver<Queued>) {
    let (mut batch, mut running) = (Vec::new(), FuturesUnordered::new());
    loop {
        // Both arms are cancel-safe.
        tokio::select! {
            taken = queued.recv_many(&mut batch, QUEUED) => if taken == 0 {
                return;
            },
            Some(()) = running.next() => continue,
        }
        running.extend(batch.drain(..).map(|command| write(&raft, command)));
        // Slower ones continue concurrently with the next batch.
        let _ = timeout(LINGER, async { while running.next().await.is_some() {} }).await;
    }
}

async fn write(raft: &Raft, (request, mut reply): Queued) {
    tokio::select! {
        biased;
        () = reply.closed() => {}
        written = raft.client_write(request) => drop(reply.send(written)),
    }
}
