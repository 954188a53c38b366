//! The source's side.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_driver::host::step;
use basalt_driver::{Error, Sending};
use basalt_runtime::Task;
use basalt_vmm::protocol::{Request, Round};

use super::DiskLine;
use super::disk::Sender;
use crate::monitor::Monitor;

const SEND: &str = "send its memory";
/// The guest is paused once the rest of its memory takes no longer than this.
const SHORT: Duration = Duration::from_millis(10);
/// The most rounds, and the most in which the rest gets no smaller.
const MAX_ROUNDS: u32 = 30;
const MAX_IN_VAIN: u32 = 3;

/// How far the memory is.
#[derive(Debug, Default)]
struct Progress {
    rounds: u32,
    in_vain: u32,
    /// Bytes, and how long they took.
    sent: u64,
    took: Duration,
}

impl Progress {
    /// Counts a round. Returns how long the rest will take, unless another round is worth it.
    fn add(&mut self, round: Round, took: Duration) -> Option<Duration> {
        self.rounds += 1;
        self.in_vain += u32::from(round.left >= round.sent / 10 * 9);
        (self.sent, self.took) = (self.sent.saturating_add(round.sent), self.took + took);
        let rest = self.took.as_secs_f64() * round.left as f64 / self.sent.max(1) as f64;
        let rest = Duration::try_from_secs_f64(rest).unwrap_or(Duration::MAX);
        (rest <= SHORT || self.rounds >= MAX_ROUNDS || self.in_vain >= MAX_IN_VAIN).then_some(rest)
    }
}

/// A VM that is being sent. Its connections end with this.
#[derive(Debug)]
pub(super) struct Outgoing {
    monitor: Monitor,
    /// The monitor's end of the line for the memory.
    memory: (UnixStream, Task<()>),
    disks: Vec<Sender>,
    /// How long it may be paused for the rest of its memory, if its user has said so.
    allowed: Option<Duration>,
}

impl Outgoing {
    pub(super) fn new(
        monitor: Monitor,
        memory: (UnixStream, Task<()>),
        disks: Vec<DiskLine>,
        allowed: Option<Duration>,
    ) -> Self {
        let disks = disks.into_iter().map(|disk| Sender::new(monitor.clone(), disk)).collect();
        Outgoing { monitor, memory, disks, allowed }
    }
}

#[async_trait]
impl Sending for Outgoing {
    async fn copy_changes(&self, rate: Option<u64>) -> Result<(), Error> {
        // Each at its share: a round that was dropped may still be at any of them.
        let rate = rate.map(|rate| (rate / self.disks.len() as u64).max(1));
        let copied = futures_util::future::try_join_all(self.disks.iter().map(|disk| disk.copy(rate))).await;
        copied.map(drop).map_err(step(self.monitor.id, "send the changes of its disk"))
    }

    /// The rounds are those of [`Self::paused`].
    async fn begin_memory(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn paused(&self, report: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error> {
        let mut progress = Progress::default();
        let rest = loop {
            let (begun, request) = (Instant::now(), Request::SendMemory { all: progress.rounds == 0 });
            let round = self.monitor.ask_with(SEND, request, Some(self.memory.0.as_fd())).await?;
            if let Some(rest) = progress.add(round, begun.elapsed()) {
                break rest;
            }
            report(progress.sent, round.left);
        };
        if let Some(allowed) = self.allowed.filter(|allowed| rest > SHORT.max(*allowed)) {
            return Err(Error::Unsupported(format!(
                "it dirties memory so fast that downtime would be {} ms, and the limit is {} ms: allow more, or \
                 move it when it is less busy",
                rest.as_millis(),
                allowed.as_millis()
            )));
        }
        self.monitor.notify(SEND, Request::PauseToSend).await
    }

    async fn finish(&self) -> Result<(), Error> {
        self.monitor.ask_with("send the rest of its memory", Request::SendRest, Some(self.memory.0.as_fd())).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 1000 MB at 1000 MB/s, while the guest changes this share of what each round has sent. Returns the number of rounds,
    /// and the milliseconds of the rest.
    fn rounds(share: f64) -> (u32, u128) {
        let (mut progress, mut sent) = (Progress::default(), 1_000_000_000);
        loop {
            let left = (sent as f64 * share) as u64;
            match progress.add(Round { sent, left }, Duration::from_nanos(sent)) {
                Some(rest) => return (progress.rounds, (rest + Duration::from_micros(500)).as_millis()),
                None => sent = left,
            }
        }
    }

    #[test]
    fn rounds_end_when_little_is_left_or_they_gain_nothing() {
        assert_eq!([rounds(0.0), rounds(0.2), rounds(1.0)], [(1, 0), (3, 8), (MAX_IN_VAIN, 1000)]);
        assert_eq!(rounds(0.89).0, MAX_ROUNDS);
    }
}
