//! The background task of an OVSDB session: connects to the remotes (server addresses) in rotation, and performs the
//! I/O of the current link (connection). Links are numbered from 1. `Shared` is the state that this task shares with
//! the handles of the session.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_runtime::Backoff;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout};
use tracing::{debug, info, warn};

use super::call::Request;
use super::link::Link;
use super::remote::{Remote, Stream};
use super::{Shared, Status};
use crate::wire::{Decoder, Message};

/// Connects and reconnects forever. The future is dropped together with the session's last handle.
pub(super) async fn run(shared: Arc<Shared>, remotes: Vec<Remote>, mut queue: mpsc::Receiver<Request>) {
    let (min_delay, max_delay) = shared.options.retry_delays;
    let mut backoff = Backoff::new(min_delay, max_delay);
    let mut errors = vec![String::new(); remotes.len()];
    let mut failures = 0;
    for link_number in 1.. {
        // The conversion cannot fail: the number of attempts fits into `usize`.
        let remote_index = usize::try_from(link_number - 1).unwrap_or_default() % remotes.len();
        let Some(remote) = remotes.get(remote_index) else { return };
        let (reason, uptime) = run_link(&shared, remote, link_number, &mut queue).await;
        if uptime.is_some() {
            // This link was up, so the errors that the other remotes returned before it are out of date.
            errors.iter_mut().for_each(String::clear);
        }
        if let Some(last_error) = errors.get_mut(remote_index) {
            *last_error = format!("{remote}: {reason}");
        }
        let last_errors: Vec<&str> = errors.iter().map(String::as_str).filter(|s| !s.is_empty()).collect();
        shared.status.send_replace(Status::Down { why: last_errors.join("; ") });
        let database = &shared.options.database;
        match (uptime, failures) {
            (Some(_), _) | (None, 0) => warn!(database, %remote, why = reason, "no connection to the database"),
            (None, _) => debug!(database, %remote, why = reason, "still no connection to the database"),
        }
        // Links that are lost soon after their handshake do not reset the backoff.
        if uptime.is_some_and(|time| time >= max_delay) {
            failures = 0;
            backoff.reset();
        } else {
            failures += 1
        }
        if failures > 0 && failures % remotes.len() == 0 {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// Runs one link, from connecting to its end. Returns why it ended, and how long it was up, if it completed the
/// handshake.
async fn run_link(
    shared: &Arc<Shared>,
    remote: &Remote,
    link_number: u64,
    queue: &mut mpsc::Receiver<Request>,
) -> (String, Option<Duration>) {
    let handshake_deadline = Instant::now() + shared.options.connect_timeout;
    let stream = match timeout(shared.options.connect_timeout, remote.dial(shared.options.tls.as_ref())).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return (basalt_runtime::error_chain(&error), None),
        Err(_) => return (format!("no connection within {:?}", shared.options.connect_timeout), None),
    };
    let mut link = Link::new(Arc::clone(shared), link_number);
    let mut driver = LinkDriver { shared, remote, link_number, handshake_deadline, up_since: None };
    let reason = driver.drive(stream, &mut link, queue).await;
    let uptime = driver.up_since.map(|since| since.elapsed());
    // Set the status to `Down` before `link.close` tells the callers that their requests are lost.
    shared.status.send_if_modified(|status| match status {
        Status::Up { .. } => {
            *status = Status::Down { why: format!("{remote}: {reason}") };
            true
        }
        Status::Down { .. } => false,
    });
    link.close(&format!("{remote}: {reason}"));
    (reason, uptime)
}

/// Performs the I/O of one link.
struct LinkDriver<'a> {
    shared: &'a Arc<Shared>,
    remote: &'a Remote,
    link_number: u64,
    /// When the handshake must be complete.
    handshake_deadline: Instant,
    up_since: Option<Instant>,
}

impl LinkDriver<'_> {
    /// Runs the link until it ends, and returns the reason.
    async fn drive(&mut self, stream: Box<dyn Stream>, link: &mut Link, queue: &mut mpsc::Receiver<Request>) -> String {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut decoder = Decoder::new(self.shared.options.max_message_bytes);
        let period = self.shared.options.probe_interval;
        let mut probe = interval_at(Instant::now() + period, period);
        probe.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // If nothing arrives for one period, the link sends an echo request (a probe). After a second period without
        // data, the link ends.
        let mut has_received = true;
        let mut is_probing = false;
        let mut needs_flush = false;
        loop {
            let has_output = needs_flush || !link.output.is_empty();
            let has_capacity = link.has_capacity();
            // A link is serving once its handshake is complete.
            let is_serving = link.is_serving();
            // All arms are cancel-safe: an unfinished read, write or receive has not moved any data.
            tokio::select! {
                biased;
                write_result = write(&mut writer, &mut link.output), if has_output => match write_result {
                    Ok(bytes) => {
                        // Zero bytes written means that the stream was flushed.
                        needs_flush = bytes > 0;
                        link.record_written(bytes);
                    }
                    Err(error) => return error.to_string(),
                },
                read_result = read(&mut reader, &mut decoder) => match read_result.map(|bytes| self.handle_input(bytes, &mut decoder, link)) {
                    Ok(Ok(())) => has_received = true,
                    Ok(Err(reason)) => return reason,
                    Err(error) => return error.to_string(),
                },
                request = queue.recv(), if has_capacity => match request {
                    Some(request) => {
                        link.push(request);
                        while let Some(request) = link.has_capacity().then(|| queue.try_recv().ok()).flatten() {
                            link.push(request);
                        }
                    }
                    None => return "the session has ended".into(),
                },
                // A feed delivers the updates of one OVSDB monitor (a subscription to tables). Start the feeds that
                // were added after the link's handshake.
                () = self.shared.feed_added.notified(), if is_serving => link.start_feeds(),
                _ = probe.tick() => match (std::mem::take(&mut has_received), is_probing) {
                    (true, _) => is_probing = false,
                    (false, false) => {
                        is_probing = true;
                        link.probe();
                    }
                    (false, true) => return format!("no data for {:?}", 2 * period),
                },
                () = sleep_until(self.handshake_deadline), if !is_serving => {
                    return format!("the handshake did not finish within {:?}", self.shared.options.connect_timeout);
                }
            }
        }
    }

    fn handle_input(&mut self, bytes: usize, decoder: &mut Decoder, link: &mut Link) -> Result<(), String> {
        if bytes == 0 {
            return Err("the server closed the connection".into());
        }
        self.shared.counters.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        while let Some(frame) = decoder.next_frame().map_err(|e| e.to_string())? {
            let message = Message::parse(&frame).map_err(|e| e.to_string())?;
            link.receive(message)?;
        }
        if let (true, None, Some(schema)) = (link.is_serving(), self.up_since, link.schema()) {
            self.up_since = Some(Instant::now());
            let remote = self.remote.clone();
            info!(database = self.shared.options.database, %remote, version = schema.version, "connected");
            self.shared.status.send_replace(Status::Up {
                remote,
                link_number: self.link_number,
                schema: Arc::clone(schema),
            });
        }
        Ok(())
    }
}

async fn read(reader: &mut (impl AsyncRead + Unpin), decoder: &mut Decoder) -> io::Result<usize> {
    reader.read_buf(decoder.read_buffer()).await
}

/// Writes pending output; flushes the stream if there is none.
async fn write(writer: &mut (impl AsyncWrite + Unpin), output: &mut BytesMut) -> io::Result<usize> {
    if output.is_empty() {
        writer.flush().await.map(|()| 0)
    } else {
        let bytes = writer.write(output).await?;
        output.advance(bytes);
        Ok(bytes)
    }
}
