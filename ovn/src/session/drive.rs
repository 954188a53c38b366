//! Connects to the remotes in rotation, and performs the I/O of the current link.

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

/// Runs forever; dropped with the session's last handle.
pub(super) async fn run(shared: Arc<Shared>, remotes: Vec<Remote>, mut queue: mpsc::Receiver<Request>) {
    let (min, max) = shared.options.retry_delays;
    let mut backoff = Backoff::new(min, max);
    let mut errors = vec![String::new(); remotes.len()];
    let mut failures = 0;
    for epoch in 1.. {
        // The default is never used: the number of attempts fits into `usize`.
        let at = usize::try_from(epoch - 1).unwrap_or_default() % remotes.len();
        let Some(remote) = remotes.get(at) else { return };
        let (why, served) = run_link(&shared, remote, epoch, &mut queue).await;
        if served.is_some() {
            // The errors of the other remotes are out of date.
            errors.iter_mut().for_each(String::clear);
        }
        if let Some(slot) = errors.get_mut(at) {
            *slot = format!("{remote}: {why}");
        }
        let all: Vec<&str> = errors.iter().map(String::as_str).filter(|s| !s.is_empty()).collect();
        shared.status.send_replace(Status::Down { why: all.join("; ") });
        let database = &shared.options.database;
        match (served, failures) {
            (Some(_), _) | (None, 0) => warn!(database, %remote, why, "no connection to the database"),
            (None, _) => debug!(database, %remote, why, "still no connection to the database"),
        }
        // A link that serves only briefly, again and again, does not reset the backoff.
        if served.is_some_and(|time| time >= max) {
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

/// One link, from connecting to its end. Returns why it ended, and how long it served.
async fn run_link(
    shared: &Arc<Shared>,
    remote: &Remote,
    epoch: u64,
    queue: &mut mpsc::Receiver<Request>,
) -> (String, Option<Duration>) {
    let handshake_deadline = Instant::now() + shared.options.connect_timeout;
    let stream = match timeout(shared.options.connect_timeout, remote.dial(shared.options.tls.as_ref())).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return (basalt_runtime::chain(&error), None),
        Err(_) => return (format!("no connection within {:?}", shared.options.connect_timeout), None),
    };
    let mut link = Link::new(Arc::clone(shared), epoch);
    let mut driver = Driver { shared, remote, epoch, handshake_deadline, up_since: None };
    let why = driver.drive(stream, &mut link, queue).await;
    // The status must be down before callers learn of lost requests.
    let up = driver.up_since.map(|since| since.elapsed());
    shared.status.send_if_modified(|status| match status {
        Status::Up { .. } => {
            *status = Status::Down { why: format!("{remote}: {why}") };
            true
        }
        Status::Down { .. } => false,
    });
    link.close(&format!("{remote}: {why}"));
    (why, up)
}

struct Driver<'a> {
    shared: &'a Arc<Shared>,
    remote: &'a Remote,
    epoch: u64,
    /// When the handshake must be complete.
    handshake_deadline: Instant,
    up_since: Option<Instant>,
}

impl Driver<'_> {
    /// Runs the link until it ends, and returns the reason.
    async fn drive(&mut self, stream: Box<dyn Stream>, link: &mut Link, queue: &mut mpsc::Receiver<Request>) -> String {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut decoder = Decoder::new(self.shared.options.max_message_bytes);
        let period = self.shared.options.probe_interval;
        let mut probe = interval_at(Instant::now() + period, period);
        probe.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_received = true;
        let mut is_probing = false;
        let mut unflushed = false;
        loop {
            let has_output = unflushed || !link.output.is_empty();
            let has_capacity = link.has_capacity();
            let serving = link.is_serving();
            // All arms are cancel-safe: an unfinished read, write or receive has not moved any data.
            tokio::select! {
                biased;
                wrote = write(&mut writer, &mut link.output), if has_output => match wrote {
                    Ok(bytes) => {
                        // Zero bytes written means that the stream was flushed.
                        unflushed = bytes > 0;
                        link.record_written(bytes);
                    }
                    Err(error) => return error.to_string(),
                },
                read = read(&mut reader, &mut decoder) => match read.map(|bytes| self.handle_input(bytes, &mut decoder, link)) {
                    Ok(Ok(())) => has_received = true,
                    Ok(Err(why)) => return why,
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
                () = self.shared.feed_added.notified(), if serving => link.start_feeds(),
                _ = probe.tick() => match (std::mem::take(&mut has_received), is_probing) {
                    (true, _) => is_probing = false,
                    (false, false) => {
                        is_probing = true;
                        link.probe();
                    }
                    (false, true) => return format!("no data for {:?}", 2 * period),
                },
                () = sleep_until(self.handshake_deadline), if !serving => {
                    return format!("the handshake did not finish within {:?}", self.shared.options.connect_timeout);
                }
            }
        }
    }

    fn handle_input(&mut self, bytes: usize, decoder: &mut Decoder, link: &mut Link) -> Result<(), String> {
        if bytes == 0 {
            return Err("the server closed the connection".into());
        }
        self.shared.counters.received.fetch_add(bytes as u64, Ordering::Relaxed);
        while let Some(frame) = decoder.next_frame().map_err(|e| e.to_string())? {
            let message = Message::parse(&frame).map_err(|e| e.to_string())?;
            link.receive(message)?;
        }
        if let (true, None, Some(schema)) = (link.is_serving(), self.up_since, link.schema()) {
            self.up_since = Some(Instant::now());
            let remote = self.remote.clone();
            let epoch = self.epoch;
            info!(database = self.shared.options.database, %remote, version = schema.version, "connected");
            self.shared.status.send_replace(Status::Up { remote, epoch, schema: Arc::clone(schema) });
        }
        Ok(())
    }
}

async fn read(reader: &mut (impl AsyncRead + Unpin), decoder: &mut Decoder) -> io::Result<usize> {
    reader.read_buf(decoder.read_buffer()).await
}

/// Writes pending output; flushes the stream if there is none.
async fn write(writer: &mut (impl AsyncWrite + Unpin), out: &mut BytesMut) -> io::Result<usize> {
    if out.is_empty() {
        writer.flush().await.map(|()| 0)
    } else {
        let bytes = writer.write(out).await?;
        out.advance(bytes);
        Ok(bytes)
    }
}
