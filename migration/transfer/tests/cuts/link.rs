//! A way to a sender on which everything goes wrong, as planned.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use basalt_runtime::{Shutdown, Supervisor};
use basalt_storage::Store;
use basalt_transfer::{
    Connection, Link, Refusal, Request, Sessions, SnapshotPolicy, TemporarySnapshots, VolumeExport, VolumeProvider,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::Notify;

/// Exports every volume of a pool.
#[derive(Debug)]
struct Exporter {
    store: Store,
    compress: AtomicBool,
}

#[async_trait]
impl VolumeProvider for Exporter {
    async fn export_volume(&self, _: &Request) -> Result<VolumeExport, Refusal> {
        let compress = self.compress.load(Ordering::Relaxed);
        Ok(VolumeExport {
            store: self.store.clone(),
            snapshot_policy: SnapshotPolicy::Always,
            rate_limit: None,
            compress,
            lock: Box::new(()),
        })
    }
}

/// What goes wrong from now on.
#[derive(Debug, Default)]
struct Plan {
    /// Number of connections that break, each after so many bytes, or after a random number below that.
    cuts: u64,
    after: usize,
    random: Option<StdRng>,
    /// Number of the connection with which the receiver is killed.
    kill_at: Option<u64>,
}

#[derive(Debug)]
struct State {
    plan: Plan,
    sessions: Arc<Sessions>,
    /// One for each run of the sender.
    supervisors: Vec<Supervisor>,
}

#[derive(Debug)]
pub(crate) struct Faulty {
    exporter: Arc<Exporter>,
    scratch: TemporarySnapshots,
    state: Mutex<State>,
    received: Arc<AtomicU64>,
    opened: AtomicU64,
    killed: Notify,
}

impl Faulty {
    fn begin(store: &Store, scratch: &TemporarySnapshots, plan: Plan) -> Self {
        let exporter = Arc::new(Exporter { store: store.clone(), compress: AtomicBool::new(false) });
        let supervisor = Supervisor::new(Shutdown::new());
        let sessions = Sessions::new(exporter.clone(), scratch.clone(), supervisor.clone());
        let state = Mutex::new(State { plan, sessions, supervisors: vec![supervisor] });
        let (received, opened, killed) = Default::default();
        Faulty { exporter, scratch: scratch.clone(), state, received, opened, killed }
    }

    /// Connections break at random, the sender may be restarted, and the receiver may be killed.
    pub(crate) fn new(store: &Store, scratch: &TemporarySnapshots, random: &mut StdRng) -> Self {
        let cuts = random.random_range(0..5);
        let kill_at = random.random_bool(0.2).then(|| random.random_range(1..=cuts + 1));
        let own = StdRng::seed_from_u64(random.random());
        Self::begin(store, scratch, Plan { cuts, after: 1_500_000, random: Some(own), kill_at })
    }

    /// The first `cuts` connections break after `after` bytes.
    pub(crate) fn with_cuts(store: &Store, scratch: &TemporarySnapshots, cuts: u64, after: usize) -> Self {
        Self::begin(store, scratch, Plan { cuts, after, ..Plan::default() })
    }

    /// Has the sender compress.
    pub(crate) fn compress(&self) {
        self.exporter.compress.store(true, Ordering::Relaxed);
    }

    /// From now on, nothing goes wrong.
    pub(crate) fn repair(&self) {
        self.state.lock().plan = Plan::default();
    }

    /// Waits until the receiver should be killed.
    pub(crate) async fn killed(&self) {
        self.killed.notified().await;
    }

    /// Number of connections.
    pub(crate) fn opened(&self) -> u64 {
        self.opened.load(Ordering::Relaxed)
    }

    /// Bytes that have reached the receiver.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Ends the sender, and waits until it has given back everything.
    pub(crate) async fn stop(&self) {
        let supervisors = std::mem::take(&mut self.state.lock().supervisors);
        for supervisor in supervisors {
            supervisor.shutdown().cancel();
            supervisor.drain(Duration::from_secs(20)).await.unwrap();
        }
    }

    /// The sender for a new connection, and the number of bytes after which that breaks.
    fn next(&self, number: u64) -> Option<(Arc<Sessions>, usize)> {
        let mut state = self.state.lock();
        let State { plan, sessions, supervisors } = &mut *state;
        if plan.kill_at == Some(number) {
            return None;
        }
        if plan.cuts == 0 {
            return Some((sessions.clone(), usize::MAX));
        }
        plan.cuts -= 1;
        let Some(random) = &mut plan.random else { return Some((sessions.clone(), plan.after)) };
        if number > 1 && random.random_bool(0.3) {
            supervisors.iter().for_each(|supervisor| supervisor.shutdown().cancel());
            let supervisor = Supervisor::new(Shutdown::new());
            *sessions = Sessions::new(self.exporter.clone(), self.scratch.clone(), supervisor.clone());
            supervisors.push(supervisor);
        }
        Some((sessions.clone(), random.random_range(0..plan.after)))
    }
}

#[async_trait]
impl Link for Faulty {
    async fn open(&self) -> io::Result<Box<dyn Connection>> {
        let number = self.opened.fetch_add(1, Ordering::Relaxed) + 1;
        let Some((sessions, left)) = self.next(number) else {
            self.killed.notify_one();
            return std::future::pending().await;
        };
        let (inner, far) = tokio::io::duplex(64 << 10);
        sessions.accept(Box::new(far));
        Ok(Box::new(Cut { inner, left, received: self.received.clone() }))
    }
}

/// A connection that breaks after so many bytes, in both directions together.
struct Cut {
    inner: DuplexStream,
    left: usize,
    received: Arc<AtomicU64>,
}

impl Cut {
    fn check(&self) -> io::Result<()> {
        if self.left == 0 { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }
}

impl AsyncRead for Cut {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        let mut bytes = vec![0; buffer.remaining().min(self.left).min(64 << 10)];
        let mut part = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut self.inner).poll_read(cx, &mut part))?;
        let length = part.filled().len();
        buffer.put_slice(part.filled());
        self.left -= length;
        self.received.fetch_add(length as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Cut {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        let part = &bytes[..bytes.len().min(self.left)];
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, part))?;
        self.left -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
