//! Group commit: commands that arrive during a commit enter the log together after it.
//!
//! Most of what a commit costs, on all members, is the same for one entry and for many: syncs, messages, wake-ups. A command
//! that finds no commit under way does not wait, unless many callers have just been writing at once.

use std::time::Duration;

use basalt_runtime::Task;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::Raft;
use super::thread::EngineThread;
use crate::types::{Fatal, LeaderId, Request, TypeConfig};

/// Longest wait for the commit under way. With slow disks or links, several then overlap.
const LINGER: Duration = Duration::from_millis(3);
/// Longest wait after a commit for the next commands of its callers. Timers round it up to at most 2 ms.
const GATHER: Duration = Duration::from_millis(1);
/// Fewest concurrent callers for which that is done. The steps of a single launch or move must not wait.
const CALLERS: usize = 5;
/// Commands that may be queued; further callers wait.
const QUEUED: usize = 256;

type Written = Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;
type Queued = (Request, LeaderId, oneshot::Sender<Written>);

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

    /// Has the engine commit and apply a command, if this member is still that `leader`. If this is dropped, the command
    /// may enter the log or not.
    pub(crate) async fn write(&self, request: Request, leader: LeaderId) -> Written {
        let (reply, written) = oneshot::channel();
        self.queue.send((request, leader, reply)).await.map_err(|_| Fatal::Stopped)?;
        written.await.map_err(|_| Fatal::Stopped)?
    }
}

async fn submit(raft: Raft, mut queued: mpsc::Receiver<Queued>) {
    let mut batch = Vec::new();
    let mut running = FuturesUnordered::new();
    let mut callers = 0;
    let mut committed = Instant::now();
    loop {
        // Both arms are cancel-safe.
        tokio::select! {
            taken = queued.recv_many(&mut batch, QUEUED) => if taken == 0 {
                return;
            },
            Some(()) = running.next() => continue,
        }
        if running.is_empty() {
            gather(&mut queued, &mut batch, callers, committed + GATHER).await;
        }
        let size = batch.len();
        running.extend(batch.drain(..).map(|command| write(&raft, command)));
        // Slower ones continue concurrently with the next batch.
        let _ = timeout(LINGER, async { while running.next().await.is_some() {} }).await;
        (callers, committed) = (size + queued.len(), Instant::now());
    }
}

/// Adds commands to `batch` until it has one for each of the `callers`. With a fast disk, a commit ends before most of them
/// have sent their next command, and batches would stay small.
async fn gather<T>(queued: &mut mpsc::Receiver<T>, batch: &mut Vec<T>, callers: usize, deadline: Instant) {
    if callers >= CALLERS && Instant::now() < deadline {
        let filled = async { while batch.len() < callers.min(QUEUED) && queued.recv_many(batch, QUEUED).await > 0 {} };
        let _ = timeout_at(deadline, filled).await;
    }
}

async fn write(raft: &Raft, (request, leader, mut reply): Queued) {
    tokio::select! {
        biased;
        () = reply.closed() => {}
        written = commit(raft, request, leader) => drop(reply.send(written)),
    }
}

async fn commit(raft: &Raft, request: Request, leader: LeaderId) -> Written {
    let (responder, completed) = ProgressResponder::complete_only();
    raft.write(request).with_leader(leader).responder(responder).await?;
    completed.await.map_err(|_| Fatal::Stopped)?.map_err(RaftError::APIError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_many_callers_are_waited_for_and_only_until_all_have_come() {
        for (callers, more, size, waited) in [
            (CALLERS - 1, 2, 1, Duration::ZERO),
            (CALLERS, 2, 3, GATHER),
            (CALLERS, CALLERS - 1, CALLERS, Duration::ZERO),
        ] {
            let (queue, mut queued) = mpsc::channel(QUEUED);
            let mut batch = vec![()];
            let begun = Instant::now();
            (0..more).for_each(|_| queue.try_send(()).unwrap());
            gather(&mut queued, &mut batch, callers, begun + GATHER).await;
            assert_eq!((batch.len(), begun.elapsed()), (size, waited), "{callers} callers");
        }
    }
}
