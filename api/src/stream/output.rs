//! Output of a guest's program. It ends with the program, even if a background job still has the stream open.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::fd::Fd;

/// How long output may still arrive after the program's exit, for example from a child process that is also exiting.
const EXIT_GRACE_PERIOD: Duration = Duration::from_millis(250);
/// Maximum bytes read after the program's exit. No pipe buffer holds more, so further output is from background jobs.
const MAX_BYTES_AFTER_EXIT: usize = 1 << 20;

/// Stream that a program writes to.
pub(crate) struct Output {
    source: Arc<Fd>,
    /// Cancelled when the program has exited.
    program_exited: CancellationToken,
    grace_deadline: Option<Instant>,
    /// Bytes that may still be read after the program's exit.
    remaining_bytes: usize,
}

impl Output {
    pub(crate) fn new(source: Arc<Fd>, exited: CancellationToken) -> Self {
        Output { source, program_exited: exited, grace_deadline: None, remaining_bytes: MAX_BYTES_AFTER_EXIT }
    }

    /// Reads available output; returns 0 at the end. Cancel-safe.
    pub(crate) async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Output { source, program_exited: exited, grace_deadline, remaining_bytes } = self;
        if *remaining_bytes == 0 {
            return Ok(0);
        }
        let grace_elapsed = async {
            exited.cancelled().await;
            sleep_until(*grace_deadline.get_or_insert_with(|| Instant::now() + EXIT_GRACE_PERIOD)).await;
        };
        // Buffered output is read even after the deadline, because a slow client may have delayed the reads.
        let count = tokio::select! {
            biased;
            result = source.read(buffer) => result?,
            () = grace_elapsed => source.read_now(buffer)?,
        };
        if exited.is_cancelled() {
            *remaining_bytes = remaining_bytes.saturating_sub(count);
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn output_ends_with_its_program_and_not_with_a_job_left_behind() {
        let (output, mut job) = io::pipe().unwrap();
        job.write_all(b"done").unwrap();
        let exited = CancellationToken::new();
        let mut output = Output::new(Arc::new(Fd::new(output.into()).unwrap()), exited.clone());
        exited.cancel();
        let mut buffer = [0; 16];
        assert_eq!(output.read(&mut buffer).await.unwrap(), 4);
        // A background job keeps writing at intervals that are much shorter than `EXIT_GRACE_PERIOD`.
        let writer = std::thread::spawn(move || {
            while job.write_all(b".").is_ok() {
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let end = async { while output.read(&mut buffer).await.unwrap() > 0 {} };
        tokio::time::timeout(Duration::from_secs(10), end).await.unwrap();
        drop(output);
        tokio::task::spawn_blocking(move || writer.join()).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn output_ends_even_if_a_job_writes_without_pause() {
        let (output, mut job) = io::pipe().unwrap();
        let exited = CancellationToken::new();
        let mut output = Output::new(Arc::new(Fd::new(output.into()).unwrap()), exited.clone());
        exited.cancel();
        let writer = std::thread::spawn(move || while job.write_all(&[b'y'; 4096]).is_ok() {});
        let mut buffer = [0; 4096];
        let end = async { while output.read(&mut buffer).await.unwrap() > 0 {} };
        tokio::time::timeout(Duration::from_secs(10), end).await.unwrap();
        drop(output);
        tokio::task::spawn_blocking(move || writer.join()).await.unwrap().unwrap();
    }
}
