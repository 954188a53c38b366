//! The source's side of a live migration: precopy, throttling and cutover. Each round of the precopy sends the pages
//! that have changed since the previous round.

use std::convert::Infallible;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{Error, Sending};
use basalt_runtime::{Task, error_chain};
use basalt_vmm::protocol::{Request, Round};
use tokio::sync::watch;

use super::DiskConnection;
use super::disk::DiskSender;
use crate::monitor::Monitor;

/// How error messages name the step that has failed.
const SEND_STEP: &str = "send its memory";
/// The guest is paused once its remaining memory can be sent within this time.
const TARGET_DOWNTIME: Duration = Duration::from_millis(10);
/// Maximum number of rounds, and of stalled rounds, which reduce the remaining memory by less than a tenth.
const MAX_ROUNDS: u32 = 30;
const MAX_STALLED_ROUNDS: u32 = 3;
/// Expected downtime above which a guest is throttled, unless its user has set a limit.
const THROTTLE_THRESHOLD: Duration = Duration::from_millis(300);
/// A throttled guest runs for `THROTTLE_RUN_TIME`, and is then halted for one of these times in milliseconds:
/// 50 % to 99 % of its time.
const THROTTLE_RUN_TIME: Duration = Duration::from_millis(5);
const THROTTLE_PAUSES_MS: [u16; 5] = [5, 15, 45, 145, 495];

/// Progress of the memory transfer.
#[derive(Debug, Default)]
struct Progress {
    rounds: u32,
    stalled_rounds: u32,
    /// Throttling level: 0 for none, else one more than the index into [`THROTTLE_PAUSES_MS`].
    throttle_level: usize,
    /// Bytes sent so far; `elapsed` is the time that they took.
    sent_bytes: u64,
    elapsed: Duration,
}

impl Progress {
    /// Records a round, which has sent `round.sent_bytes` bytes and leaves `round.remaining_bytes` bytes of changed
    /// memory. Returns the expected downtime, or `None` if another round is worthwhile. Increases throttling if the
    /// downtime would exceed `max_downtime` and the round did not halve the remaining memory.
    fn record_round(&mut self, round: Round, round_duration: Duration, max_downtime: Duration) -> Option<Duration> {
        self.rounds += 1;
        (self.sent_bytes, self.elapsed) =
            (self.sent_bytes.saturating_add(round.sent_bytes), self.elapsed + round_duration);
        let expected_seconds =
            self.elapsed.as_secs_f64() * round.remaining_bytes as f64 / self.sent_bytes.max(1) as f64;
        let expected_downtime = Duration::try_from_secs_f64(expected_seconds).unwrap_or(Duration::MAX);
        if expected_downtime > max_downtime
            && round.remaining_bytes > round.sent_bytes / 2
            && self.throttle_level < THROTTLE_PAUSES_MS.len()
        {
            self.throttle_level += 1;
        } else {
            self.stalled_rounds += u32::from(round.remaining_bytes >= round.sent_bytes / 10 * 9);
        }
        let target_downtime = if self.throttle_level > 0 { max_downtime.max(TARGET_DOWNTIME) } else { TARGET_DOWNTIME };
        (expected_downtime <= target_downtime || self.rounds >= MAX_ROUNDS || self.stalled_rounds >= MAX_STALLED_ROUNDS)
            .then_some(expected_downtime)
    }

    /// For how many milliseconds the guest is halted at a time, if it is throttled.
    fn throttle_pause_ms(&self) -> Option<u16> {
        Some(THROTTLE_PAUSES_MS[self.throttle_level.checked_sub(1)?])
    }
}

/// A VM that is being sent. Dropping this closes its connections.
#[derive(Debug)]
pub(super) struct OutgoingMigration {
    monitor: Monitor,
    /// The monitor's end of the memory connection, and the task that relays it to the target.
    memory_connection: (UnixStream, Task<()>),
    disks: Vec<DiskSender>,
    /// The user's downtime limit, if any.
    max_downtime: Option<Duration>,
}

impl OutgoingMigration {
    pub(super) fn new(
        monitor: Monitor,
        memory_connection: (UnixStream, Task<()>),
        disks: Vec<DiskConnection>,
        max_downtime: Option<Duration>,
    ) -> Self {
        let disks = disks.into_iter().map(|disk| DiskSender::new(monitor.clone(), disk)).collect();
        OutgoingMigration { monitor, memory_connection, disks, max_downtime }
    }

    /// Sends memory until another round is not worthwhile. Returns the expected downtime. `report_progress` receives
    /// the bytes sent and the bytes remaining, and `throttle_sender` the length of the throttling pause in
    /// milliseconds.
    async fn send_rounds(
        &self,
        report_progress: &(dyn Fn(u64, u64) + Sync),
        throttle_sender: &watch::Sender<Option<u16>>,
    ) -> Result<Duration, Error> {
        let mut progress = Progress::default();
        loop {
            let started_at = Instant::now();
            let request = Request::SendMemory { sends_all_pages: progress.rounds == 0 };
            let round =
                self.monitor.request_with_file(SEND_STEP, request, Some(self.memory_connection.0.as_fd())).await?;
            if let Some(expected_downtime) =
                progress.record_round(round, started_at.elapsed(), self.max_downtime.unwrap_or(THROTTLE_THRESHOLD))
            {
                return Ok(expected_downtime);
            }
            if throttle_sender.send_replace(progress.throttle_pause_ms()) != progress.throttle_pause_ms() {
                tracing::info!(instance = %self.monitor.id, step = progress.throttle_level, "throttling the guest for its migration");
            }
            report_progress(progress.sent_bytes, round.remaining_bytes);
        }
    }

