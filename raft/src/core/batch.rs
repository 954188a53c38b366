//! Group commit: commands that arrive during a commit enter the log together after it.
//!
//! Most of the cost of a commit (syncs, messages, wake-ups) is the same for one entry as for many. A command that
//! arrives while no commit is in progress is submitted at once, unless many callers have just been writing
//! concurrently. In that case, the batch waits briefly for the next commands of these callers.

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

/// Longest wait for the commit in progress before the next batch starts. With slow disks or links, commits therefore
/// overlap.
const COMMIT_WAIT: Duration = Duration::from_millis(3);
/// Longest wait after a commit for the next commands of its callers. Because of the timer's resolution, the actual wait
/// can be up to 2 ms.
const GATHER_TIMEOUT: Duration = Duration::from_millis(1);
/// Minimum number of concurrent callers for waiting `GATHER_TIMEOUT`. A single caller's sequential commands, such as
/// those of one launch or move, must not be delayed.
const MIN_CONCURRENT_CALLERS: usize = 5;
/// Commands that may be queued; further callers wait.
const QUEUE_CAPACITY: usize = 256;

type WriteResult = Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;
/// A command, the leader that it is meant for, and the channel for its result.
type QueuedCommand = (Request, LeaderId, oneshot::Sender<WriteResult>);

#[derive(Debug)]
pub(crate) struct Batcher {
    queue: mpsc::Sender<QueuedCommand>,
    _task: Task<()>,
}

impl Batcher {
    pub(super) fn start(thread: &EngineThread, raft: Raft) -> Self {
        let (queue, receiver) = mpsc::channel(QUEUE_CAPACITY);
        // The task shares the single thread of the Raft engine (openraft), so that the engine cannot run before the
        // whole batch is submitted.
        Batcher { queue, _task: thread.spawn("raft-batches", submit_batches(raft, receiver)) }
    }

    /// Commits and applies a command, if this member is still the leader `leader`. If the future is dropped, it is
    /// unknown whether the command enters the log.
    pub(crate) async fn write(&self, request: Request, leader: LeaderId) -> WriteResult {
        let (reply, result_receiver) = oneshot::channel();
        self.queue.send((request, leader, reply)).await.map_err(|_| Fatal::Stopped)?;
        result_receiver.await.map_err(|_| Fatal::Stopped)?
    }
}

async fn submit_batches(raft: Raft, mut receiver: mpsc::Receiver<QueuedCommand>) {
    let mut batch = Vec::new();
    let mut pending_writes = FuturesUnordered::new();
    let mut caller_count = 0;
    let mut last_commit_at = Instant::now();
    loop {
        // Both arms are cancel-safe.
        tokio::select! {
            received_count = receiver.recv_many(&mut batch, QUEUE_CAPACITY) => if received_count == 0 {
                return;
            },
            Some(()) = pending_writes.next() => continue,
        }
        if pending_writes.is_empty() {
            wait_for_callers(&mut receiver, &mut batch, caller_count, last_commit_at + GATHER_TIMEOUT).await;
        }
        let batch_size = batch.len();
        pending_writes.extend(batch.drain(..).map(|(request, leader, reply)| write(&raft, request, leader, reply)));
        // Writes that take longer continue concurrently with the next batch.
        let _ = timeout(COMMIT_WAIT, async { while pending_writes.next().await.is_some() {} }).await;
        // Estimate the number of concurrent callers: those of this batch, and those that have queued a command since.
        caller_count = batch_size + receiver.len();
        last_commit_at = Instant::now();
    }
}

/// Adds commands to `batch` until it has one for each caller. With a fast disk, a commit ends before most callers have
/// sent their next command, and batches would otherwise stay small.
async fn wait_for_callers<T>(
    receiver: &mut mpsc::Receiver<T>,
    batch: &mut Vec<T>,
    caller_count: usize,
    deadline: Instant,
) {
    if caller_count >= MIN_CONCURRENT_CALLERS && Instant::now() < deadline {
        let fill_batch = async {
            while batch.len() < caller_count.min(QUEUE_CAPACITY) && receiver.recv_many(batch, QUEUE_CAPACITY).await > 0
            {
            }
        };
        let _ = timeout_at(deadline, fill_batch).await;
    }
}

async fn write(raft: &Raft, request: Request, leader: LeaderId, mut reply: oneshot::Sender<WriteResult>) {
    tokio::select! {
        biased;
        () = reply.closed() => {}
        result = commit(raft, request, leader) => drop(reply.send(result)),
    }
}

async fn commit(raft: &Raft, request: Request, leader: LeaderId) -> WriteResult {
    let (responder, completion) = ProgressResponder::complete_only();
    raft.write(request).with_leader(leader).responder(responder).await?;
    completion.await.map_err(|_| Fatal::Stopped)?.map_err(RaftError::APIError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_many_callers_are_waited_for_and_only_until_all_have_come() {
        for (callers, queued_count, expected_batch_size, expected_wait) in [
            (MIN_CONCURRENT_CALLERS - 1, 2, 1, Duration::ZERO),
            (MIN_CONCURRENT_CALLERS, 2, 3, GATHER_TIMEOUT),
            (MIN_CONCURRENT_CALLERS, MIN_CONCURRENT_CALLERS - 1, MIN_CONCURRENT_CALLERS, Duration::ZERO),
        ] {
            let (queue, mut queued) = mpsc::channel(QUEUE_CAPACITY);
            let mut batch = vec![()];
            let begun = Instant::now();
            (0..queued_count).for_each(|_| queue.try_send(()).unwrap());
            wait_for_callers(&mut queued, &mut batch, callers, begun + GATHER_TIMEOUT).await;
            assert_eq!((batch.len(), begun.elapsed()), (expected_batch_size, expected_wait), "{callers} callers");
        }
    }
}