    /// Throttles the guest until this future is dropped. The monitor keeps no throttling state, so a killed agent
    /// leaves no slow guest.
    async fn throttle(&self, mut pause_ms: watch::Receiver<Option<u16>>) -> Infallible {
        while let Ok(Some(milliseconds)) = pause_ms.wait_for(Option::is_some).await.map(|pause_ms| *pause_ms) {
            // Without throttling, the migration can still succeed, with a longer pause.
            if let Err(error) = self.monitor.execute(SEND_STEP, Request::HaltProcessors { milliseconds }).await {
                tracing::warn!(instance = %self.monitor.id, error = error_chain(&error), "cannot throttle the guest");
                break;
            }
            tokio::time::sleep(THROTTLE_RUN_TIME).await;
        }
        std::future::pending().await
    }
}

#[async_trait]
impl Sending for OutgoingMigration {
    async fn copy_changes(&self, rate_limit: Option<u64>) -> Result<(), Error> {
        // Every disk gets an equal share of the rate, because any disk may be sending data: its copy continues in the
        // background even if an earlier call of this method was cancelled.
        let rate_limit = rate_limit.map(|rate_limit| (rate_limit / self.disks.len() as u64).max(1));
        let result =
            futures_util::future::try_join_all(self.disks.iter().map(|disk| disk.copy_changes(rate_limit))).await;
        result.map(drop).map_err(step_error(self.monitor.id, "send the changes of its disk"))
    }

    /// Does nothing: `wait_until_paused` sends the memory.
    async fn begin_memory(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn wait_until_paused(&self, report_progress: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error> {
        let (throttle_sender, throttle_receiver) = watch::channel(None);
        let expected_downtime = tokio::select! {
            expected_downtime = self.send_rounds(report_progress, &throttle_sender) => expected_downtime?,
            never = self.throttle(throttle_receiver) => match never {},
        };
        if let Some(max_downtime) =
            self.max_downtime.filter(|max_downtime| expected_downtime > TARGET_DOWNTIME.max(*max_downtime))
        {
            return Err(Error::Unsupported(format!(
                "it dirties memory so fast that downtime would be {} ms, and the limit is {} ms: allow more, or \
                 move it when it is less busy",
                expected_downtime.as_millis(),
                max_downtime.as_millis()
            )));
        }
        self.monitor.execute(SEND_STEP, Request::PauseToSend).await
    }

    async fn finish(&self) -> Result<(), Error> {
        self.monitor
            .request_with_file(
                "send the rest of its memory",
                Request::SendFinalState,
                Some(self.memory_connection.0.as_fd()),
            )
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates the precopy of 1000 MB at 1000 MB/s. For each byte that is sent, an unthrottled guest changes
    /// `dirty_ratio` bytes. Returns the number of rounds, the expected downtime in milliseconds, and the final
    /// throttling pause in milliseconds.
    fn simulate_precopy(dirty_ratio: f64, max_downtime: Duration) -> (u32, u128, Option<u16>) {
        const MEMORY_BYTES: u64 = 1_000_000_000;
        let mut progress = Progress::default();
        let mut sent = MEMORY_BYTES;
        loop {
            let guest_speed = THROTTLE_RUN_TIME.div_duration_f64(
                THROTTLE_RUN_TIME + Duration::from_millis(progress.throttle_pause_ms().unwrap_or(0).into()),
            );
            let left = MEMORY_BYTES.min((sent as f64 * dirty_ratio * guest_speed) as u64);
            match progress.record_round(
                Round { sent_bytes: sent, remaining_bytes: left },
                Duration::from_nanos(sent),
                max_downtime,
            ) {
                Some(downtime) => {
                    return (
                        progress.rounds,
                        (downtime + Duration::from_micros(500)).as_millis(),
                        progress.throttle_pause_ms(),
                    );
                }
                None => sent = left,
            }
        }
    }

    #[test]
    fn rounds_end_when_little_is_left_or_they_gain_nothing() {
        let simulate = |dirty_ratio| simulate_precopy(dirty_ratio, Duration::from_secs(2));
        assert_eq!(
            [simulate(0.0), simulate(0.2), simulate(1.0)],
            [(1, 0, None), (3, 8, None), (MAX_STALLED_ROUNDS, 1000, None)]
        );
        assert_eq!(simulate(0.89).0, MAX_ROUNDS);
    }

    #[test]
    fn a_guest_is_throttled_as_far_as_the_downtime_limit_requires() {
        assert_eq!(
            [simulate_precopy(0.2, THROTTLE_THRESHOLD), simulate_precopy(0.8, THROTTLE_THRESHOLD)],
            [(3, 8, None), (3, 128, Some(5))]
        );
        assert_eq!(simulate_precopy(20.0, THROTTLE_THRESHOLD), (6, 133, Some(495)));
        assert_eq!(simulate_precopy(1000.0, THROTTLE_THRESHOLD), (8, 1000, Some(495)), "even that may not be enough");
    }
}
